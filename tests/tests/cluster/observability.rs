//! Tools for observing the load balancer: flows, inspection, top.

use crate::fixture::{Scene, cluster};
use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use shoal_tests::{patiently, wait_for};
use std::{net::TcpStream, thread, time::Instant};

#[test]
fn flows_name_who_calls_and_which_task_answers() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("see-app", &[]);
    scene.begin("see-web", 2, &["--network", "see-app"], &[]);
    let probe = scene.probe("see-probe", "see-app");
    let web = scene.tasks("see-web", 2);
    let node = cluster.node(probe.node);
    let args = ["flows", "--service", "see-web", "--verdict", "forwarded", "-n", "1", "-o", "json"];
    let line = thread::scope(|scope| {
        let watching = scope.spawn(|| node.shoal(&args)?.ok());
        // Repeats until the flow is shown. Flows from before the command are not.
        let end = Instant::now() + patiently();
        while !watching.is_finished() {
            if Instant::now() > end {
                // The watching command ends with its connection, which ends the test.
                node.restart_daemon().unwrap();
                break;
            }
            cluster.exec(&probe, "timeout 5 wget -q -O /dev/null http://see-web/").unwrap();
        }
        watching.join().unwrap().unwrap()
    });
    let flow: Value = serde_json::from_str(line.lines().last().unwrap()).unwrap();
    let text = |pointer: &str| flow.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    assert_eq!(
        (text("/Verdict"), text("/Protocol"), text("/Hook")),
        ("forwarded", "tcp", "socket")
    );
    assert_eq!(text("/Source/Service"), "see-probe", "{line}");
    assert_eq!(text("/Destination/Service"), "see-web", "{line}");
    assert_eq!(flow.pointer("/Destination/Port"), Some(&Value::from(80)));
    let task = text("/Backend/Task");
    assert!(web.iter().any(|of_web| task.ends_with(&of_web.id)), "{line}");
}

#[test]
fn inspect_and_top_show_what_a_node_gave_to_each_backend() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("top-app", &[]);
    scene.begin("top-web", 2, &["--network", "top-app", "-p", "8131:80"], &[]);
    let probe = scene.probe("top-probe", "top-app");
    scene.tasks("top-web", 2);
    let node = cluster.node(probe.node);
    let ask = "timeout 5 wget -q -O /dev/null http://top-web/";
    wait_for("both backends to have connections", patiently(), || {
        cluster.exec(&probe, ask)?.ok()?;
        let shown = node.shoal(&["lb", "inspect", "top-web", "-o", "json"])?.ok()?;
        let shown: Value = serde_json::from_str(&shown)?;
        let backends = shown[0]["Backends"].as_array().cloned().unwrap_or_default();
        let both = backends.iter().filter(|b| b["Connections"].as_u64() > Some(0)).count();
        ensure!(both == 2 && backends.iter().all(|b| b["State"] == "serving"), "{shown}");
        let shares = shown[0]["Ports"][0]["Shares"].as_object().cloned().unwrap_or_default();
        let sum: f64 = shares.values().filter_map(Value::as_f64).sum();
        ensure!(shares.len() == 2 && (sum - 1.0).abs() < 1e-6, "{shown}");
        Ok(())
    })
    .unwrap();
    // A client outside the cluster that is connected and sends nothing.
    let connect = || TcpStream::connect((node.addr(), 8131));
    let _held = cluster.client(0).in_network(connect).unwrap().unwrap();
    wait_for("its connection to be counted", patiently(), || {
        let shown = node.shoal(&["lb", "inspect", "top-web", "-o", "json"])?.ok()?;
        let shown: Value = serde_json::from_str(&shown)?;
        let backends = shown[0]["Backends"].as_array().cloned().unwrap_or_default();
        let active: u64 = backends.iter().filter_map(|b| b["Active"].as_u64()).sum();
        ensure!(active == 1, "{shown}");
        Ok(())
    })
    .unwrap();
    let top = node.shoal(&["top", "--once", "--delay", "0.2"]).unwrap().ok().unwrap();
    let line = top.lines().find(|line| line.starts_with("top-web")).unwrap();
    assert!(line.split_whitespace().any(|word| word == "2/2"), "{top}");
    let refused = node.shoal(&["lb", "inspect", "no-such"]).unwrap().message().unwrap();
    assert!(refused.contains("balances no service no-such"), "{refused}");
}

#[test]
fn top_names_the_slow_task_and_the_broken_one_of_a_plain_tcp_service() {
    // Each task echoes lines. The second waits for 0.3 s, and the third closes instead.
    const SERVER: &str = r#"trap 'exit 0' TERM; nc -ll -p 5432 -e sh -c '
        while read line; do case $SLOT in 2) usleep 300000;; 3) exit;; esac; echo $line; done' & wait"#;
    const CLIENT: &str = "trap 'exit 0' TERM; while usleep 100000; do \
        (echo one; usleep 500000; echo two; usleep 500000) | timeout 5 nc rows-db 5432 & done";
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("rows-app", &[]);
    let options = ["--network", "rows-app", "--env=SLOT={{.Task.Slot}}"];
    scene.service("rows-db", 3, &options, &["sh", "-c", SERVER]);
    scene.service("rows-client", 1, &options, &["sh", "-c", CLIENT]);
    let wait_for_first_task = |order: &str, task: &str, holds: fn(&str, &str) -> bool| {
        wait_for(&format!("{task} to be first by {order}"), patiently(), || {
            let top = cluster.node(0).shoal(&["top", "--delay", "2", "--sort", order])?.ok()?;
            let line = top.lines().skip_while(|line| !line.starts_with("rows-db ")).nth(1);
            let line = line.with_context(|| format!("no task in\n{top}"))?;
            let cells: Vec<_> = line.split_whitespace().collect();
            let [.., broken, latency] = cells[..] else { bail!("no columns in\n{top}") };
            ensure!(line.contains(task) && holds(broken, latency), "{top}");
            Ok(())
        })
        .unwrap();
    };
    wait_for_first_task("latency", "rows-db.2.", |broken, latency| {
        broken == "0" && latency.trim_end_matches("ms").parse().is_ok_and(|ms: f64| ms >= 300.0)
    });
    wait_for_first_task("errors", "rows-db.3.", |broken, latency| broken != "0" && latency == "-");
}

#[test]
fn trace_follows_a_connection_to_the_task_that_answers_it() {
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network("way-app", &[]);
    scene.network("way-db", &[]);
    scene.begin("way-web", 1, &["--network", "way-app", "-p", "8132:80"], &[]);
    scene.begin("way-db", 1, &["--network", "way-db"], &[]);
    let probe = scene.probe("way-probe", "way-app");
    let web = scene.tasks("way-web", 1).remove(0);
    let node = cluster.node(probe.node);
    let ask = |args: &[&str]| -> anyhow::Result<String> {
        node.shoal(&[&["lb", "trace"], args].concat())?.ok()
    };
    wait_for("the trace to the task", patiently(), || {
        let output = ask(&["way-probe", "way-web:80"])?;
        let there = match web.node == probe.node {
            true => format!("way-web.1.{} has it", web.id),
            false => format!("on its way to way-web.1.{}", web.id),
        };
        ensure!(output.contains("VIP of service way-web") && output.contains(&there), "{output}");
        Ok(())
    })
    .unwrap();
    for from in ["localhost", "198.51.100.7"] {
        let output = ask(&[from, "way-web"]).unwrap();
        assert!(output.contains("port 8132"), "{output}");
        assert!(output.contains("has it") || output.contains("on its way"), "{output}");
    }
    let other = node.shoal(&["lb", "trace", "way-probe", "no-such:80"]).unwrap().message().unwrap();
    assert!(other.contains("no address, service or task no-such"), "{other}");
}
