//! Nodes, clients and the network between them.

mod sites;

pub use sites::{Access, Sites};

use crate::{
    Capture, Delay, Guardian, Host, Leftovers, Line, Node, OverlayDrop, Segment, address,
    checks::{self, Checks},
    cleanup::{PREFIX, remove_cgroups},
    delay::Link,
    patiently, program, wait_for,
    wire::Wire,
};
use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    env, fs, mem,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread,
    time::Duration,
};

/// Number of clusters that this process has created. It is part of their names.
static MADE: AtomicU32 = AtomicU32::new(0);

/// Options of a cluster.
#[derive(Clone, Debug)]
pub struct Builder {
    nodes: usize,
    clients: usize,
    daemons: bool,
    swarm: bool,
    checks: bool,
}

/// A test cluster. Dropping it removes everything, and fails a test as [`Cluster::end_test`] does.
#[derive(Debug)]
pub struct Cluster {
    directory: PathBuf,
    wire: Wire,
    nodes: Vec<Node>,
    clients: Vec<Host>,
    /// The routers in front of nodes, by node index and from the outside in.
    routers: BTreeMap<usize, Vec<Host>>,
    files: AtomicU32,
    guardian: Arc<Guardian>,
    checks: Arc<Mutex<Checks>>,
    /// Whether the cluster's end runs the checks. It does not after a failed start.
    needs_checks: bool,
    keep: bool,
}

impl Builder {
    /// Sets the number of nodes.
    pub fn nodes(mut self, nodes: usize) -> Self {
        self.nodes = nodes;
        self
    }

    /// Sets the number of outside hosts, which are on a separate network.
    pub fn clients(mut self, clients: usize) -> Self {
        self.clients = clients;
        self
    }

    /// Starts no daemons on the nodes.
    pub fn without_daemons(mut self) -> Self {
        self.daemons = false;
        self
    }

    /// Forms a swarm: the first node initialises it, and the others join as workers.
    pub fn swarm(mut self) -> Self {
        self.swarm = true;
        self
    }

    /// Skips [`Cluster::end_test`] at the cluster's end, for a test that judges random faults itself.
    pub fn without_checks(mut self) -> Self {
        self.checks = false;
        self
    }

    /// Creates the cluster. After an error nothing remains.
    pub fn start(self) -> anyhow::Result<Cluster> {
        let made = MADE.fetch_add(1, Ordering::Relaxed) + 1;
        let name = format!("{PREFIX}{}-{made}", process::id());
        let directory = env::temp_dir().join(&name);
        let guardian = Arc::new(Guardian::start()?);
        guardian.add(&format!("directory {}", directory.display()))?;
        fs::create_dir(&directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
        let wire = Wire::start(&guardian)?;
        let mut cluster = Cluster {
            directory,
            wire,
            nodes: Vec::new(),
            clients: Vec::new(),
            routers: BTreeMap::new(),
            files: AtomicU32::new(0),
            guardian,
            checks: Arc::default(),
            needs_checks: false,
            keep: false,
        };
        for index in 0..self.nodes {
            cluster.add_node(index, &format!("{name}-node{}", index + 1))?;
        }
        for index in 0..self.clients {
            let host = Host::start(&format!("client{}", index + 1), &cluster.guardian, "")?;
            cluster.wire.join(&host, Segment::Clients, index)?;
            cluster.clients.push(host);
        }
        if self.daemons {
            cluster.start_daemons(&Vec::from_iter(0..self.nodes))?;
        }
        if self.swarm {
            cluster.form_swarm(self.nodes)?;
        }
        cluster.needs_checks = self.checks;
        Ok(cluster)
    }
}

impl Cluster {
    /// Defaults: one node with a running daemon, no client, no swarm.
    pub fn builder() -> Builder {
        Builder { nodes: 1, clients: 0, daemons: true, swarm: false, checks: true }
    }

    /// Returns a node, counted from 0. The host names count from 1.
    pub fn node(&self, index: usize) -> &Node {
        &self.nodes[index]
    }

    /// Returns all nodes.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns an outside host, counted from 0.
    pub fn client(&self, index: usize) -> &Host {
        &self.clients[index]
    }

    /// Returns the namespace that joins the hosts.
    pub fn wire(&self) -> &Host {
        &self.wire.host
    }

    /// Returns a directory that is removed with the cluster.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the guardian that removes the cluster. A signal handler's thread can use it too.
    pub fn guardian(&self) -> Arc<Guardian> {
        Arc::clone(&self.guardian)
    }

    /// Returns a name for a top-level control group, which is removed with the cluster.
    pub fn reserve_cgroup(&self, purpose: &str) -> anyhow::Result<String> {
        let cluster = self.directory.file_name().context("the cluster's directory has no name")?;
        let name = format!("{}-{purpose}", cluster.display());
        self.guardian.add(&format!("cgroup {name}"))?;
        Ok(name)
    }

    /// Powers off these nodes and boots them. Only the contents of their disks survive. Then starts
    /// all their daemons at once.
    pub fn reboot(&mut self, indexes: &[usize]) -> anyhow::Result<()> {
        self.boot(indexes)?;
        self.start_daemons(indexes)
    }

    /// Like [`Cluster::reboot`], but does not start the daemons.
    pub fn boot(&mut self, indexes: &[usize]) -> anyhow::Result<()> {
        for index in indexes {
            self.nodes[*index].power_off()?;
            self.checks.lock().save_logs(&self.nodes[*index]);
        }
        for index in indexes {
            let node = &mut self.nodes[*index];
            wait_for("the removal of the control groups", patiently(), || {
                let left = remove_cgroups(node.cgroup());
                ensure!(left.0.is_empty(), "{} has {:?} left", node.name(), left.0);
                Ok(())
            })?;
            if let Some(router) = self.routers.get(index).and_then(|routers| routers.last()) {
                router.script(&format!("ip link delete {}", node.name()))?;
                node.boot(&self.guardian)?;
                sites::plug(node, router, sites::HOME, sites::FIRST_HOST)?;
                self.wire.set(node, true)?;
                continue;
            }
            self.wire.leave(node)?;
            node.boot(&self.guardian)?;
            self.wire.join(node, Segment::Nodes, *index)?;
        }
        Ok(())
    }

    /// Puts a router in front of a node. The router takes the node's place and IPv4 address, and the
    /// node gets `private` in a /24, and no IPv6 address. The router translates what the node sends,
    /// and forwards these ports (protocol, outside, inside), but only for clients on the other side.
    pub fn behind_router(
        &self,
        index: usize,
        private: Ipv4Addr,
        forwarded: &[(&str, u16, u16)],
    ) -> anyhow::Result<Host> {
        self.expect_drops(OverlayDrop::SendFailed);
        let node = &self.nodes[index];
        let router = Host::start(&format!("router{}", index + 1), &self.guardian, "")?;
        self.wire.leave(node)?;
        self.wire.join(&router, Segment::Nodes, index)?;
        let gateway = Ipv4Addr::from_bits((private.to_bits() & !0xff) + 1);
        let forward = |(protocol, outside, inside): &(&str, u16, u16)| {
            format!(
                "nft add rule nat in iif eth0 {protocol} dport {outside} dnat {private}:{inside}\n"
            )
        };
        let forwarded: String = forwarded.iter().map(forward).collect();
        router.script(&format!(
            "echo 1 >/proc/sys/net/ipv4/ip_forward\n\
             ip link add lan type veth peer name eth0 netns {}\n\
             ip address add {gateway}/24 dev lan\n\
             ip link set lan up\n\
             nft add table nat\n\
             nft 'add chain nat in {{ type nat hook prerouting priority -100; }}'\n\
             nft 'add chain nat out {{ type nat hook postrouting priority 100; }}'\n\
             nft add rule nat out oif eth0 masquerade\n\
             {forwarded}",
            node.holder()
        ))?;
        node.script(&format!(
            "ip address add {private}/24 dev eth0\n\
             ip link set eth0 up\n\
             ip route add default via {gateway}"
        ))?;
        Ok(router)
    }

    /// Disconnects a node from the network. It continues to run.
    pub fn cut(&self, index: usize) -> anyhow::Result<()> {
        self.expect_drops(OverlayDrop::SendFailed);
        self.wire.set(&self.nodes[index], false)
    }

    /// Reconnects a node to the network.
    pub fn heal(&self, index: usize) -> anyhow::Result<()> {
        self.wire.set(&self.nodes[index], true)
    }

    /// Turns the nodes' switch off or on. Their own links stay up.
    pub fn set_switch(&self, on: bool) -> anyhow::Result<()> {
        self.expect_drops(OverlayDrop::SendFailed);
        self.wire.set_bridge(on)
    }

    /// Makes a node's link silently drop packets longer than `mtu` bytes. The default is 1,500.
    pub fn narrow(&self, index: usize, mtu: u32) -> anyhow::Result<()> {
        self.expect_drops(OverlayDrop::SendFailed);
        self.wire.narrow(&self.nodes[index], mtu)
    }

    /// Delays a node's packets in each direction, until the returned value is dropped.
    pub fn delay(&self, index: usize, delay: Duration) -> anyhow::Result<Delay<'_>> {
        self.expect_drops(OverlayDrop::SendFailed);
        self.wire.delay(&self.nodes[index], Link { delay, jitter: 0.0, loss: 0.0, line: None })
    }

    /// Makes a node far away, until the returned value is dropped. Between two such nodes there is
    /// this round trip, with a jitter of a fifth, and 1 % of the packets are lost.
    pub fn far(&self, index: usize, round_trip: Duration) -> anyhow::Result<Delay<'_>> {
        self.expect_drops(OverlayDrop::SendFailed);
        let link = Link { delay: round_trip / 4, jitter: 0.2, loss: 0.005, line: None };
        self.wire.delay(&self.nodes[index], link)
    }

    /// Puts a node behind an internet line, until the returned value is dropped. Its link has no
    /// segmentation offload from then on.
    pub fn line(&self, index: usize, line: Line) -> anyhow::Result<Delay<'_>> {
        self.expect_drops(OverlayDrop::SendFailed);
        let node = &self.nodes[index];
        node.script("ip link set eth0 gso_max_segs 1")?;
        let delay = line.round_trip / 2;
        let link = Link { delay, jitter: 0.0, loss: line.loss, line: Some(line) };
        self.wire.delay(node, link)
    }

    /// Returns the program file and one of another version: the program that `cargo xtask test
    /// --earlier` provides, or else [`Cluster::next_version`].
    pub fn versions(&self) -> anyhow::Result<[PathBuf; 2]> {
        let earlier = env::var_os(program::EARLIER).map(PathBuf::from);
        Ok([program::shoal()?, earlier.map_or_else(|| self.next_version(), Ok)?])
    }

    /// Returns a copy of the program, which daemons treat as another version with all its features.
    pub fn next_version(&self) -> anyhow::Result<PathBuf> {
        let copy = self.new_file("shoal");
        fs::copy(program::shoal()?, &copy)?;
        Ok(copy)
    }

    /// Starts recording the traffic on the wire.
    pub fn capture(&self) -> anyhow::Result<Capture> {
        self.capture_of(self.wire.host.holder())
    }

    /// Starts recording the traffic in the network namespace of a process, such as a container's.
    pub fn capture_of(&self, pid: u32) -> anyhow::Result<Capture> {
        Capture::start(pid, &self.new_file("capture"))
    }

    /// Initialises a swarm on the first node and lets others join as workers, up to `members`
    /// nodes. Waits until all are ready.
    pub fn form_swarm(&self, members: usize) -> anyhow::Result<()> {
        let first = &self.nodes[0];
        let addr = first.addr().to_string();
        first.docker(&["swarm", "init", "--advertise-addr", &addr])?.ok()?;
        let token = first.docker(&["swarm", "join-token", "-q", "worker"])?.ok()?;
        let join = ["swarm", "join", "--token", &token, &format!("{addr}:2377")];
        each(&self.nodes[1..members], |node| node.docker(&join)?.ok().map(drop))?;
        self.wait_until_ready(members)
    }

    /// Waits until exactly this many nodes are ready in the first one's list.
    pub fn wait_until_ready(&self, count: usize) -> anyhow::Result<()> {
        wait_for("all nodes to be ready", patiently(), || {
            let nodes = self.object("/nodes")?;
            let states = nodes.as_array().context("/nodes is no list")?.iter();
            let states: Vec<_> = states.map(|node| &node["Status"]["State"]).collect();
            let ready = states.iter().filter(|state| **state == "ready").count();
            if ready == count { Ok(()) } else { bail!("{ready} ready: {states:?}") }
        })
    }

    /// Loads an image archive on all nodes.
    pub fn load_image(&self, archive: &[u8]) -> anyhow::Result<()> {
        let file = self.new_file("image");
        fs::write(&file, archive)?;
        let path = file.to_str().context("the temporary directory's name is not UTF-8")?;
        each(&self.nodes, |node| node.docker(&["load", "-i", path])?.ok().map(drop))?;
        fs::remove_file(&file)?;
        Ok(())
    }

    /// Keeps everything running. Returns the lines of a [`Manifest`](crate::Manifest) for the later
    /// removal.
    pub fn keep(mut self) -> anyhow::Result<String> {
        self.keep = true;
        self.guardian.release()
    }

    /// Removes everything. Returns what could not be removed.
    pub fn remove(mut self) -> Leftovers {
        if mem::take(&mut self.needs_checks) {
            self.end_test();
        }
        self.guardian.clean_up()
    }

    pub(crate) fn checks(&self) -> &Arc<Mutex<Checks>> {
        &self.checks
    }

    fn new_file(&self, kind: &str) -> PathBuf {
        let number = self.files.fetch_add(1, Ordering::Relaxed);
        self.directory.join(format!("{kind}-{number}"))
    }

    fn add_node(&mut self, index: usize, cgroup: &str) -> anyhow::Result<()> {
        let name = format!("node{}", index + 1);
        let directory = self.directory.join(&name);
        fs::create_dir(&directory)?;
        self.guardian.add(&format!("cgroup {cgroup}"))?;
        let host = Host::start(&name, &self.guardian, &Node::script(&directory))?;
        self.wire.join(&host, Segment::Nodes, index)?;
        let addresses = address(Segment::Nodes, index);
        let checks = Arc::clone(&self.checks);
        self.nodes.push(Node::new(host, directory, cgroup.to_owned(), addresses, checks));
        Ok(())
    }

    fn start_daemons(&self, indexes: &[usize]) -> anyhow::Result<()> {
        each(indexes.iter().map(|index| &self.nodes[*index]), Node::start_daemon)
    }
}

/// Calls a function for several nodes at once.
fn each<T: Send>(
    nodes: impl IntoIterator<Item = T>,
    act: impl Fn(T) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    let act = &act;
    thread::scope(|scope| {
        let all: Vec<_> = nodes.into_iter().map(|node| scope.spawn(move || act(node))).collect();
        all.into_iter().try_for_each(|thread| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if self.keep {
            return;
        }
        let violations = if self.needs_checks { self.violations() } else { Vec::new() };
        if thread::panicking() || !violations.is_empty() {
            for node in &self.nodes {
                eprintln!("--- {}, end of the log:\n{}", node.name(), node.log_tail());
            }
        }
        for left in self.guardian.clean_up().0 {
            eprintln!("not removed: {left}");
        }
        checks::fail_on(&violations);
    }
}
