//! Traffic between nodes is encrypted and does not need the daemon.

use crate::fixture::{MEMBERS, Scene, cluster, patient_wget};
use anyhow::ensure;
use rustix::process::{Pid, Signal, kill_process};
use shoal_test_support::timing;
use shoal_tests::{
    Cluster, Datagrams, LbDrop, Load, Node, OverlayDrop, Page, Repaired, RequestLoop,
    in_network_of, patiently, repeated_syns, wait_for,
};
use std::{
    fs,
    net::UdpSocket,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

#[test]
fn no_plain_byte_of_a_container_crosses_the_wire() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("wire-app", &[]);
    scene.begin("wire-web", 3, &["--network", "wire-app"], &[]);
    let probe = scene.probe("wire-probe", "wire-app");
    let web = scene.tasks("wire-web", 3);
    let network = cluster.network_id("wire-app").unwrap();
    let remote = web.iter().find(|task| task.node != probe.node).expect("three tasks, three nodes");
    let address = remote.address_on(&network).unwrap();
    let script = format!("timeout 5 wget -q -O - http://{address}/");
    wait_for("an answer", patiently(), || cluster.exec(&probe, &script)?.ok()).unwrap();
    let capture = cluster.capture().unwrap();
    let script = patient_wget(&format!("http://{address}/"));
    let page = cluster.exec(&probe, &script).unwrap().ok().unwrap();
    assert!(Page::parse(&page).is_ok());
    let recording = capture.finish().unwrap();
    assert!(!recording.packets("udp port 51820").unwrap().is_empty());
    assert!(!recording.contains("GET /") && !recording.contains("HTTP/1."));
    let inner = recording.packets("net 10.0.0.0/8").unwrap();
    assert!(inner.is_empty(), "{inner:?}");
}

/// Sets a long heartbeat period, so that no node is considered down. On a busy machine a daemon may
/// start slowly, and these tests do not measure failover. Dropping the value restores the default.
pub(crate) struct LongHeartbeats<'a>(&'a Cluster);

impl<'a> LongHeartbeats<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let heartbeats = LongHeartbeats(cluster);
        heartbeats.set_period("1m").unwrap();
        heartbeats
    }

    fn set_period(&self, period: &str) -> anyhow::Result<String> {
        self.0.node(0).docker(&["swarm", "update", "--dispatcher-heartbeat", period])?.ok()
    }
}

impl Drop for LongHeartbeats<'_> {
    fn drop(&mut self) {
        // Docker's default. If the cluster does not answer, the next test fails anyway.
        let _ = self.set_period("5s");
    }
}

#[test]
fn the_paths_between_nodes_are_listed_and_the_problem_of_one_is_named() {
    let cluster = cluster();
    let _heartbeats = LongHeartbeats::new(&cluster);
    let node = cluster.node(0);
    let check = || node.shoal(&["overlay", "check"]);
    // Nodes have no paths to each other before they share a network.
    let mut scene = Scene::on(&cluster);
    scene.network("paths-app", &[]);
    scene.service("paths-web", 3, &["--network", "paths-app"], &[]);
    wait_for("all paths to be healthy", patiently(), || check()?.ok()).unwrap();
    let listed = node.shoal(&["overlay", "ls", "--output", "json"]).unwrap().ok().unwrap();
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let peers = listed["Peers"].as_array().unwrap();
    assert_eq!(peers.len(), MEMBERS - 1, "{listed}");
    for peer in peers {
        assert_eq!(peer["MTU"], listed["MTU"], "{listed}");
        assert!(peer["RoundTripSeconds"].as_f64().is_some_and(|time| time > 0.0), "{listed}");
    }
    let shown = node.run(&["wg", "show", "shoal0"]).unwrap().ok().unwrap();
    assert_eq!(shown.matches("latest handshake: ").count(), MEMBERS - 1, "{shown}");
    assert!(shown.contains("listening port: 51820"), "{shown}");
    let refused =
        node.run(&["wg", "set", "shoal0", "listen-port", "1"]).unwrap().message().unwrap();
    assert!(refused.contains("not permitted"), "{refused}");
    let everywhere = || node.shoal(&["overlay", "check", "--all"]);
    let well = format!(
        "all {} overlay paths between {MEMBERS} nodes are healthy",
        MEMBERS * (MEMBERS - 1)
    );
    wait_for("all paths to be healthy", patiently(), || {
        let report = everywhere()?.ok()?;
        ensure!(report.contains(&well), "{report}");
        Ok(())
    })
    .unwrap();
    cluster.cut(1).unwrap();
    let (checked, all) = thread::scope(|scope| {
        let all = scope.spawn(everywhere);
        (check(), all.join().unwrap())
    });
    cluster.heal(1).unwrap();
    let all = all.unwrap().ok().expect_err("a node is cut off").to_string();
    for report in [
        "node1 to node2: 192",
        "node3 to node2: 192",
        "node2: its paths could not be probed",
        "does not respond",
    ] {
        assert!(all.contains(report), "no {report:?} in {all}");
    }
    let checked = checked.unwrap().ok().expect_err("a node is cut off").to_string();
    let remedy = ":51820 does not respond: open port 51820/udp between this node and";
    assert!(checked.contains(remedy) && checked.contains("1 of 2 nodes"), "{checked}");
    // The nodes detect the recovered path by themselves.
    wait_for("the path to be healthy again", patiently(), || {
        let listed = node.shoal(&["overlay", "ls", "--output", "json"])?.ok()?;
        let listed: serde_json::Value = serde_json::from_str(&listed)?;
        let back = |peer: &serde_json::Value| peer["Loss"].as_f64().is_some_and(|loss| loss < 1.0);
        ensure!(listed["Peers"].as_array().is_some_and(|peers| peers.iter().all(back)), "{listed}");
        Ok(())
    })
    .unwrap();
}

/// Bytes of the routing mesh's outer headers.
const GENEVE: u32 = 36;

/// The MTUs that a client and a task learn from datagrams that would fit the tunnel's device.
fn mtus_in_the_mesh(
    cluster: &Cluster,
    entry: usize,
    task: &shoal_tests::RunningTask,
) -> anyhow::Result<[u32; 2]> {
    const DATAGRAM: [u8; 1_340] = [7; 1_340];
    cluster.node(task.node).shoal(&["overlay", "check"])?;
    let server = in_network_of(task.pid, || UdpSocket::bind("0.0.0.0:5000"))??;
    server.set_read_timeout(Some(Duration::from_secs(1)))?;
    let client = cluster.client(0).in_network(|| UdpSocket::bind("0.0.0.0:0"))??;
    client.connect((cluster.node(entry).addr(), 8476))?;
    let (_, from) = wait_for("a datagram", patiently(), || {
        client.send(b"short")?;
        Ok(server.recv_from(&mut [0; 8])?)
    })?;
    server.connect(from)?;
    let learn = |socket: &UdpSocket| {
        wait_for("an error with the path's MTU", patiently(), || {
            socket.send(&DATAGRAM)?;
            let mtu = rustix::net::sockopt::ip_mtu(socket)?;
            ensure!((mtu as usize) < DATAGRAM.len(), "the MTU is {mtu}");
            Ok(mtu)
        })
    };
    let learned = [learn(&client)?, learn(&server)?];
    cluster.client(0).run(&["ip", "route", "flush", "cache"])?.ok()?;
    Ok(learned)
}

#[test]
fn containers_and_clients_that_send_datagrams_get_their_maximum_length() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::Fragment);
    let mut scene = Scene::on(&cluster);
    scene.network("narrow-app", &[]);
    scene.begin("narrow-web", 3, &["--network", "narrow-app"], &[]);
    let probe = scene.probe("narrow-probe", "narrow-app");
    let web = scene.tasks("narrow-web", 3);
    let remote = web.iter().find(|task| task.node != probe.node).unwrap();
    let there = format!("node.hostname==node{}", remote.node + 1);
    let options = ["--constraint", &there, "-p", "8476:5000/udp"];
    let published = scene.service("narrow-port", 1, &options, &[]).remove(0);
    let address = remote.address_on(&cluster.network_id("narrow-app").unwrap()).unwrap();
    let check = || cluster.node(probe.node).shoal(&["overlay", "check"]);
    wait_for("all paths to be healthy", patiently(), || check()?.ok()).unwrap();

    // Maximum packet size: the link's MTU without the headers of datagrams between nodes.
    let (wire, around) = (1_400, 60);
    cluster.narrow(remote.node, wire).unwrap();
    let report = check().and_then(|outcome| outcome.message());
    let learned = wait_for("the container's kernel to learn the MTU", patiently(), || {
        let route = in_network_of(probe.pid, || {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            // The kernel refuses the datagram as soon as the path's MTU is known.
            socket.send_to(&[7; 1_372], (address, 9)).ok();
            Command::new("ip").args(["route", "get", &address.to_string()]).output()
        })??;
        let route = String::from_utf8(route.stdout)?;
        let mtu = route.split_once(" mtu ").and_then(|(_, rest)| rest.split(' ').next());
        ensure!(mtu.is_some(), "{route}");
        Ok(mtu.unwrap_or_default().parse::<u32>()?)
    });
    let through_mesh = mtus_in_the_mesh(&cluster, probe.node, &published);
    cluster.narrow(remote.node, 1_500).unwrap();
    for mtu in through_mesh.unwrap() {
        assert!((wire - around - 16..=wire - around).contains(&(mtu + GENEVE)), "{mtu}");
    }
    assert!(report.unwrap().contains("the path MTU to"), "the check does not report the MTU");
    assert!((wire - around - 16..=wire - around).contains(&learned.unwrap()));
    wait_for("all paths to be healthy", patiently(), || check()?.ok()).unwrap();
}

#[test]
fn running_containers_follow_the_uplinks_mtu() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("mtu-app", &[]);
    let task = scene.probe("mtu-probe", "mtu-app");
    let follows = |uplink: u32| {
        let set = format!("ip link set eth0 mtu {uplink}");
        cluster.node(task.node).run(&["sh", "-c", &set])?.ok()?;
        wait_for("the container to follow", patiently(), || {
            let link = cluster.exec(&task, "ip -o link show eth0")?.ok()?;
            ensure!(link.contains(&format!(" mtu {} ", uplink - 80)), "{link}");
            Ok(())
        })
    };
    let narrower = follows(1_400);
    follows(1_500).unwrap();
    narrower.unwrap();
}

/// A SYN without an answer is repeated after this time (RFC 6298, 2.1).
const SYN_TIMEOUT: Duration = Duration::from_secs(1);
/// Port of the tasks' echo servers.
const ECHO: u16 = 7;
/// Minimum number of requests from outside.
const MIN_REQUESTS: u64 = 100;

/// Sends requests and numbered datagrams while `act` runs: from inside, and from outside through a
/// published port of each node. Returns an error if anything was lost.
fn nothing_is_lost_while(name: &str, port: u16, act: impl FnOnce(&Cluster)) -> anyhow::Result<()> {
    let cluster = cluster();
    let _heartbeats = LongHeartbeats::new(&cluster);
    let mut scene = Scene::on(&cluster);
    let network = format!("{name}-app");
    scene.network(&network, &[]);
    let (web, publish) = (format!("{name}-web"), format!("{port}:80"));
    let echo = format!("{port}:{ECHO}/udp");
    scene.begin(&web, 3, &["--network", &network, "-p", &publish, "-p", &echo], &[]);
    let probe = scene.probe(&format!("{name}-probe"), &network);
    let before = cluster.wait_for_tasks(&web, 3, patiently()).unwrap();
    let (client, nodes) = (cluster.client(0), &cluster.nodes()[..MEMBERS]);
    let (network_id, mut datagrams) = (cluster.network_id(&network)?, Datagrams::default());
    for task in &before {
        datagrams.serve(task.pid, ECHO)?;
        datagrams.add_path(probe.pid, (task.address_on(&network_id)?, ECHO).into())?;
    }
    for node in nodes {
        datagrams.add_path(client.holder(), (node.addr(), port).into())?;
    }
    datagrams.add_path(probe.pid, (cluster.vip(&web, &network)?, ECHO).into())?;
    datagrams.add_queries(probe.pid, &web)?;
    scene.wait_for_paths(&probe, &before, &network);
    let ask = format!("timeout 5 wget -q -O /dev/null http://{web}/");
    wait_for("an answer", patiently(), || cluster.exec(&probe, &ask)?.ok())?;
    let urls = Vec::from_iter(nodes.iter().map(|node| format!("http://{}:{port}/", node.addr())));
    for url in &urls {
        wait_for("an answer outside", patiently(), || client.http_get(url))?;
    }
    datagrams.wait_for_paths()?;

    let syns = || anyhow::Ok(repeated_syns(probe.pid)? + repeated_syns(client.holder())?);
    let (syns_before, stop) = (syns()?, AtomicBool::new(false));
    let (requests, delivery) = thread::scope(|scope| {
        let delivery = scope.spawn(|| datagrams.send_while(|| !stop.load(Ordering::SeqCst)));
        // Without this a panic would leave the other thread running for ever.
        let requests = catch_unwind(AssertUnwindSafe(|| {
            let inside = RequestLoop::start(&cluster, &probe, &format!("http://{web}/")).unwrap();
            let outside = Load::from_host(client, 1, MIN_REQUESTS, &urls).unwrap();
            act(&cluster);
            (outside.stop().unwrap(), inside.stop().unwrap())
        }));
        stop.store(true, Ordering::SeqCst);
        (requests, delivery.join().unwrap())
    });
    let (outside, inside) = requests.unwrap_or_else(|panic| resume_unwind(panic));
    let repeated = syns()? - syns_before;
    eprintln!("inside {inside:?}, outside {outside:?}, {delivery:?}, {repeated} repeated SYNs");
    ensure!(delivery.lost.is_empty(), "datagrams were lost{}", drops(&cluster));
    ensure!(inside.lost.is_empty() && outside.lost == 0, "requests failed{}", drops(&cluster));
    // Whatever keeps a SYN waiting for so long does the same to the datagrams beside it.
    let were_late = delivery.longest > SYN_TIMEOUT / 2;
    ensure!(repeated == 0 || were_late, "SYNs were lost{}", drops(&cluster));
    ensure!(inside.answered > 20 && delivery.answered > 20, "too little was sent");
    let after = cluster.wait_for_tasks(&web, 3, patiently()).unwrap();
    let ids = |tasks: &[shoal_tests::RunningTask]| {
        let mut ids: Vec<_> = tasks.iter().map(|t| (t.id.clone(), t.pid)).collect();
        ids.sort();
        ids
    };
    assert_eq!(ids(&after), ids(&before), "containers did not survive");
    Ok(())
}

/// The counters of the nodes that show where a packet was dropped, each on a new line.
pub(crate) fn drops(cluster: &Cluster) -> String {
    let mut report = String::new();
    for node in &cluster.nodes()[..MEMBERS] {
        let metrics = node.metrics().unwrap_or_default();
        let drops = metrics.lines().filter(|l| l.contains("drops_total{") && !l.ends_with(" 0"));
        report.extend(drops.map(|line| format!("\n{}: {line}", node.name())));
    }
    report
}

#[test]
fn a_link_that_is_down_for_a_moment_counts_as_an_interruption() {
    let result = nothing_is_lost_while("blink", 8148, |cluster| {
        cluster.cut(1).unwrap();
        thread::sleep(Duration::from_millis(200));
        cluster.heal(1).unwrap();
    });
    let error = result.unwrap_err().to_string();
    assert!(error.starts_with("datagrams were lost"), "{error}");
}

#[test]
fn requests_of_containers_take_the_lane_until_a_node_turns_it_off() {
    let cluster = cluster();
    let _heartbeats = LongHeartbeats::new(&cluster);
    let mut scene = Scene::on(&cluster);
    scene.network("lane-app", &[]);
    scene.begin("lane-web", 3, &["--network", "lane-app"], &[]);
    let probe = scene.probe("lane-probe", "lane-app");
    scene.tasks("lane-web", 3);
    let node = cluster.node(probe.node);
    let script = "for n in $(seq 30); do timeout 9 wget -q -O - http://lane-web/ || exit; done";
    let sent_in_lanes = || -> anyhow::Result<u64> {
        cluster.exec(&probe, script)?.ok()?;
        let listed = node.shoal(&["overlay", "ls", "--output", "json"])?.ok()?;
        let listed: serde_json::Value = serde_json::from_str(&listed)?;
        let peers = listed["Peers"].as_array().into_iter().flatten();
        Ok(peers.filter_map(|peer| peer["LanePackets"].as_u64()).sum())
    };
    let before = wait_for("answers", patiently(), sent_in_lanes).unwrap();
    wait_for("packets in a lane", patiently(), || {
        ensure!(sent_in_lanes()? > before);
        Ok(())
    })
    .unwrap();

    node.restart_daemon_with(&["--overlay-without-lane"]).unwrap();
    let turned_off = wait_for("the engine to carry all", patiently(), || {
        let report = node.shoal(&["overlay", "check"])?.ok()?;
        ensure!(
            report.contains("small packets: the sender has --overlay-without-lane"),
            "{report}"
        );
        sent_in_lanes()
    });
    node.restart_daemon_with(&[]).unwrap();
    cluster.wait_until_ready(MEMBERS).unwrap();
    assert_eq!(turned_off.unwrap(), 0);
}

#[test]
fn nothing_is_interrupted_while_every_node_is_upgraded_and_back() {
    nothing_is_lost_while("upgrade", 8147, |cluster| {
        let [today, other] = cluster.versions().unwrap();
        replace_daemons(cluster, &other);
        replace_daemons(cluster, &today);
    })
    .unwrap();
}

/// Replaces the daemon of each node by that of another version, which takes over the overlay's
/// device.
fn replace_daemons(cluster: &Cluster, program: &Path) {
    let device = |node: &Node| {
        let links = node.run(&["ip", "-o", "link", "show", "shoal0"])?.ok()?;
        Ok::<_, anyhow::Error>(links.split(':').next().map(str::to_owned))
    };
    for node in &cluster.nodes()[..MEMBERS] {
        let (process, index) = (node.net_pid().unwrap(), device(node).unwrap());
        node.upgrade_daemon(program).unwrap();
        wait_for("the process of the other version", patiently(), || {
            ensure!(node.net_pid()? != process, "it is the old one");
            Ok(())
        })
        .unwrap();
        assert_eq!(device(node).unwrap(), index, "the device was made anew");
    }
}

#[test]
fn nothing_is_interrupted_while_a_node_changes_its_cipher() {
    nothing_is_lost_while("cipher", 8146, |cluster| {
        let node = cluster.node(1);
        node.restart_daemon_with(&["--overlay-cipher", "chacha20-poly1305"]).unwrap();
        wait_for("sessions without AES", patiently(), || {
            let listed = node.shoal(&["overlay", "ls", "--output", "json"])?.ok()?;
            let listed: serde_json::Value = serde_json::from_str(&listed)?;
            let peers = listed["Peers"].as_array().map_or(&[][..], Vec::as_slice);
            ensure!(peers.len() == MEMBERS - 1, "{listed}");
            let plain = |peer: &serde_json::Value| {
                peer["HandshakeSeconds"].is_number() && peer["AES"] == false
            };
            ensure!(peers.iter().all(plain), "{listed}");
            Ok(())
        })
        .unwrap();
        node.restart_daemon().unwrap();
    })
    .unwrap();
}

#[test]
fn the_overlay_process_follows_the_daemon_s_setting_for_polling() {
    let cluster = cluster();
    let node = cluster.node(1);
    for (arguments, polls) in [(&["--overlay-without-polling"][..], false), (&[], true)] {
        node.restart_daemon_with(arguments).unwrap();
        wait_for("a process with the setting", patiently(), || {
            let line = fs::read_to_string(format!("/proc/{}/cmdline", node.net_pid()?))?;
            ensure!(line.contains("\0--without-polling\0") != polls, "{line}");
            Ok(())
        })
        .unwrap();
        cluster.wait_until_ready(MEMBERS).unwrap();
    }
}

#[test]
fn nothing_is_interrupted_while_every_daemon_is_killed_and_started_again() {
    nothing_is_lost_while("killed", 8142, |cluster| {
        for node in &cluster.nodes()[..MEMBERS] {
            node.kill_daemon().unwrap();
            // Shows that traffic continues for longer than a moment without the process.
            thread::sleep(Duration::from_secs(1));
            node.start_daemon().unwrap();
        }
    })
    .unwrap();
}

#[test]
fn a_killed_overlay_process_or_a_deleted_device_is_back_within_seconds_with_names_and_tunnels() {
    let cluster = cluster();
    cluster.expect_repair(Repaired::Process);
    cluster.expect_repair(Repaired::Link);
    cluster.expect_repair(Repaired::Attachment);
    cluster.expect_drops(OverlayDrop::DeviceRefused);
    cluster.expect_drops(LbDrop::Helper);
    cluster.expect_error("the overlay device was deleted");
    cluster.expect_error("no shoal net process");
    cluster.expect_error("no link named shoal0");
    cluster.expect_error("cannot update the data plane");
    let mut scene = Scene::on(&cluster);
    scene.network("net-app", &[]);
    scene.begin("net-web", 3, &["--network", "net-app"], &[]);
    let probe = scene.probe("net-probe", "net-app");
    let web = scene.tasks("net-web", 3);
    let network = cluster.network_id("net-app").unwrap();
    let remote = web.iter().find(|task| task.node != probe.node).unwrap();
    // Looks up a name, and connects to the VIP and to a task on another node. Each request may take
    // a second.
    let script = format!(
        "timeout 1 wget -q -O /dev/null http://net-web/ && \
         timeout 1 wget -q -O /dev/null http://{}/",
        remote.address_on(&network).unwrap()
    );
    let usual = wait_for("an answer", patiently(), || {
        let started = Instant::now();
        cluster.exec(&probe, &script)?.ok()?;
        Ok(started.elapsed())
    })
    .unwrap();
    let node = cluster.node(probe.node);
    let killed = node.net_pid().unwrap();
    kill_process(Pid::from_raw(killed.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
    // Earlier requests are not measured: one whose SYN is lost takes a second in any case.
    thread::sleep(SYN_TIMEOUT);
    // On a busy machine the new process also takes longer.
    let limit = timing::limit((3 * SYN_TIMEOUT).max(20 * usual));
    wait_for("an answer", limit, || cluster.exec(&probe, &script)?.ok()).unwrap();
    assert_ne!(node.net_pid().unwrap(), killed);
    node.run(&["ip", "link", "del", "shoal0"]).unwrap().ok().unwrap();
    wait_for("a new device", patiently(), || cluster.exec(&probe, &script)?.ok()).unwrap();

    let replacements = || node.logs().matches(r#"object="shoal net""#).count();
    let before = replacements();
    // Before Linux 6.2 a link must be down for this, and the node may set it up in between.
    let rename = ["sh", "-c", "ip link set shoal0 down && ip link set shoal0 name renamed"];
    wait_for("another name", patiently(), || node.run(&rename)?.ok()).unwrap();
    wait_for("a device with the right name", patiently(), || {
        ensure!(replacements() > before, "no repair is recorded");
        cluster.exec(&probe, &script)?.ok()
    })
    .unwrap();
}
