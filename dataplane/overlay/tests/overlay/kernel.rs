//! The kernel's WireGuard: with a userspace engine as its peer, and alone.

use crate::support::{
    DEVICE, MTU, Net, Node, config, eventually, run, spawn_in, transfer, try_run,
};
use shoal_overlay::{Engine, EngineConfig, KernelEngine, OverlayError, Peer, PrivateKey};
use std::{thread, time::Duration};

fn start(namespace: &str, key: &PrivateKey) -> Result<KernelEngine, OverlayError> {
    let config = config(key);
    spawn_in(namespace, || KernelEngine::start(config)).join().unwrap()
}

fn connect(ours: &Node, theirs: &Node<KernelEngine>) {
    let keepalive = Some(1);
    ours.engine.set_peers(vec![Peer { keepalive, ..ours.as_known(theirs) }]).unwrap();
    theirs.engine.set_peers(vec![Peer { keepalive, ..theirs.as_known(ours) }]).unwrap();
}

/// Whether the path is measured and carries packets of the device's MTU.
fn is_measured(from: &Node<impl Engine>, to: &Node<impl Engine>) -> bool {
    let path = from.status_of(to).path;
    path.is_some_and(|(path, _)| path.mtu == Some(MTU as u16) && path.round_trip.is_some())
}

#[test]
fn the_engine_starts_or_says_that_the_kernel_has_no_wireguard() {
    let net = Net::new(2);
    if let Err(error) = start(net.node(1), &PrivateKey::generate()) {
        assert!(matches!(error, OverlayError::NoKernel), "{error}");
        assert!(!try_run("unshare --net ip link add wgtest type wireguard").status.success());
    }
}

#[test]
fn the_kernel_and_an_engine_with_one_cipher_understand_each_other() {
    let net = Net::new(2);
    let plain = EngineConfig { accepts_aes: false, ..config(&PrivateKey::generate()) };
    let (ours, key) = (Node::start_as(&net, 0, plain), PrivateKey::generate());
    let engine = start(net.node(1), &key).unwrap();
    let theirs = Node::over(net.node(1).into(), 1, engine, key);
    connect(&ours, &theirs);
    transfer(&ours, &theirs, theirs.overlay4(), 4 << 20);
    transfer(&theirs, &ours, ours.overlay6(), 4 << 20);
}

#[test]
fn the_kernel_and_our_engine_understand_each_other() {
    let net = Net::new(2);
    let (ours, key) = (Node::start(&net, 0), PrivateKey::generate());
    let engine = start(net.node(1), &key).unwrap();
    let theirs = Node::over(net.node(1).into(), 1, engine, key.clone());
    connect(&ours, &theirs);
    assert!(ours.pings(theirs.overlay4()) && theirs.pings(ours.overlay6()));
    transfer(&ours, &theirs, theirs.overlay4(), 4 << 20);
    transfer(&theirs, &ours, ours.overlay6(), 4 << 20);
    let status = theirs.status_of(&ours);
    assert!(status.last_handshake.is_some() && status.rx_bytes > 4 << 20, "{status:?}");
    assert_eq!(status.endpoint.unwrap().ip(), Net::underlay4(0));

    // Both sides measure the path.
    eventually("the userspace engine has measured the path", || is_measured(&ours, &theirs));
    eventually("the kernel engine has measured the path", || is_measured(&theirs, &ours));

    // The userspace engine has reported that no NAT device is on the path, so the kernel sends no
    // keepalives.
    eventually("the kernel sends nothing", || {
        let before = ours.status_of(&theirs).rx_packets;
        thread::sleep(Duration::from_millis(2_500));
        ours.status_of(&theirs).rx_packets == before
    });

    // The sessions outlive an engine, such as a successor that fails to start.
    let before = theirs.status_of(&ours).last_handshake.unwrap();
    drop(theirs);
    assert!(ours.pings("10.77.0.2".parse().unwrap()));
    let theirs = Node::over(net.node(1).into(), 1, start(net.node(1), &key).unwrap(), key);
    connect(&ours, &theirs);
    assert!(theirs.pings(ours.overlay4()));
    assert!(theirs.status_of(&ours).last_handshake.unwrap() >= before, "it has another session");

    // After an address is removed from the allowed IPs, only its packets are refused.
    let mut peer = theirs.as_known(&ours);
    peer.allowed_ips.retain(|net| net.is_ipv4());
    theirs.engine.set_peers(vec![peer]).unwrap();
    assert!(ours.pings(theirs.overlay4()) && ours.gets_no_echo(theirs.overlay6()));
    connect(&ours, &theirs);
    assert!(ours.pings(theirs.overlay4()) && ours.pings(theirs.overlay6()));

    // A peer without a link becomes unresponsive, and responds again when the link is back.
    run(&format!("ip -n {} link set eth0 down", ours.namespace));
    let ask =
        format!("ip netns exec {} busybox ping -c 1 -W 1 {}", theirs.namespace, ours.overlay4());
    assert!(!try_run(&ask).status.success());
    eventually("the peer is unresponsive", || {
        theirs.engine.unresponsive() == [ours.engine.public_key()]
    });
    run(&format!("ip -n {} link set eth0 up", ours.namespace));
    eventually("the peer responds again", || theirs.engine.unresponsive().is_empty());

    // An engine whose device is deleted ends, so that another one can be started.
    let (lost, other) = (PrivateKey::generate(), Net::new(1));
    let engine = start(other.node(0), &lost).unwrap();
    run(&format!("ip -n {} link del {DEVICE}", other.node(0)));
    eventually("it ends with its device", || !engine.is_running());

    // Packets of a removed peer are refused at once.
    theirs.engine.set_peers(vec![]).unwrap();
    assert!(ours.gets_no_echo(theirs.overlay4()));
    let namespace = theirs.namespace.clone();
    theirs.engine.remove_device();
    assert!(!try_run(&format!("ip -n {namespace} link show {DEVICE}")).status.success());
}
