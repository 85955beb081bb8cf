//! Workers beyond the first send from ports of their own. A busy peer sends its cookie replies to
//! these ports.

use crate::{
    noise::initiate,
    support::{Net, Node, WORKERS, spawn_in},
};
use boringtun::noise::{TunnResult, rate_limiter::RateLimiter};
use shoal_overlay::{Cipher, Engine, OverlayAddresses, Peer, PrivateKey};
use shoal_test_support::PATIENCE;
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};
use x25519_dalek::PublicKey;

const PORT: u16 = 51820;
/// Type of data messages.
const DATA: u8 = 4;
const OWN: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 2);
const THEIRS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// Start of the payload of an ICMP echo that announces workers, and the position of the public keys
/// in the packet.
const MAGIC: &[u8] = b"shoal lanes:";
const KEYS: usize = 40;

/// Answers a request for workers: announces these keys.
fn answer(request: &[u8], worker_keys: &[PublicKey]) -> Vec<u8> {
    let keys = worker_keys.iter().flat_map(PublicKey::to_bytes);
    let mut packet: Vec<u8> = request[..KEYS].iter().copied().chain(keys).collect();
    packet[12..20].copy_from_slice([OWN.octets(), THEIRS.octets()].as_flattened());
    packet[20] = 0;
    let length = packet.len() as u16;
    packet[2..4].copy_from_slice(&length.to_be_bytes());
    packet.resize(packet.len().next_multiple_of(16), 0);
    packet
}

#[test]
fn cookie_replies_reach_workers_at_their_own_ports() {
    let net = Net::new(2);
    let node = Node::start(&net, 0);
    let key = PrivateKey::generate();
    let peer = Peer {
        public_key: key.public_key(),
        endpoint: None,
        allowed_ips: vec![IpAddr::from(OWN).into()],
        keepalive: None,
        overlay_addresses: Some(OverlayAddresses { own: THEIRS, peer: OWN }),
        paths: None,
        cipher: Cipher::default(),
    };
    node.engine.set_peers(vec![peer]).unwrap();
    let (own, to) = [1, 0].map(|i| SocketAddr::new(Net::underlay4(i), PORT)).into();
    let socket = spawn_in(net.node(1), move || UdpSocket::bind::<SocketAddr>(own).unwrap());
    let socket = socket.join().unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();

    let (initiation, handshake) = initiate(&key, &[0x42; 32], &node.engine.public_key());
    socket.send_to(&initiation, to).unwrap();
    let mut room = [0; 2_048];
    let length = socket.recv(&mut room).unwrap();
    let transport = handshake.finish(&room[..length]);
    socket.send_to(&transport.seal(0, &[]), to).unwrap();

    // Sends flows through all workers, also after they know the peer's workers.
    let done = Arc::new(AtomicBool::new(false));
    let flows = spawn_in(&node.namespace, {
        let done = done.clone();
        move || {
            while !done.load(Ordering::Relaxed) {
                let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
                socket.send_to(b"anything", (OWN, 9)).unwrap();
                thread::sleep(Duration::from_millis(5));
            }
        }
    });
    let worker_keys: Vec<PublicKey> =
        (1..WORKERS).map(|_| PrivateKey::generate().public_key().into()).collect();
    // With this limit every initiation needs a cookie.
    let mut limiters: Vec<RateLimiter> =
        worker_keys.iter().map(|key| RateLimiter::new(key, 0)).collect();
    let mut counter = 0;
    while !limiters.is_empty() {
        let (length, from) = socket.recv_from(&mut room).unwrap();
        let message = &room[..length];
        if message[0] == DATA {
            let packet = transport.open(message);
            if packet.get(KEYS - MAGIC.len()..KEYS) == Some(MAGIC) {
                counter += 1;
                socket
                    .send_to(&transport.seal(counter, &answer(&packet, &worker_keys)), to)
                    .unwrap();
            }
            continue;
        }
        limiters.retain(|limiter| {
            match limiter.verify_packet(Some(from.ip()), message, &mut [0; 64]) {
                Ok(_) => false,
                Err(TunnResult::WriteToNetwork(cookie)) => {
                    assert_ne!(from.port(), PORT);
                    socket.send_to(cookie, from).is_ok()
                }
                Err(_) => true, // for another worker
            }
        });
    }
    done.store(true, Ordering::Relaxed);
    flows.join().unwrap();
}
