//! `shoal log-level` with the real processes of a node.

use anyhow::ensure;
use shoal_tests::{Cluster, patiently, wait_for};
use std::fs;

#[test]
fn a_filter_reaches_running_and_later_processes_until_the_daemon_restarts() {
    let cluster = Cluster::builder().swarm().start().unwrap();
    let node = cluster.node(0);
    let shoal = |arguments: &[&str]| node.shoal(arguments).unwrap();
    let log = |name: &str| fs::read_to_string(node.exec_root().join(name)).unwrap();
    // The command asks each process for its filter, and fails if one differs.
    let shown_with_proxy = || {
        wait_for("all processes to use the filter", patiently(), || {
            let shown = shoal(&["log-level"]).ok()?;
            ensure!(shown.contains("net.log") && shown.contains("http.log"), "{shown}");
            Ok(shown)
        })
        .unwrap()
    };

    wait_for("a supervisor", patiently(), || node.pid_of("supervisor")).unwrap();
    shoal(&["log-level", "error,shoal_dns=warn"]).ok().unwrap();
    let rejection = shoal(&["log-level", "h2=debug"]).message().unwrap();
    assert!(rejection.contains("\"h2\""), "{rejection}");
    shoal(&["http", "enable", "--ca", "own"]).ok().unwrap();
    assert!(shown_with_proxy().contains("error,shoal_dns=warn"));
    assert!(!log("http.log").contains("INFO"), "{}", log("http.log"));
    let reset = shoal(&["log-level", "--reset"]).ok().unwrap();
    assert!(!reset.contains("shoal_dns"), "{reset}");

    // This module logs each new filter at debug level.
    let filter = "shoal_processes::log=debug";
    let has_debug_line =
        |text: String| text.lines().any(|line| line.contains("DEBUG") && line.contains(filter));
    shoal(&["log-level", filter]).ok().unwrap();
    for text in [node.logs(), log("net.log"), log("http.log")] {
        assert!(has_debug_line(text.clone()), "{text}");
    }

    node.stop_daemon().unwrap();
    wait_for("the supervisor to use the filter", patiently(), || {
        ensure!(has_debug_line(log("supervisor.log")), "{}", log("supervisor.log"));
        Ok(())
    })
    .unwrap();

    node.start_daemon().unwrap();
    assert!(!shown_with_proxy().contains(filter));
}
