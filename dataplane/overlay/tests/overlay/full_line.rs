//! Transfers that fill a distant line.

use crate::support::{Net, Node, eventually, spawn_in, transfer};
use shoal_overlay::{Engine, Peer};
use shoal_test_support::wait_for;
use socket2::SockRef;
use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

const PORT: u16 = 51_820;
/// Bytes per second from the first node: 8 Mbit/s.
const RATE: f64 = 1e6;
const DELAY: Duration = Duration::from_millis(20);
const BUFFER: Duration = Duration::from_millis(500);
/// So long without traffic ends a pause of shaping, which otherwise lasts for up to two minutes.
const SILENCE: Duration = Duration::from_secs(2);
/// Bytes of the IP and UDP headers.
const HEADERS: usize = 28;
/// Values of the TOS byte.
const BULK: u32 = 0x04;
const ORDINARY: u32 = 0;
const CONTROL: u32 = 0xc0;

/// A line between two nodes, each of which takes it for the other. It ends when it is dropped.
struct Line {
    stop: Arc<AtomicBool>,
}

impl Line {
    fn between(net: &Net, nodes: &[Node; 2]) -> Line {
        let address = SocketAddr::new(Net::underlay4(2), PORT);
        let bind = move || Arc::new(UdpSocket::bind(address).unwrap());
        let socket = spawn_in(net.node(2), bind).join().unwrap();
        for (node, other) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[0])] {
            let peer = Peer { endpoint: Some(address), ..node.as_known(other) };
            node.engine.set_peers(vec![peer]).unwrap();
        }
        let stop = Arc::new(AtomicBool::new(false));
        let line = Line { stop: Arc::clone(&stop) };
        thread::spawn(move || forward(&socket, &stop));
        line
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn forward(socket: &Arc<UdpSocket>, stop: &AtomicBool) {
    let [down, up] = [0, 1].map(|to| {
        let (queue, datagrams) = mpsc::channel::<(Instant, Vec<u8>)>();
        let socket = Arc::clone(socket);
        thread::spawn(move || {
            for (due, datagram) in datagrams {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                let _ = socket.send_to(&datagram, (Net::underlay4(to), PORT));
            }
        });
        queue
    });
    socket.set_read_timeout(Some(DELAY)).unwrap();
    let mut room = vec![0; 65_536];
    let mut busy_until = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let Ok((length, from)) = socket.recv_from(&mut room) else { continue };
        let now = Instant::now();
        if from.ip() != Net::underlay4(0) {
            down.send((now + DELAY, room[..length].to_vec())).unwrap();
        } else if busy_until < now + BUFFER {
            let time = Duration::from_secs_f64((length + HEADERS) as f64 / RATE);
            busy_until = busy_until.max(now) + time;
            up.send((busy_until + DELAY, room[..length].to_vec())).unwrap();
        }
    }
}

/// An endless transfer from a node's own address. It ends when it is dropped.
struct Transfer {
    received: Arc<AtomicUsize>,
}

impl Transfer {
    fn start([from, to]: &[Node; 2], tos: u32) -> Transfer {
        let address = to.overlay4();
        let listener = spawn_in(&to.namespace, move || TcpListener::bind((address, 0)).unwrap());
        let listener = listener.join().unwrap();
        let target = listener.local_addr().unwrap();
        spawn_in(&from.namespace, move || {
            let mut stream = TcpStream::connect(target).unwrap();
            SockRef::from(&stream).set_tos_v4(tos).unwrap();
            stream.set_write_timeout(Some(shoal_test_support::PATIENCE)).unwrap();
            while stream.write_all(&[0; 10_000]).is_ok() {}
        });
        let (mut stream, _) = listener.accept().unwrap();
        let received = Arc::new(AtomicUsize::new(0));
        let counter = Arc::downgrade(&received);
        thread::spawn(move || {
            let mut room = vec![0; 65_536];
            while let (Ok(length @ 1..), Some(counter)) =
                (stream.read(&mut room), counter.upgrade())
            {
                counter.fetch_add(length, Ordering::Relaxed);
            }
        });
        Transfer { received }
    }
}

/// Whether `first` gets at least that multiple of `second`'s bytes in a second, and both get some.
fn is_ahead(first: &Transfer, second: &Transfer, multiple: usize) -> bool {
    let take = || [first, second].map(|transfer| transfer.received.swap(0, Ordering::Relaxed));
    take();
    thread::sleep(Duration::from_secs(1));
    let [first, second] = take();
    second > 0 && first > second * multiple
}

/// Fills the line and waits for each class to get its share. False if shaping pauses before that, as it
/// does after a stall of the machine.
fn is_divided(nodes: &[Node; 2]) -> bool {
    let [home, cloud] = nodes;
    let shaped_load = || home.status_of(cloud).load.filter(|load| load.is_shaped);
    let gets_ahead = |what: &str, first: &Transfer, second: &Transfer, multiple: usize| {
        wait_for(what, || {
            let is_ahead = is_ahead(first, second, multiple);
            let Some(load) = shaped_load() else { return Some(false) };
            let is_measured = load.rate.is_some_and(|rate| (0.8..1.2).contains(&(rate / RATE)))
                && load.round_trip >= Some(2 * DELAY);
            (is_ahead && is_measured).then_some(true)
        })
    };
    let bulk = Transfer::start(nodes, BULK);
    let ordinary = Transfer::start(nodes, ORDINARY);
    eventually("the line to be shaped", || shaped_load().is_some());
    gets_ahead("bulk to yield", &ordinary, &bulk, 8)
        && gets_ahead("control to go first", &Transfer::start(nodes, CONTROL), &ordinary, 2)
}

#[test]
fn a_full_line_is_measured_and_divided_by_class() {
    let net = Net::new(3);
    let nodes = [Node::start(&net, 0), Node::start(&net, 1)];
    let _line = Line::between(&net, &nodes);
    let [home, cloud] = &nodes;
    eventually("the line to stay shaped", || {
        let is_divided = is_divided(&nodes);
        if !is_divided {
            thread::sleep(SILENCE);
        }
        is_divided
    });
    // The queue changes no byte.
    transfer(home, cloud, cloud.overlay6(), 500_000);
    assert_eq!([cloud.drops("malformed"), cloud.drops("not_authentic")], [0; 2]);
}
