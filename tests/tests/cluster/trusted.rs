//! Nodes in a trusted subnet exchange plain packets.

use crate::{
    fixture::{Scene, own_swarm, sh, sh_fails, sh_until},
    status::advised,
};
use anyhow::ensure;
use shoal_tests::{in_network_of, patiently, wait_for};
use std::{
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    thread,
};

/// Sends some GSO packets with a word in both directions.
fn exchange([a, b]: &[TcpStream; 2], word: &str) {
    let text = word.repeat(10_000).into_bytes();
    for (mut from, mut to) in [(a, b), (b, a)] {
        from.set_write_timeout(Some(patiently())).unwrap();
        to.set_read_timeout(Some(patiently())).unwrap();
        let mut got = vec![0; text.len()];
        thread::scope(|scope| {
            scope.spawn(|| from.write_all(&text).unwrap());
            to.read_exact(&mut got).unwrap();
        });
        assert!(got == text, "{word} arrives changed");
    }
}

#[test]
fn open_connections_go_on_while_their_path_turns_plain_falls_back_and_is_encrypted_again() {
    let cluster = own_swarm(2);
    let (first, second) = (cluster.node(0), cluster.node(1));
    let mut scene = Scene::on(&cluster);
    scene.network("open", &[]);
    scene.network("sealed", &["--opt", "encrypted"]);
    let options = "--network open --network sealed -p 7000:7000 --replicas-max-per-node 1 -l shoal.start.timeout=0s";
    let tasks = scene.service("web", 2, &Vec::from_iter(options.split(' ')), &[]);
    let listen = || TcpListener::bind("0.0.0.0:7000").unwrap();
    let listener = in_network_of(tasks[0].pid, listen).unwrap();
    let connect = |pid: u32, to: std::net::IpAddr| {
        let attempt = || Ok(in_network_of(pid, || TcpStream::connect((to, 7_000)))??);
        [wait_for("a connection", patiently(), attempt).unwrap(), listener.accept().unwrap().0]
    };
    let on = |name| tasks[0].address_on(&cluster.network_id(name).unwrap()).unwrap().into();
    let (open, sealed) = (connect(tasks[1].pid, on("open")), connect(tasks[1].pid, on("sealed")));
    let published = connect(cluster.client(0).holder(), cluster.node(tasks[1].node).addr());
    let expect_plain = |is_plain: bool| {
        wait_for("the packets on the wire", patiently(), || {
            let capture = cluster.capture_of(cluster.node(tasks[0].node).holder())?;
            let wire = cluster.capture()?;
            exchange(&open, "for-everybody");
            exchange(&sealed, "for-nobody");
            exchange(&published, "for-a-client");
            let (node, wire) = (capture.finish()?, wire.finish()?);
            assert!(!wire.contains("for-nobody"));
            ensure!(wire.contains("for-everybody") == is_plain, "between tasks");
            ensure!(node.packets("udp port 6081")?.is_empty() == is_plain, "in the routing mesh");
            Ok(())
        })
        .unwrap();
    };

    sh_fails(first, "shoal swarm update --trusted-subnet-rm 192.0.2.0/24", "not a trusted subnet");
    sh_fails(first, "shoal swarm update --trusted-port 53", "from 1024 to 65535");
    assert!(
        sh(first, "shoal swarm update --trusted-subnet 192.0.2.0/24").contains("read and change")
    );
    scene.docker(&["swarm", "update", "--dispatcher-heartbeat", "1m"]);
    sh_until(first, "shoal overlay check --all", "node2 to node1: plain");
    expect_plain(true);

    let rule = "type filter hook input priority 0; udp dport 4789 drop;";
    sh(second, &format!("nft 'table inet own {{ chain in {{ {rule} }}; }}'"));
    expect_plain(false);
    sh_until(first, "shoal overlay check", "port 4789/udp");
    sh(first, "shoal swarm update --trusted-port 4800");
    expect_plain(true);

    // Like a card that cannot segment VXLAN: a veth passes GSO packets on in one piece.
    let rule = "udp dport 4800 meta length gt 2000 drop";
    sh(second, &format!("nft add rule inet own in {rule}"));
    wait_for("the failed test of the offloads", patiently(), || {
        // An idle path is tested only once a minute.
        exchange(&open, "x");
        let paths = sh(first, "shoal overlay ls");
        ensure!(paths.contains("large TCP packets inside VXLAN are lost or damaged"), "{paths}");
        Ok(())
    })
    .unwrap();
    exchange(&open, "past-the-fault");
    // While the peer's daemon stalls, the finding has another remedy.
    advised(first, "plain-path-closed", "node node1")
        .advising("tx-udp_tnl-segmentation off")
        .follow("ethtool -K * tx-udp_tnl-segmentation off", &[]);
    sh_until(first, "shoal overlay check --all", "node1 to node2: plain");
    exchange(&open, "without-the-offload");
    // A capture buffers 256 packets, which is too few for an exchange in single segments.
    sh(second, "nft delete table inet own");
    sh(first, "ethtool -K eth0 tx-udp_tnl-segmentation on");
    expect_plain(true);

    advised(first, "plain-paths", "node node1")
        .saying("to node2 are not encrypted")
        .follow("shoal swarm update --trusted-subnet-rm PREFIX", &[("PREFIX", "192.0.2.0/24")]);
    expect_plain(false);
}
