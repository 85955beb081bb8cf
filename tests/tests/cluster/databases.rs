//! A real PostgreSQL on three managers, through what an ordinary week brings. The test has its own
//! cluster.

use crate::managers::whole;
use anyhow::{Context as _, ensure};
use shoal_tests::{
    Cluster, Postgres, RunningTask, WEB_IMAGE, patiently, provided, wait_for, web_image,
};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Child,
    thread,
    time::Duration,
};

/// Inserts numbered rows through one node after another, and notes those that were acknowledged.
const WRITER: &str = r#"psql=$1 acknowledged=$2; shift 2; n=0
    while :; do for node; do n=$((n+1))
        timeout 3 "$psql" -q -U postgres -h "$node" -c "create table if not exists t (n int);
            insert into t values ($n)" 2>/dev/null && echo $n >>"$acknowledged"
        sleep 0.2
    done; done"#;

/// A client outside the cluster that writes all the time.
struct Writer {
    process: Child,
    psql: PathBuf,
    acknowledged: PathBuf,
}

impl Writer {
    fn start(cluster: &Cluster, postgres: &Path) -> Writer {
        let psql = Postgres::new(cluster, postgres).unwrap().program("psql");
        let acknowledged = cluster.directory().join("acknowledged");
        let mut command = cluster.client(0).command("sh");
        command.args(["-c", WRITER, "sh"]).arg(&psql).arg(&acknowledged);
        command.args(cluster.nodes().iter().map(|node| node.addr().to_string()));
        Writer { process: command.spawn().unwrap(), psql, acknowledged }
    }

    fn acknowledged(&self) -> BTreeSet<String> {
        let rows = fs::read_to_string(&self.acknowledged).unwrap_or_default();
        rows.lines().map(str::to_owned).collect()
    }

    /// Waits until rows are accepted again, and checks that none was lost. Returns the task.
    fn check(&self, cluster: &Cluster, after: &str) -> RunningTask {
        whole(cluster);
        let before = self.acknowledged();
        let stored = wait_for(&format!("rows after {after}"), patiently(), || {
            ensure!(self.acknowledged().len() > before.len() + 2, "none is accepted");
            let (psql, node) = (self.psql.to_str().unwrap(), cluster.node(0).addr().to_string());
            let select = [psql, "-At", "-U", "postgres", "-h", &node, "-c", "select n from t"];
            cluster.client(0).run(&select)?.ok()
        });
        let stored: BTreeSet<String> = stored.unwrap().lines().map(str::to_owned).collect();
        let lost: Vec<_> = before.difference(&stored).collect();
        assert!(lost.is_empty(), "after {after}, {lost:?} of {} rows are lost", before.len());
        cluster.wait_for_tasks("db", 1, patiently()).unwrap().remove(0)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // It may have ended with its host.
        drop(self.process.kill().and_then(|()| self.process.wait()));
    }
}

fn shoal(cluster: &Cluster, args: &[&str]) -> String {
    cluster.node(0).shoal(args).unwrap().ok().unwrap()
}

fn create_database(cluster: &Cluster, postgres: &Path) {
    let password = cluster.directory().join("password");
    fs::write(&password, "secret").unwrap();
    for secret in ["first", "second"] {
        shoal(cluster, &["secret", "create", secret, password.to_str().unwrap()]);
    }
    Postgres::new(cluster, postgres)
        .unwrap()
        .create("--secret first --update-order start-first")
        .unwrap();
}

/// Waits until the task's error and the status name the volume and its node.
fn waits_for_its_volume(cluster: &Cluster, host: &str) {
    let words = format!("volume rows is on {host}");
    wait_for("the task to wait", patiently(), || {
        for command in ["service ps --no-trunc db", "service explain db", "status"] {
            let told = cluster.node(0).shoal(&command.split(' ').collect::<Vec<_>>())?.stdout;
            ensure!(told.contains(&words) && told.contains("start-empty"), "{command}: {told}");
        }
        ensure!(cluster.running_tasks("db")?.is_empty(), "it runs");
        Ok(())
    })
    .unwrap();
}

#[test]
fn no_acknowledged_row_is_lost_and_neither_a_restart_nor_a_cut_replaces_the_task() {
    let Some(postgres) = provided("SHOAL_POSTGRES", "a real database") else { return };
    let mut cluster = Cluster::builder().nodes(3).clients(1).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    shoal(&cluster, &["node", "promote", "node2", "node3"]);
    whole(&cluster);
    create_database(&cluster, &postgres);
    let writer = Writer::start(&cluster, &postgres);
    let first = writer.check(&cluster, "the start");
    let (home, host) = (first.node, cluster.node(first.node).name().to_owned());
    // An old copy, on a node that has fewer tasks.
    let other = cluster.node((home + 1) % 3);
    other.docker(&["volume", "create", "rows"]).unwrap().ok().unwrap();
    let there = format!("--constraint=node.hostname=={host}");
    shoal(&cluster, &["service", "create", "-d", "--name=busy", "--replicas=2", &there, WEB_IMAGE]);

    cluster.node(home).stop_daemon().unwrap();
    thread::sleep(Duration::from_secs(4));
    cluster.node(home).start_daemon().unwrap();
    assert_eq!(writer.check(&cluster, "a restart").id, first.id);

    cluster.cut(home).unwrap();
    thread::sleep(Duration::from_secs(10));
    cluster.heal(home).unwrap();
    assert_eq!(writer.check(&cluster, "a cut").id, first.id);

    shoal(&cluster, &["service", "update", "-d", "--secret-rm=first", "--secret-add=second", "db"]);
    wait_for("the next task", patiently(), || {
        let tasks = cluster.running_tasks("db")?;
        tasks.iter().all(|task| task.id != first.id).then_some(()).context("the first one runs")
    })
    .unwrap();
    assert_eq!(writer.check(&cluster, "the rotation of a secret").node, home);

    let drained =
        cluster.node(0).shoal(&["node", "update", "--availability=drain", &host]).unwrap();
    assert!(drained.stderr.contains(&format!("volume rows stays on {host}")), "{drained:?}");
    waits_for_its_volume(&cluster, &host);
    shoal(&cluster, &["node", "update", "--availability=active", &host]);
    assert_eq!(writer.check(&cluster, "a drain").node, home);

    cluster.reboot(&[home]).unwrap();
    assert_eq!(writer.check(&cluster, "a reboot").node, home);

    drop(writer);
    shoal(&cluster, &["node", "update", "--availability=drain", &host]);
    waits_for_its_volume(&cluster, &host);
    shoal(&cluster, &["volume", "start-empty", "rows"]);
    let empty = cluster.wait_for_tasks("db", 1, patiently()).unwrap().remove(0);
    assert_eq!(empty.node, (home + 2) % 3, "it is the only node without a copy");
    let listed = shoal(&cluster, &["volume", "where"]);
    assert!(listed.contains(cluster.node(empty.node).name()) && listed.contains(&host), "{listed}");
}
