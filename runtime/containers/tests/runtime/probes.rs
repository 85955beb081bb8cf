//! Tests that whatever a health check has started ends with it. The containers' first process reaps
//! nothing.
#![expect(clippy::unwrap_used, reason = "a test ends at the first surprise")]

use std::fs;
use std::time::Duration;

use crate::common::{Home, daemon, exec, run, script, shell};
use shoal_containers::{ContainerSpec, HealthSpec, Namespace, ProbeResult, Runtime};
use shoal_test_support::{PATIENCE, eventually};

/// Starts a child, a grandchild, an orphan, a process in a session of its own, and an orphan that
/// ends at once. Only the first probe does so.
const FAMILY: &str = "mkdir /once 2>/dev/null || exit 0; sleep 901 & sh -c 'sleep 902; :' & \
    (sleep 903 &); (setsid sleep 904 &); (true &); \
    until [ $(ps | grep -c ' sleep 90[1-4]$') -ge 4 ]; do sleep 0.05; done; echo begun";
const LONG: Duration = Duration::from_secs(600);

fn checked(probe: &str, timeout: Duration) -> ContainerSpec {
    let health = HealthSpec {
        test: ["CMD-SHELL", probe].map(str::to_owned).to_vec(),
        timeout: Some(timeout),
        interval: Some(Duration::from_millis(300)),
        ..HealthSpec::default()
    };
    ContainerSpec { health: Some(health), ..script("checked", "exec sleep 1000") }
}

async fn first_result(runtime: &Runtime, id: &str) -> ProbeResult {
    let mut health = runtime.health(id).unwrap();
    let probed = health.wait_for(|health| health.as_ref().is_some_and(|h| !h.log.is_empty()));
    let health = tokio::time::timeout(PATIENCE, probed).await.unwrap().unwrap();
    health.as_ref().unwrap().log[0].clone()
}

/// Number of the family's processes that are alive.
fn alive(home: &Home, id: &str) -> usize {
    let pids = fs::read_to_string(home.v2_node(id).join("cgroup.procs")).unwrap_or_default();
    let lines = pids.lines().filter_map(|pid| fs::read(format!("/proc/{pid}/cmdline")).ok());
    lines.filter(|line| line.starts_with(b"sleep\x0090")).count()
}

/// Checks that the first process has inherited no child, alive or dead.
async fn assert_no_orphans(runtime: &Runtime, id: &str) {
    let orphans = shell("grep -l '^PPid:.1$' /proc/[0-9]*/status");
    assert_eq!(exec(runtime, id, orphans).await.1, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_probe_has_started_ends_when_it_ends() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let id = run(&runtime, checked(&format!("{FAMILY}; exit 7"), LONG)).await;
    let result = first_result(&runtime, &id).await;
    assert_eq!((result.exit_code, result.output.as_str()), (7, "begun\n"));
    assert_eq!(alive(&home, &id), 0);
    assert_no_orphans(&runtime, &id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_probe_has_started_ends_when_it_takes_too_long() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let probe = format!("trap '' TERM; {FAMILY}; wait");
    let id = run(&runtime, checked(&probe, Duration::from_secs(3))).await;
    let result = first_result(&runtime, &id).await;
    assert!(result.output.starts_with("Health check exceeded timeout (3s)"), "{result:?}");
    assert_eq!(alive(&home, &id), 0);
    assert_no_orphans(&runtime, &id).await;
}

#[test]
fn a_probe_ends_with_the_daemon_that_keeps_its_time() {
    let home = Home::new();
    let id = daemon(async {
        let id = run(&home.runtime().await, checked(&format!("{FAMILY}; wait"), LONG)).await;
        eventually("the probe's processes", || alive(&home, &id) == 4);
        id
    });
    eventually("their end", || alive(&home, &id) == 0);
    daemon(async { assert_no_orphans(&home.runtime().await, &id).await });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_ends_with_a_container_in_the_pid_namespace_of_another() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let other = run(&runtime, script("other", "exec sleep 1000")).await;
    let pid = Namespace::Container(other.clone());
    let id =
        run(&runtime, ContainerSpec { pid, ..checked(&format!("{FAMILY}; wait"), LONG) }).await;
    eventually("the probe's processes", || alive(&home, &id) == 4);
    runtime.remove(&id, true).await.unwrap();
    assert_eq!(exec(&runtime, &other, shell("ps | grep ' sleep 90[1-4]$'")).await.1, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_parent_of_a_probe_has_no_privileges_and_none_of_its_words() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let probe = "grep -e CapPrm -e Seccomp: /proc/$PPID/status; tr -d '\\0' </proc/$PPID/cmdline";
    let id = run(&runtime, checked(probe, LONG)).await;
    assert_eq!(
        first_result(&runtime, &id).await.output,
        "CapPrm:\t0000000000000000\nSeccomp:\t2\nshoal-reaper"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_that_cannot_be_executed_says_why() {
    let home = Home::new();
    let runtime = home.runtime().await;
    let mut spec = checked("", LONG);
    spec.health.as_mut().unwrap().test = ["CMD", "/bad"].map(str::to_owned).to_vec();
    let id = run(&runtime, spec).await;
    let result = first_result(&runtime, &id).await;
    assert!(result.exit_code != 0 && result.output.contains("exec format error"), "{result:?}");
}
