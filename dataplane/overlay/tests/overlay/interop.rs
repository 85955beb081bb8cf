//! Interoperability with wireguard-go (Debian: `wireguard-go` and `wireguard-tools`).

use crate::support::{Net, Node, config, eventually, run, try_run};
use shoal_overlay::{Cipher, Engine, EngineConfig, Peer, PrivateKey, encode_public_key};
use std::{
    fs,
    net::SocketAddr,
    os::unix::net::UnixStream,
    process::{Child, Command, Stdio},
};

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn wireguard_go_and_the_engine_understand_each_other() {
    let found = |tool: &str| Command::new(tool).arg("--version").output().is_ok();
    assert!(
        found("wireguard-go") && found("wg"),
        "this test needs the packages wireguard-go and wireguard-tools; `cargo xtask test` installs them"
    );
    for accepts_aes in [true, false] {
        let config = EngineConfig { accepts_aes, ..config(&PrivateKey::generate()) };
        exchange_pings(config);
    }
}

/// Has an engine with these settings exchange packets with wireguard-go.
fn exchange_pings(config: EngineConfig) {
    let net = Net::new(2);
    let a = Node::start_as(&net, 0, config);
    let (other, device) = (net.node(1).to_string(), format!("wgo{}", std::process::id()));
    let child = Command::new("ip")
        .args(["netns", "exec", &other, "wireguard-go", "-f", &device])
        .env("WG_PROCESS_FOREGROUND", "1")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let _process = Process(child);
    let wg = |line: &str| try_run(&format!("ip netns exec {other} wg {line}"));
    // Don't use `wg` for this check: it deletes a socket that is bound and does not listen yet.
    let control = format!("/var/run/wireguard/{device}.sock");
    eventually("wireguard-go answers", || UnixStream::connect(&control).is_ok());

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("key");
    let key = shoal_overlay::load_or_create_key(&file).unwrap();
    let ours = encode_public_key(&a.engine.public_key());
    let set = format!(
        "set {device} private-key {} listen-port 51821 peer {ours} allowed-ips {}/32,{}/128",
        file.display(),
        a.overlay4(),
        a.overlay6()
    );
    assert!(wg(&set).status.success(), "{:?}", wg(&set));
    for line in [
        format!("addr add 10.77.0.2/24 dev {device}"),
        format!("addr add fd00:77::2/64 dev {device} nodad"),
        format!("link set {device} mtu 1420 up"),
    ] {
        run(&format!("ip -n {other} {line}"));
    }
    let peer = Peer {
        public_key: key.public_key(),
        endpoint: Some(SocketAddr::new(Net::underlay4(1), 51821)),
        allowed_ips: vec!["10.77.0.2/32".parse().unwrap(), "fd00:77::2/128".parse().unwrap()],
        keepalive: None,
        overlay_addresses: None,
        paths: None,
        cipher: Cipher::default(),
    };
    a.engine.set_peers(vec![peer]).unwrap();
    assert!(a.pings("10.77.0.2".parse().unwrap()), "{:?}", a.engine.status());
    assert!(a.pings("fd00:77::2".parse().unwrap()), "{:?}", a.engine.status());
    let handshake = wg(&format!("show {device} latest-handshakes"));
    assert!(String::from_utf8(handshake.stdout).unwrap().starts_with(&ours));
    assert_eq!(a.engine.status().peers[0].handshakes, 1);

    // wireguard-go leaves its socket when it is killed.
    let _ = fs::remove_file(control);
}
