//! Nodes for tests: network namespaces joined by a bridge, an engine in each, real packets.

use ipnetwork::IpNetwork;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use shoal_overlay::{
    Cipher, Engine, EngineConfig, OverlayAddresses, OverlayError, Peer, PeerStatus, PrivateKey,
    UserspaceEngine,
};
use shoal_test_support::PATIENCE;
pub(crate) use shoal_test_support::eventually;
use std::{
    fs::File,
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    os::fd::AsFd,
    process::{Command, Output},
    sync::{
        LazyLock,
        atomic::{AtomicU32, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// Name of the overlay device in every node.
pub(crate) const DEVICE: &str = "shoal0";
/// The usual MTU of an overlay over Ethernet.
pub(crate) const MTU: u32 = 1420;
const PORT: u16 = 51820;
/// Number of workers of each engine, whatever the number of processors.
pub(crate) const WORKERS: u8 = 3;

static NETS: AtomicU32 = AtomicU32::new(0);

/// Runs a command line, which must succeed. Returns its output.
pub(crate) fn run(line: &str) -> String {
    let Output { status, stdout, stderr } = try_run(line);
    assert!(status.success(), "{line}: {status}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

/// Runs a command line.
pub(crate) fn try_run(line: &str) -> Output {
    let words: Vec<&str> = line.split_whitespace().collect();
    Command::new(words[0]).args(&words[1..]).output().unwrap_or_else(|e| panic!("{line}: {e}"))
}

/// Runs `work` on a thread in a network namespace.
pub(crate) fn spawn_in<T: Send + 'static>(
    namespace: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let path = format!("/var/run/netns/{namespace}");
    thread::spawn(move || {
        let file = File::open(path).unwrap();
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        work()
    })
}

/// Network namespaces. They are removed when this is dropped, also during a panic.
pub(crate) struct Net {
    names: Vec<String>,
}

impl Net {
    /// Creates `nodes` namespaces on one bridge, with 192.168.77.(i+1) and fd77::(i+1) on `eth0`.
    pub(crate) fn new(nodes: usize) -> Net {
        let id = format!("ov{}-{}", std::process::id(), NETS.fetch_add(1, Ordering::Relaxed));
        let mut net = Net { names: vec![] };
        let hub = format!("{id}-hub");
        net.add(&hub);
        run(&format!("ip -n {hub} link add br0 type bridge"));
        run(&format!("ip -n {hub} link set br0 up"));
        for i in 0..nodes {
            let name = format!("{id}-{i}");
            net.add(&name);
            run(&format!("ip -n {hub} link add p{i} type veth peer name eth0 netns {name}"));
            run(&format!("ip -n {hub} link set p{i} master br0 up"));
            run(&format!("ip -n {name} addr add {}/24 dev eth0", Net::underlay4(i)));
            run(&format!("ip -n {name} addr add {}/64 dev eth0 nodad", Net::underlay6(i)));
            run(&format!("ip -n {name} link set eth0 up"));
            run(&format!("ip -n {name} link set lo up"));
            // Else TCP makes smaller GSO packets on a slower machine, and tests count them.
            run(&format!("ip netns exec {name} sysctl -qw net.ipv4.tcp_tso_rtt_log=31"));
        }
        net
    }

    fn add(&mut self, name: &str) {
        run(&format!("ip netns add {name}"));
        self.names.push(name.into());
    }

    /// Name of the namespace of the bridge, where the link to node `i` is `p{i}`.
    pub(crate) fn hub(&self) -> &str {
        &self.names[0]
    }

    /// Name of the namespace of node `i`.
    pub(crate) fn node(&self, i: usize) -> &str {
        &self.names[i + 1]
    }

    pub(crate) fn underlay4(i: usize) -> IpAddr {
        Ipv4Addr::new(192, 168, 77, i as u8 + 1).into()
    }

    pub(crate) fn underlay6(i: usize) -> IpAddr {
        Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, i as u16 + 1).into()
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for name in &self.names {
            let _ = try_run(&format!("ip netns del {name}"));
        }
    }
}

/// An engine's configuration. It accepts both ciphers.
pub(crate) fn config(key: &PrivateKey) -> EngineConfig {
    EngineConfig {
        device: DEVICE.into(),
        listen_port: PORT,
        private_key: key.clone(),
        mtu: MTU,
        workers: Some(WORKERS),
        accepts_aes: true,
        disabled_offloads: Vec::new(),
        polls: true,
        lane: true,
        responsiveness_changed: None,
    }
}

/// A node with its engine.
pub(crate) struct Node<E = UserspaceEngine> {
    pub(crate) engine: E,
    pub(crate) namespace: String,
    pub(crate) key: PrivateKey,
    pub(crate) number: usize,
}

impl Node {
    /// The device gets 10.77.0.(i+1)/24 and fd00:77::(i+1)/64.
    pub(crate) fn start(net: &Net, number: usize) -> Node {
        Node::start_with(net, number, PrivateKey::generate())
    }

    pub(crate) fn start_with(net: &Net, number: usize, key: PrivateKey) -> Node {
        Node::start_as(net, number, config(&key))
    }

    /// Starts an engine with other settings than [`config`] has.
    pub(crate) fn start_as(net: &Net, number: usize, config: EngineConfig) -> Node {
        let (namespace, key) = (net.node(number).to_string(), config.private_key.clone());
        // The device may exist for a moment after its engine was dropped: when another test starts
        // a program, the fork holds copies of this process's descriptors until its exec.
        let end = Instant::now() + PATIENCE;
        let engine = loop {
            let config = config.clone();
            match spawn_in(&namespace, || UserspaceEngine::start(config)).join().unwrap() {
                Ok(engine) => break engine,
                Err(OverlayError::DeviceBusy(..) | OverlayError::PortInUse(..))
                    if Instant::now() < end =>
                {
                    thread::sleep(Duration::from_millis(20));
                }
                Err(e) => panic!("{e}: {:?}", std::error::Error::source(&e)),
            }
        };
        Node::over(namespace, number, engine, key)
    }

    /// Makes all nodes peers of each other, over IPv4.
    pub(crate) fn connect_all(nodes: &[Node]) {
        for node in nodes {
            let others = nodes.iter().filter(|n| n.number != node.number);
            node.engine.set_peers(others.map(|n| node.as_known(n)).collect()).unwrap();
        }
    }
}

impl<E: Engine> Node<E> {
    /// A node with an engine that was started in its namespace.
    pub(crate) fn over(namespace: String, number: usize, engine: E, key: PrivateKey) -> Node<E> {
        let node = Node { engine, namespace, key, number };
        node.ip(&format!("addr replace {}/24 dev {DEVICE}", node.overlay4()));
        node.ip(&format!("addr replace {}/64 dev {DEVICE} nodad", node.overlay6()));
        node.ip(&format!("link set {DEVICE} mtu {MTU} up"));
        node
    }

    /// Runs `ip` in the node.
    pub(crate) fn ip(&self, arguments: &str) -> String {
        run(&format!("ip -n {} {arguments}", self.namespace))
    }

    pub(crate) fn overlay4(&self) -> IpAddr {
        Ipv4Addr::new(10, 77, 0, self.number as u8 + 1).into()
    }

    pub(crate) fn overlay6(&self) -> IpAddr {
        Ipv6Addr::new(0xfd00, 0x77, 0, 0, 0, 0, 0, self.number as u16 + 1).into()
    }

    /// This node as a peer, without overlay addresses for echo requests.
    pub(crate) fn as_peer(&self, underlay: IpAddr) -> Peer {
        Peer {
            public_key: self.engine.public_key(),
            endpoint: Some(SocketAddr::new(underlay, PORT)),
            allowed_ips: vec![IpNetwork::from(self.overlay4()), IpNetwork::from(self.overlay6())],
            keepalive: None,
            overlay_addresses: None,
            paths: None,
            cipher: Cipher::default(),
        }
    }

    /// The addresses of echo requests between this node and another.
    fn addresses(&self, other: &Node<impl Engine>) -> Option<OverlayAddresses> {
        match (self.overlay4(), other.overlay4()) {
            (IpAddr::V4(own), IpAddr::V4(theirs)) => Some(OverlayAddresses { own, peer: theirs }),
            _ => None,
        }
    }

    /// Another node as this node's peer, over IPv4.
    pub(crate) fn as_known(&self, other: &Node<impl Engine>) -> Peer {
        let overlay_addresses = self.addresses(other);
        Peer { overlay_addresses, ..other.as_peer(Net::underlay4(other.number)) }
    }

    /// Whether one of two echo requests is answered.
    pub(crate) fn pings(&self, to: IpAddr) -> bool {
        self.gets_echo(to, PATIENCE)
    }

    /// Whether two echo requests stay unanswered.
    pub(crate) fn gets_no_echo(&self, to: IpAddr) -> bool {
        !self.gets_echo(to, Duration::from_secs(2))
    }

    fn gets_echo(&self, to: IpAddr, wait: Duration) -> bool {
        let ping = format!("busybox ping -c 2 -W {} {to}", wait.as_secs());
        try_run(&format!("ip netns exec {} {ping}", self.namespace)).status.success()
    }

    pub(crate) fn status_of(&self, peer: &Node<impl Engine>) -> PeerStatus {
        let key = peer.engine.public_key();
        self.engine.status().peers.into_iter().find(|p| p.public_key == key).unwrap()
    }

    pub(crate) fn drops(&self, reason: &str) -> u64 {
        self.engine.status().drops[reason]
    }

    /// Packets that the kernel sent to the overlay device. A GSO packet counts once.
    pub(crate) fn device_packets(&self) -> u64 {
        let path = format!("/sys/class/net/{DEVICE}/statistics/tx_packets");
        run(&format!("ip netns exec {} cat {path}", self.namespace)).trim().parse().unwrap()
    }
}

/// Two nodes that are peers of each other.
pub(crate) fn pair(net: &Net) -> [Node; 2] {
    let nodes = [Node::start(net, 0), Node::start(net, 1)];
    Node::connect_all(&nodes);
    nodes
}

/// Sends `bytes` over TCP from one node to an address of another, and checks that they arrive.
pub(crate) fn transfer(
    from: &Node<impl Engine>,
    to: &Node<impl Engine>,
    address: IpAddr,
    bytes: usize,
) {
    let listener = spawn_in(&to.namespace, move || TcpListener::bind((address, 0)).unwrap());
    let listener = listener.join().unwrap();
    let target = listener.local_addr().unwrap();
    let receiver = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let (mut total, mut buf) = (0, vec![0; 1 << 16]);
        loop {
            let expected = pattern(total, buf.len());
            match stream.read(&mut buf[..expected.len()]).unwrap() {
                0 => return total,
                n => {
                    assert!(buf[..n] == expected[..n], "other bytes after {total}");
                    total += n;
                }
            }
        }
    });
    let sender = spawn_in(&from.namespace, move || {
        let mut stream = TcpStream::connect_timeout(&target, PATIENCE).unwrap();
        stream.set_write_timeout(Some(PATIENCE)).unwrap();
        let mut sent = 0;
        while sent < bytes {
            let chunk = pattern(sent, (bytes - sent).min(60_000));
            stream.write_all(chunk).unwrap();
            sent += chunk.len();
        }
        stream.shutdown(Shutdown::Write).unwrap();
    });
    sender.join().unwrap();
    assert_eq!(receiver.join().unwrap(), bytes);
}

/// Up to `most` bytes of a transfer. They are made once, as that takes longer than sending them.
fn pattern(offset: usize, most: usize) -> &'static [u8] {
    /// A prime, so that no misplaced segment has the right bytes.
    const PERIOD: usize = 1_000_003;
    static BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut state = 1u64;
        let next = |_| {
            state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (state >> 56) as u8
        };
        (0..PERIOD).map(next).collect()
    });
    let rest = &BYTES[offset % PERIOD..];
    &rest[..most.min(rest.len())]
}
