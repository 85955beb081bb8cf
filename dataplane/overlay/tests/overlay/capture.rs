//! The engine's datagrams are valid WireGuard: tshark decrypts a capture with the keys.

use crate::{
    noise::{Transport, initiate},
    support::{Net, Node, eventually, spawn_in, try_run},
};
use shoal_overlay::{Cipher, Engine, Peer, PrivateKey, encode_public_key};
use shoal_test_support::PATIENCE;
use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::{IpAddr, SocketAddr, UdpSocket},
    process::{Command, Stdio},
};

const PORT: u16 = 51820;

/// An ICMP echo from 10.77.0.2 to 10.77.0.1, as a ping sends it.
fn ping() -> Vec<u8> {
    let mut packet = vec![0x45, 0, 0, 32, 0, 0, 0, 0, 64, 1, 0, 0, 10, 77, 0, 2, 10, 77, 0, 1];
    packet.extend([8, 0, 0, 0, 0, 1, 0, 1, b'p', b'i', b'n', b'g']);
    for (part, at) in [(0..20, 10), (20..32, 22)] {
        let words = packet[part].chunks(2).map(|w| u32::from(u16::from_be_bytes([w[0], w[1]])));
        let sum: u32 = words.sum();
        let checksum = !((sum & 0xffff) + (sum >> 16)) as u16;
        packet[at..at + 2].copy_from_slice(&checksum.to_be_bytes());
    }
    packet
}

#[test]
fn tshark_decrypts_a_capture_with_the_keys() {
    let net = Net::new(2);
    let node = Node::start(&net, 0);
    let key = PrivateKey::generate();
    let (address, other) = (SocketAddr::new(Net::underlay4(1), PORT), net.node(1).to_owned());
    let peer = Peer {
        public_key: key.public_key(),
        endpoint: None,
        allowed_ips: vec![IpAddr::from([10, 77, 0, 2]).into()],
        keepalive: None,
        overlay_addresses: None,
        paths: None,
        cipher: Cipher::default(),
    };
    node.engine.set_peers(vec![peer]).unwrap();

    let directory = tempfile::tempdir().unwrap();
    let (capture, keys) = (directory.path().join("capture"), directory.path().join("keys"));
    let mut dump = Command::new("ip")
        .args(["netns", "exec", &other, "tcpdump", "-U", "--immediate-mode", "-Z", "root", "-i"])
        .args(["eth0", "-w"])
        .arg(&capture)
        .arg("udp")
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(dump.stderr.take().unwrap()).lines();
    assert!(output.any(|line| line.unwrap().contains("listening")), "tcpdump has ended");

    let socket = spawn_in(&other, move || UdpSocket::bind(address).unwrap()).join().unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.connect((Net::underlay4(0), PORT)).unwrap();
    let ephemeral = [0x42; 32];
    let (initiation, handshake) = initiate(&key, &ephemeral, &node.engine.public_key());
    socket.send(&initiation).unwrap();
    let mut room = [0; 2_048];
    let length = socket.recv(&mut room).unwrap();
    let transport: Transport = handshake.finish(&room[..length]);
    socket.send(&transport.seal(0, &ping())).unwrap();
    let answer = loop {
        let length = socket.recv(&mut room).unwrap();
        // Skips keepalives, which are empty.
        let packet = transport.open(&room[..length]);
        if !packet.is_empty() {
            break packet;
        }
    };
    assert_eq!((answer[9], answer[20], &answer[28..32]), (1, 0, &b"ping"[..]));

    let lines = [
        ("LOCAL_STATIC_PRIVATE_KEY", encode_public_key(&key.bytes())),
        ("REMOTE_STATIC_PUBLIC_KEY", encode_public_key(&node.engine.public_key())),
        ("LOCAL_EPHEMERAL_PRIVATE_KEY", encode_public_key(&ephemeral)),
    ];
    fs::write(&keys, lines.map(|(name, key)| format!("{name} = {key}\n")).concat()).unwrap();
    let read = format!(
        "tshark -r {} -o wg.keylog_file:{} -T fields -e wg.type -e icmp.type -e _ws.malformed",
        capture.display(),
        keys.display(),
    );
    // An initiation, its response, a ping, its reply. All other lines are keepalives. tcpdump may
    // not have written the last ones yet.
    eventually("the capture is read", || {
        let read = String::from_utf8(try_run(&read).stdout).unwrap();
        let lines = read.lines().map(str::trim_end).filter(|line| *line != "4");
        lines.eq(["1", "2", "4\t8", "4\t0"])
    });
    dump.kill().unwrap();
    dump.wait().unwrap();
}
