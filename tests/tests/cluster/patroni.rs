//! The manual's stack of Debian's Patroni and etcd, under pgbench.

use crate::{
    examples::{copy, follow, split, stand_in},
    fixture::{own_swarm, sh_until},
};
use anyhow::{Context as _, ensure};
use serde_json::json;
use shoal_tests::{Cluster, LbDrop, RunningTask, patiently, provided, wait_for};
use std::path::Path;

const PAGE: &str = include_str!("../../../docs/examples/postgres/README.md");
/// Writes to `db`, and records which server each of many new connections reaches.
const LOAD: &str = "while sleep 0.2; do pgbench -h db -n -c2 -R20 -T600; done >/pgbench 2>&1 &
    while sleep 0.2; do
        psql -h db -Atc 'select pg_is_in_recovery(), inet_server_addr()' >>/servers
    done";

fn deploy(cluster: &Cluster, sections: &'static str, postgres: &Path, patroni: &Path) {
    let mut server = stand_in("patroni-image", &[postgres, patroni]);
    server["environment"]["PGUSER"] = "postgres".into();
    let mut app = server.clone();
    app["entrypoint"] = json!(["sleep", "infinity"]);
    app["stop_signal"] = "SIGKILL".into();
    app["deploy"]["placement"] = json!({"constraints": ["node.role==manager"]});
    app["environment"]["PGPASSWORD"] = "change-me".into();
    copy(cluster.node(0), "postgres", &json!({"etcd": server, "db": server, "app": app}));
    follow(cluster.nodes(), sections, |command| {
        command.replace("--build", "-d").replace("$(openssl rand -hex 24)", "change-me")
    });
}

struct Database<'a> {
    cluster: &'a Cluster,
    app: RunningTask,
    members: Vec<RunningTask>,
}

impl Database<'_> {
    fn query(&self, host: &str, query: &str) -> anyhow::Result<String> {
        self.cluster.exec(&self.app, &format!("timeout 5 psql -h {host} -Atc \"{query}\""))?.ok()
    }

    fn wait_until(&self, host: &str, condition: &str) {
        wait_for(condition, 2 * patiently(), || {
            ensure!(self.query(host, &format!("select {condition}"))? == "t", "it is false");
            Ok(())
        })
        .unwrap();
    }

    /// Waits until the primary has this many replicas, and pgbench has written something new.
    fn working_primary(&self, replicas: usize) -> &RunningTask {
        let streaming = "from pg_stat_replication where state = 'streaming'";
        self.wait_until("db", &format!("count(*) = {replicas} {streaming}"));
        let now = wait_for("the time", patiently(), || self.query("db", "select now()")).unwrap();
        self.wait_until("db", &format!("count(*) > 10 from pgbench_history where mtime > '{now}'"));
        self.wait_until("db-read", "pg_is_in_recovery()");
        wait_for("the primary", patiently(), || {
            let found = self.query("db", "select inet_server_addr()")?;
            self.members.iter().find(|member| address(member) == found).context("no member")
        })
        .unwrap()
    }

    /// Follows the page's section, with a chosen candidate.
    fn switch_over(&self, section: &'static str, to: &RunningTask) {
        let candidate = self.cluster.exec(to, "hostname").unwrap().ok().unwrap();
        follow(self.cluster.nodes(), section, |command| {
            command.replace("--force", &format!("--force --candidate {candidate}"))
        });
    }

    /// Checks that new connections have reached only these primaries, one after the other. Patroni
    /// passes the check shortly before a promotion is complete, but a demoted server must get none.
    fn assert_reached(&self, primaries: [&RunningTask; 3]) {
        let output = wait_for("the last primary's answer", patiently(), || {
            let output = self.cluster.exec(&self.app, "uniq /servers")?.ok()?;
            ensure!(output.ends_with(&format!("f|{}", address(primaries[2]))), "{output}");
            Ok(output)
        })
        .unwrap();
        let mut answers = output.lines().peekable();
        for primary in primaries.map(address) {
            answers.next_if_eq(&format!("t|{primary}").as_str());
            assert_eq!(answers.next(), Some(format!("f|{primary}").as_str()), "{output}");
        }
        assert_eq!(answers.next(), None, "{output}");
    }
}

impl Drop for Database<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = "shoal stack ps pg; shoal service logs -n 30 pg_db 2>&1";
            eprintln!(
                "{}",
                self.cluster.node(0).shell(script).map(|all| all.stdout).unwrap_or_default()
            );
        }
    }
}

fn address(task: &RunningTask) -> String {
    task.addresses[0].1.to_string()
}

#[test]
fn clients_of_one_name_write_again_after_a_switchover_and_a_dead_host() {
    let Some(postgres) = provided("SHOAL_POSTGRES", "PostgreSQL") else { return };
    let Some(patroni) = provided("SHOAL_PATRONI", "Patroni") else { return };
    let (deployment, rest) = split(PAGE, "Switch over");
    let (switchover, rest) = split(rest, "Lose the primary's host");
    let (failover, clean_up) = split(rest, "Clean up");
    let mut hosts = own_swarm(3);
    let cluster = &hosts;
    cluster.expect_drops(LbDrop::Denied);
    deploy(cluster, deployment, &postgres, &patroni);
    let app = cluster.wait_for_tasks("pg_app", 1, patiently()).unwrap().remove(0);
    let members = cluster.wait_for_tasks("pg_db", 3, patiently()).unwrap();
    let database = Database { cluster, app, members };
    database.wait_until("db", "true");
    cluster.exec(&database.app, "pgbench -h db -iq").unwrap().ok().unwrap();
    let load = ["exec", "-d", &database.app.container, "sh", "-c", LOAD];
    cluster.node(0).docker(&load).unwrap().ok().unwrap();

    let first = database.working_primary(2);
    let second = database.members.iter().find(|task| *task != first && task.node != 0).unwrap();
    database.switch_over(switchover, second);
    assert_eq!(database.working_primary(2), second);
    assert_eq!(cluster.running_tasks("pg_db").unwrap(), database.members);

    cluster.cut(second.node).unwrap();
    cluster.node(second.node).power_off().unwrap();
    follow(cluster.nodes(), failover, str::to_owned);
    let third = database.working_primary(1);
    database.assert_reached([first, second, third]);
    for survivor in database.members.iter().filter(|task| *task != second) {
        cluster.exec(survivor, "true").unwrap().ok().expect("its container still runs");
    }

    let dead = second.node;
    drop(database);
    hosts.reboot(&[dead]).unwrap();
    let replicas =
        "shoal service exec pg_db patronictl list | grep -cE 'Replica +. (running|streaming)'";
    sh_until(hosts.node(0), replicas, "2");
    follow(hosts.nodes(), clean_up, str::to_owned);
}
