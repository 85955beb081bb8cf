//! The checks that end every cluster test.

use anyhow::{bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use shoal_tests::{Cluster, OverlayDrop, Repaired, patiently, wait_for};
use std::{
    fs,
    net::UdpSocket,
    panic::{AssertUnwindSafe, catch_unwind},
};

const CONFIGURATION_ERROR: &str = "the configuration stays as it was";

/// Returns the message with which the checks fail a test.
fn failure(check: impl FnOnce()) -> anyhow::Result<String> {
    let Err(panic) = catch_unwind(AssertUnwindSafe(check)) else { bail!("the checks pass") };
    Ok(*panic.downcast::<String>().expect("the message is formatted"))
}

fn wait_for_failure(cluster: &Cluster, text: &str, provoke: impl Fn()) {
    wait_for(text, patiently(), || {
        provoke();
        let message = failure(|| cluster.end_test())?;
        ensure!(message.contains(text), "{message}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn an_error_a_drop_and_a_repair_each_fail_a_test_that_has_not_declared_them() {
    let cluster = Cluster::builder().without_daemons().start().unwrap();
    let node = cluster.node(0);
    let configuration = cluster.directory().join("daemon.json");
    fs::write(&configuration, "{}").unwrap();
    node.start_daemon_with_arguments(&["--config-file", configuration.to_str().unwrap()]).unwrap();
    cluster.form_swarm(1).unwrap();
    cluster.end_test();

    fs::remove_file(node.exec_root().join("shoal.pid")).unwrap();
    wait_for_failure(&cluster, "repair in daemon.log", || ());
    cluster.expect_repair(Repaired::File);
    cluster.end_test();

    let socket = node.in_network(|| UdpSocket::bind("0.0.0.0:0")).unwrap().unwrap();
    wait_for_failure(&cluster, "shoal_overlay_drops_total{reason=\"malformed\"}", || {
        socket.send_to(b"no WireGuard message", (node.addr(), 51820)).unwrap();
    });
    cluster.expect_drops(OverlayDrop::Malformed);
    cluster.end_test();

    fs::write(&configuration, "no JSON").unwrap();
    let daemon = Pid::from_raw(node.daemon_pid().unwrap().cast_signed()).unwrap();
    kill_process(daemon, Signal::HUP).unwrap();
    wait_for_failure(&cluster, CONFIGURATION_ERROR, || ());
    let message = failure(|| drop(cluster)).unwrap();
    assert!(message.contains(CONFIGURATION_ERROR), "{message}");
}
