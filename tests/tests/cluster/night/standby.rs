use super::{backups::from_nothing, is_told, three_managers};
use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    managers::whole,
    status::advised,
};
use anyhow::ensure;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use shoal_common::effort::short_or_long;
use shoal_model::Timestamp;
use shoal_test_support::timing;
use shoal_tests::{Cluster, Inbox, Outcome, Postgres, RunningTask, patiently, provided, wait_for};
use std::{
    env,
    path::Path,
    process::Command,
    sync::mpsc::{RecvTimeoutError, channel},
    thread::{self, sleep},
    time::{Duration, Instant, SystemTime},
};

fn now() -> Timestamp {
    SystemTime::now().into()
}

/// From within the task's network, so that no cut keeps the client from the old writer. It stays out of
/// the task's cgroup, which is frozen for good if the host dies during a round.
fn query(psql: &Path, task: &RunningTask, sql: &str) -> anyhow::Result<String> {
    let mut command = Command::new("nsenter");
    command.args(["--target", &task.pid.to_string(), "--net", "timeout"]);
    Outcome::of(command.arg("10").arg(psql).args([
        "-h",
        "127.0.0.1",
        "-U",
        "postgres",
        "-Atqc",
        sql,
    ]))?
    .ok()
}

/// Lets the database's host fail under a client that commits numbered rows. Returns that host.
fn take_over(cluster: &Cluster, root: &Path, round: usize, delay: Duration) -> usize {
    let old = cluster.wait_for_tasks("db", 1, patiently()).unwrap().remove(0);
    let (psql, witness) =
        (Postgres::new(cluster, root).unwrap().program("psql"), (old.node + 1) % 3);
    let (postgres, manager) =
        (Postgres::new(cluster, root).unwrap().through(witness), cluster.node(witness));
    let (acknowledged, pair, failed, first) = thread::scope(|scope| {
        let ((going, ended), old) = (channel::<()>(), &old);
        let client = scope.spawn(move || {
            let mut times = Vec::new();
            while ended.recv_timeout(Duration::from_millis(250)) == Err(RecvTimeoutError::Timeout) {
                let insert = format!(
                    "insert into t values ({round}, {}) on conflict do nothing",
                    times.len() + 1
                );
                times.extend(query(&psql, old, &insert).map(|_| now()));
            }
            times
        });
        postgres.number(&format!("select max(n) from t where round = {round}")).unwrap();
        let pair = manager.next_round().unwrap();
        assert!(pair.leased, "{pair:?}");
        sleep(delay);
        let (failed, began) = (now(), Instant::now());
        match round % 3 {
            // Nothing but the shim is left to end the database.
            0 => cluster.cut(old.node).and_then(|()| cluster.node(old.node).kill_daemon()),
            2 => cluster.cut(old.node),
            _ => cluster.kill_host(old.node),
        }
        .unwrap();
        let started = "select (extract(epoch from pg_postmaster_start_time()) * 1e9)::bigint";
        let first = Timestamp(postgres.number(started).unwrap());
        eprintln!("takeover {round}: the database answers after {:.1?}", began.elapsed());
        sleep(Duration::from_secs(1));
        drop(going);
        (client.join().unwrap(), pair, failed, first)
    });
    let copied = manager
        .standbys()
        .unwrap()
        .into_iter()
        .find(|one| one.id == pair.id)
        .unwrap()
        .copied
        .unwrap();
    let [count, highest] = ["count(*)", "max(n)"].map(|what| {
        postgres.number(&format!("select {what} from t where round = {round}")).unwrap() as usize
    });
    let (owed, last) =
        (acknowledged.partition_point(|time| *time <= copied), *acknowledged.last().unwrap());
    eprintln!(
        "takeover {round}: {count} of {} rows, {owed} owed; {:.1?} between the writers",
        acknowledged.len(),
        first.since(last)
    );
    // The last commit may have lost its acknowledgement.
    assert!(count == highest && (owed..=acknowledged.len() + 1).contains(&count));
    assert!(last < first, "the old writer has committed after the new one's start");
    assert!(
        round % 3 == 1 || last.since(failed).as_secs() > 10,
        "the client has not seen the cut-off writer"
    );
    old.node
}

/// `SHOAL_TAKEOVERS=20` gives twenty takeovers.
#[test]
fn postgresql_outlives_its_host_and_then_the_whole_cluster() {
    let Some(root) = provided("SHOAL_POSTGRES", "a real database") else { return };
    let (mut cluster, mut random) = (three_managers(), StdRng::seed_from_u64(62));
    let inbox = Inbox::start(&cluster).unwrap();
    sh(
        cluster.node(0),
        &format!("shoal alert add phone --delay 4s --webhook {}", inbox.url("hook")),
    );
    let number =
        |cluster: &Cluster, sql: &str| Postgres::new(cluster, &root).unwrap().number(sql).unwrap();
    Postgres::new(&cluster, &root)
        .unwrap()
        .create("-l shoal.standby=3s -l shoal.standby.takeover=1m")
        .unwrap();
    number(
        &cluster,
        "create table if not exists t (round int, n int, primary key (round, n)); select 1",
    );
    for round in
        0..env::var("SHOAL_TAKEOVERS").map_or(short_or_long(1, 3), |count| count.parse().unwrap())
    {
        let lost =
            take_over(&cluster, &root, round, Duration::from_secs(4).mul_f64(random.random()));
        match round % 3 {
            0 => cluster.heal(lost).and_then(|()| cluster.node(lost).start_daemon()),
            2 => cluster.heal(lost),
            _ => cluster.reboot(&[lost]),
        }
        .unwrap();
        whole(&cluster);
        is_told(&inbox, "volume-taken-over", &"firing resolved ".repeat(round + 1));
        let left = sh(
            cluster.node(lost),
            "shoal ps -q; cat volumes/rows/generation.json; ls volumes/rows/_data",
        );
        assert!(left.starts_with('{') && left.ends_with("\"superseded\":true}db"), "{left}");
    }
    let rows = number(&cluster, "select count(*) from t");
    from_nothing(&mut cluster);
    assert_eq!(number(&cluster, "select count(*) from t"), rows);
    cluster.node(0).next_round().unwrap();
}

#[test]
fn a_standby_that_cannot_follow_keeps_its_copy_and_an_operator_takes_over() {
    let mut cluster = own_swarm(3);
    let [one, two, three] = [0, 1, 2].map(|index| cluster.node(index));
    sh(three, "mount -t tmpfs -o size=16m small volumes");
    sh(two, "shoal volume create data; echo first >volumes/data/_data/row");
    sh_until(one, "shoal volume ls --cluster", "node2");
    sh_fails(one, "shoal service create -d -l shoal.standby=1s shoal-web:1", "belongs to one task");
    sh(one, "shoal node update --availability pause node1
         shoal service create -d --name app -l shoal.standby=1s -l shoal.failover=fast --restart-delay 0s \
             --mount src=data,dst=/data --mount src=more,dst=/more shoal-web:1");
    let task = cluster.wait_for_tasks("app", 1, patiently()).unwrap().remove(0).id;
    assert_eq!(one.next_round().unwrap().volumes, ["data", "more"]);
    sh_until(one, "shoal volume where", "s old)");
    assert!(one.metrics().unwrap().contains(
        r#"shoal_manager_standby_age_seconds{service_name="app",standby="node3",volume="more"}"#
    ));
    sh_fails(one, "shoal volume takeover -f data", "shoal volume move data node3");

    sh(two, "head -c 20M /dev/urandom >large; mv large volumes/data/_data/row");
    let full = advised(one, "standby-stale", "volume data, more").saying("cannot write its copy");
    assert_eq!(sh(three, "cat volumes/.standby/*/0/_data/row"), "first");
    sh(one, "shoal node update --availability active node1");
    full.follow("shoal node update --availability pause *", &[]);
    sh_until(three, "ls -A volumes | wc -l", "0");

    // A slow link only delays a round, and one that would freeze the task for too long fails.
    sh(
        two,
        "tc qdisc add dev eth0 root tbf rate 8mbit burst 64k latency 50ms; head -c 3M /dev/urandom >>volumes/data/_data/row",
    );
    let pause = Duration::from_secs_f64(one.next_round().unwrap().pause);
    timing::at_most(pause, Duration::from_secs(2), "the task's pause on a slow link");
    sh(one, "shoal service update -d --label-add shoal.standby.pause=1ms app");
    sh_until(two, "touch volumes/data/_data/row; shoal exec $(shoal ps -q) echo awake", "awake");
    wait_for("a long pause", patiently(), || {
        sh(two, "touch volumes/data/_data/row");
        ensure!(one.standbys()?[0].error.contains("for more than 1ms"));
        Ok(())
    })
    .unwrap();
    sh(one, "shoal service update -d --label-rm shoal.standby.pause app");
    sh(two, "echo second >volumes/more/_data/row");
    one.next_round().unwrap();
    assert_eq!(cluster.wait_for_tasks("app", 1, patiently()).unwrap()[0].id, task);
    cluster.kill_host(1).unwrap();
    let due = advised(one, "takeover-due", "volume data, more");
    let asked = one.shell("shoal volume takeover data <<<n").unwrap();
    assert!(
        asked.stdout.contains("will be lost") && asked.stdout.contains("switch that host off"),
        "{asked:?}"
    );
    sh_fails(one, "shoal volume takeover data </dev/null", "nothing was changed");
    assert_eq!(one.standbys().unwrap()[0].state, "writer-away");
    due.follow("shoal volume takeover *", &[]);
    sh_until(one, "shoal service exec app cat /more/row", "second");

    cluster.reboot(&[1]).unwrap();
    assert_eq!(cluster.node(0).next_round().unwrap().standby, "node2");
    wait_for("a complete list of copies", patiently(), || {
        let list = cluster.node(0).api("GET", "/shoal/copies", "")?.body;
        ensure!(list.contains(r#""Awaited":[]"#), "{list}");
        Ok(())
    })
    .unwrap();
    sh(cluster.node(0), "shoal service update -d --label-rm shoal.standby app");
    wait_for("the copy's removal", patiently(), || {
        ensure!(sh(cluster.node(1), "shoal ps -q; ls -A volumes") == "data\nmore");
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_task_of_an_earlier_version_has_no_lease_until_it_is_restarted() {
    let cluster = own_swarm(3);
    let manager = cluster.node(0);
    sh(
        manager,
        "shoal service create -d --name app -l shoal.standby=1s -l shoal.standby.takeover=1m \
         --constraint node.role==worker --mount src=data,dst=/data shoal-web:1",
    );
    let writer = cluster.node(cluster.wait_for_tasks("app", 1, patiently()).unwrap()[0].node);
    // The shim of such a version was given no leases.
    let bundles = writer.exec_root().join("containers");
    sh(writer, &format!(r#"sed -i 's/"leases"/"unknown"/' {}/*/shim.json"#, bundles.display()));
    let advice = advised(manager, "standby-missing", "volume data").saying("an earlier version");
    assert!(!manager.next_round().unwrap().leased);
    advice.follow("shoal service update --force *", &[]);
    assert!(manager.next_round().unwrap().leased);
}
