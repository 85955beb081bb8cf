//! Metrics of a node.

use crate::fixture::{MEMBERS, Scene, cluster, patient_wget};
use shoal_tests::{LbDrop, metric_sum, patiently, repeated_syns, wait_for};
use std::{fs, path::Path};

#[test]
fn every_metric_of_a_node_is_in_the_manual() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/metrics.md");
    let page = fs::read_to_string(page).unwrap();
    let text = cluster().node(0).metrics().unwrap();
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let names: Vec<_> = types.filter_map(|of| of.split(' ').next()).collect();
    assert!(names.contains(&"shoal_findings"), "{text}");
    for name in names {
        // The name ends there, or its labels follow.
        let ends = ["`", "{"].map(|end| format!("| `{name}{end}"));
        assert!(ends.iter().any(|row| page.contains(row)), "{name} is missing");
    }
}

#[test]
fn connections_bytes_tasks_and_the_overlay_are_counted() {
    const REQUESTS: u32 = 40;
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("met-app", &[]);
    scene.begin("met-web", 3, &["--network", "met-app"], &[]);
    let probe = scene.probe("met-probe", "met-app");
    scene.wait_for_paths(&probe, &scene.tasks("met-web", 3), "met-app");
    let ask = "timeout 5 wget -q -O /dev/null http://met-web/";
    wait_for("an answer", patiently(), || cluster.exec(&probe, ask)?.ok()).unwrap();
    let any = |name: &str, labels: &[(&str, &str)]| {
        let texts = cluster.nodes()[..MEMBERS].iter().map(|n| n.metrics().unwrap());
        let found = texts.filter_map(|text| metric_sum(&text, name, labels).ok());
        found.reduce(|sum, value| sum + value).unwrap_or_else(|| panic!("no node has {name}"))
    };
    let of_web = [("service", "met-web")];
    let count = || {
        let bytes = any("shoal_lb_bytes_total", &of_web);
        let packets = any("shoal_lb_packets_total", &of_web);
        (any("shoal_lb_connections_total", &of_web), bytes, packets)
    };
    let (before, syns_before) = (count(), repeated_syns(probe.pid).unwrap());
    let ask = patient_wget("http://met-web/");
    let script = format!("i=0; while [ $i -lt {REQUESTS} ]; do {ask}; i=$((i+1)); done");
    cluster.exec(&probe, &script).unwrap().ok().unwrap();
    let after = count();
    let requests = f64::from(REQUESTS);
    // A SYN that the kernel repeats may move its connection to another backend, where it counts, too.
    let repeated = (repeated_syns(probe.pid).unwrap() - syns_before) as f64;
    let counted = after.0 - before.0;
    assert!(
        (requests..=requests + repeated).contains(&counted),
        "{counted}, {repeated} repeated SYNs"
    );
    // A request and its page have more than 100 bytes and, with the handshake, at least 4 packets.
    assert!(after.1 - before.1 > requests * 100.0, "{before:?} {after:?}");
    assert!(after.2 - before.2 > requests * 4.0, "{before:?} {after:?}");
    // The last connection may still be closing after its client has exited.
    wait_for("all connections to be closed", patiently(), || {
        let active = any("shoal_lb_active_connections", &of_web);
        anyhow::ensure!(active == 0.0, "{active} are active");
        Ok(())
    })
    .unwrap();
    // The overlay's counters are read once a second, and the peers are as new as the network.
    wait_for("the overlay's counts", patiently(), || {
        let texts = cluster.nodes()[..MEMBERS].iter().map(|n| n.metrics());
        let texts = texts.collect::<Result<Vec<_>, _>>()?;
        let sum = |name: &str, labels: &[(&str, &str)]| {
            texts.iter().filter_map(|text| metric_sum(text, name, labels).ok()).sum::<f64>()
        };
        let sent = sum("shoal_overlay_bytes_total", &[("direction", "tx")]);
        let handshakes = sum("shoal_overlay_handshakes_total", &[]);
        anyhow::ensure!(sent > 0.0 && handshakes > 0.0, "{sent} bytes, {handshakes} handshakes");
        Ok(())
    })
    .unwrap();
    assert!(any("shoal_node_tasks", &[("state", "running")]) >= 4.0);
}

#[test]
fn an_open_connection_is_counted_as_active() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("met-open", &[]);
    scene.begin("met-open-web", 1, &["--network", "met-open"], &[]);
    let probe = scene.probe("met-open-probe", "met-open");
    scene.tasks("met-open-web", 1);
    let ask = "timeout 5 wget -q -O /dev/null http://met-open-web/";
    wait_for("an answer", patiently(), || cluster.exec(&probe, ask)?.ok()).unwrap();
    let active = || {
        let text = cluster.node(probe.node).metrics().unwrap();
        metric_sum(&text, "shoal_lb_active_connections", &[("service", "met-open-web")]).unwrap()
    };
    // A request that never ends.
    let hold = "sleep 1000 2>/dev/null | nc met-open-web 80 >/dev/null 2>&1 & echo $! >/tmp/holder";
    cluster.exec(&probe, hold).unwrap().ok().unwrap();
    let becomes = |wanted: f64| {
        wait_for("the count", patiently(), || {
            anyhow::ensure!(active() == wanted, "{} are active", active());
            Ok(())
        })
        .unwrap();
    };
    becomes(1.0);
    cluster.exec(&probe, "kill $(cat /tmp/holder)").unwrap().ok().unwrap();
    becomes(0.0);
}

#[test]
fn a_packet_that_isolation_drops_is_counted_with_its_reason() {
    let cluster = cluster();
    cluster.expect_drops(LbDrop::OtherNetwork);
    let mut scene = Scene::on(&cluster);
    // Both are in the subnet of `ingress`, where each service has a network of its own.
    let here = ["--constraint", "node.hostname==node2", "--publish"];
    scene.begin("met-a-probe", 1, &[&here[..], &["80"]].concat(), &[]);
    let other_network =
        scene.service("met-b-probe", 1, &[&here[..], &["80"]].concat(), &[]).remove(0);
    let target = scene.tasks("met-a-probe", 1).remove(0);
    let address = target.address_on(&cluster.network_id("ingress").unwrap()).unwrap();
    let node = cluster.node(other_network.node);
    let dropped = || {
        let reason = [("reason", "other_network")];
        metric_sum(&node.metrics().unwrap(), "shoal_lb_drops_total", &reason).unwrap()
    };
    let before = dropped();
    let ping = format!("ping -c 3 -i 0.2 -W 1 {address}");
    cluster.exec(&other_network, &ping).unwrap().message().unwrap();
    assert_eq!(dropped() - before, 3.0, "packets of another network");
}
