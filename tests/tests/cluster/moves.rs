//! Volumes that move between nodes, and their backups. Each test has its own cluster.

use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    managers::whole,
    status::advised,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use shoal_common::effort::short_or_long;
use shoal_tests::{Cluster, Postgres, patiently, provided};
use std::{
    env,
    thread::sleep,
    time::{Duration, Instant},
};

const COPIES: &str =
    "shoal volume ls --cluster --format '{{.Name}} {{.Node}} {{.State}} {{.Services}};'";
/// Prints a digest of all that tar keeps of the present directory.
const DIGEST: &str =
    "tar -c --sort=name --xattrs --pax-option=delete=atime,delete=ctime . | md5sum";

fn home_of(cluster: &Cluster, service: &str) -> usize {
    cluster.wait_for_tasks(service, 1, patiently()).unwrap()[0].node
}

/// `SHOAL_MOVES=20` gives twenty moves.
#[test]
fn postgresql_moves_under_pgbench_while_daemons_are_killed_and_loses_no_transaction() {
    let Some(root) = provided("SHOAL_POSTGRES", "a real database") else { return };
    let (cluster, mut random) = (own_swarm(3), StdRng::seed_from_u64(45));
    let (manager, postgres) = (cluster.node(0), Postgres::new(&cluster, &root).unwrap());
    sh(manager, "shoal node promote node2 node3");
    whole(&cluster);
    postgres.create("").and_then(|()| postgres.fill(short_or_long(1, 2))).unwrap();
    let moves = postgres.under_writes(|| {
        let mut usual = Duration::ZERO;
        for round in
            0..env::var("SHOAL_MOVES").map_or(Ok(short_or_long(2, 4)), |count| count.parse())?
        {
            let to = (home_of(&cluster, "db") + random.random_range(1..3)) % 3;
            let (began, host) = (Instant::now(), cluster.node(to).name());
            if round % 2 == 0 {
                sh(manager, &format!("shoal volume move rows {host}"));
                usual = began.elapsed();
            } else {
                sh(manager, &format!("shoal volume move -d rows {host}"));
                sleep(usual.mul_f64(random.random()));
                let victim = cluster.node(random.random_range(0..3));
                victim.kill_daemon().and_then(|()| victim.start_daemon())?;
                whole(&cluster);
            }
            sh_until(manager, COPIES, &format!("rows {host} current db;"));
            assert_eq!(
                (sh(manager, COPIES).matches("current").count(), home_of(&cluster, "db")),
                (1, to)
            );
            postgres.number("select 1")?;
            sleep(Duration::from_secs(1));
        }
        Ok(())
    });
    let ((), acknowledged) = moves.unwrap();
    assert!(acknowledged > 50, "{acknowledged}");
    eprintln!("all {acknowledged} acknowledged transactions are there");
}

#[test]
fn a_move_keeps_all_that_files_have_and_one_that_cannot_be_made_changes_nothing() {
    let cluster = own_swarm(3);
    let [one, two, three] = [0, 1, 2].map(|index| cluster.node(index));
    let before = sh(one, &format!(
        "shoal volume create data >/dev/null; cd volumes/data/_data; head -c 12M /dev/urandom >a; ln a b
         ln -s a c; mknod d c 1 3; truncate -s 50M e; chown -h 7:8 . a c; chmod 4750 a; {DIGEST}"
    ));
    sh_until(one, COPIES, "data node1");
    sh(
        one,
        "shoal service create -d --name app --restart-condition none --mount src=data,dst=/data \
             --mount src=more,dst=/more shoal-web:1",
    );
    sh_until(one, COPIES, "more node1 current app;");
    let task = || cluster.wait_for_tasks("app", 1, patiently()).unwrap().remove(0).id;
    let first = task();

    sh_fails(one, "shoal volume move none node2", "cannot move volume none");
    sh(three, "mount -t tmpfs -o size=8m small volumes");
    sh_fails(one, "shoal volume move data node3", "the disk has room for 8 MB");
    advised(one, "move-failed", "volume data").follow("shoal volume move --cancel *", &[]);
    sh(
        one,
        "shoal node update --availability pause node3; shoal run -d --name other -v data:/d shoal-web:1",
    );
    sh_fails(one, "shoal volume move data node3", "it is paused");
    sh_fails(one, "shoal volume move data node2", "container other writes data");
    sh(one, "shoal rm -f other; shoal volume move -d --bandwidth 100k data node2");
    sh_until(two, "ls volumes/.incoming/data/_data", "a");
    sh(one, "shoal volume move --cancel data");
    sh_until(two, "ls volumes/.incoming | wc -l", "0");
    assert_eq!(task(), first);

    sh(two, "shoal volume create data; echo precious >volumes/data/_data/own");
    let began = Instant::now();
    sh(one, "shoal volume move -d --bandwidth 3m data node2");
    sh_until(two, "ls volumes/.incoming/data/_data", "a");
    two.kill_daemon().and_then(|()| two.start_daemon()).unwrap();
    sh(one, "shoal volume move --bandwidth 3m data node2");
    assert!(began.elapsed() > Duration::from_millis(3_500));
    assert_eq!(
        (home_of(&cluster, "app"), sh(two, &format!("cd volumes/data/_data; {DIGEST}"))),
        (1, before)
    );
    assert_eq!(
        sh(two, "cat volumes/data.replaced-*/_data/own; stat -c %b volumes/data/_data/e"),
        "precious\n0"
    );

    sh(
        one,
        "shoal node update --label-add shoal.drain.move-volumes=true --availability drain node2",
    );
    sh_until(one, COPIES, "more node1 current app;\nmore node2 old ;");
    assert_eq!(home_of(&cluster, "app"), 0);
    assert!(
        sh(one, "shoal volume prune --old -f")
            .starts_with("Deleted data on node2\nDeleted more on node2\n")
    );
    assert_eq!(sh(one, "shoal volume ls -q"), "data\nmore");
}

#[test]
fn a_backup_is_of_one_moment_and_a_bad_archive_changes_nothing() {
    let cluster = own_swarm(2);
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    // The long file between the two logs lets many lines pass in a copy that is not of one moment.
    sh(
        one,
        "shoal service create -d --init --name app --constraint node.hostname==node2 --mount src=data,dst=/d \
             shoal-web:1 sh -c 'cd /d; head -c 30000000 /dev/urandom >m; while :; do echo >>a; echo >>z; usleep 500; done'",
    );
    sh_until(two, "ls volumes/data/_data", "z");
    sh_until(one, COPIES, "data node2 current");
    for flags in ["", "--in-place"] {
        let script = format!(
            "shoal volume backup {flags} data >b.tar; echo $(( $(tar xOf b.tar ./a | wc -c) - $(tar xOf b.tar ./z | wc -c) ))"
        );
        assert!(["0", "1"].contains(&&*sh(one, &script)));
    }
    let state = "shoal ps --format '{{.State}}'";
    sh(two, "(shoal volume backup --in-place data | sleep 60) >/dev/null 2>&1 &");
    sh_until(two, state, "paused");
    two.kill_daemon().and_then(|()| two.start_daemon()).unwrap();
    assert_eq!(sh(two, state), "running");

    sh_until(one, "shoal volume restore -i b.tar data 2>&1", "scale its service to 0");
    sh(one, "shoal service scale -d app=0");
    sh_until(two, "shoal ps -aq | wc -l", "0");
    let digest = || sh(two, &format!("ls -A volumes; cd volumes/data/_data; {DIGEST}"));
    let before = digest();
    sh_fails(one, "head -c 9000000 b.tar | shoal volume restore data", "\"./m\": truncated");
    sh_fails(
        one,
        "tar cP --transform s,^,../, engine-id | shoal volume restore data",
        "leaves the directory",
    );
    assert_eq!(digest(), before);
    assert!(sh(one, "gzip -1 <b.tar | shoal volume restore data").contains("data.replaced-"));
    assert_eq!(sh(two, "wc -c <volumes/data/_data/a"), sh(one, "tar xOf b.tar ./a | wc -c"));
}

#[test]
fn a_state_from_before_a_move_starts_no_task_on_the_former_copy_and_prunes_nothing() {
    let cluster = own_swarm(2);
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    sh(one, "shoal volume create data");
    sh_until(one, COPIES, "data node1");
    sh(
        one,
        "shoal service create -d --name app --restart-delay 0s --mount src=data,dst=/d shoal-web:1",
    );
    sh_until(one, COPIES, "data node1 current app;");
    sh(one, "shoal volume create cache");
    sh_until(one, COPIES, "cache node1");
    sh(
        one,
        "shoal service create -d --name other --restart-delay 0s --mount src=cache,dst=/d shoal-web:1",
    );
    sh_until(one, COPIES, "cache node1 current other;");
    sh(one, "shoal swarm backup state; shoal volume move cache node2");
    sh_until(one, "shoal volume prune --old -f", "Deleted cache on node1");
    sh(one, "shoal volume move data node2");
    assert_eq!(home_of(&cluster, "app"), 1);
    sh(two, "echo later >volumes/data/_data/row");
    // One copy is outdated, and the other is gone.
    for volume in ["data", "cache"] {
        let backup = format!("shoal run --rm -v {volume}:/d:ro shoal-web:1 ls /d");
        sh_fails(one, &backup, &format!("volume {volume} is on node2"));
        sh(two, &backup);
    }

    two.stop_daemon().and_then(|()| one.stop_daemon()).unwrap();
    sh(one, "shoal swarm restore state --data-root .");
    one.start_daemon().unwrap();
    sh_until(
        one,
        "shoal service ps --no-trunc app",
        "another node has a newer copy of volume data",
    );
    assert_eq!(sh(one, "shoal ps -q"), "");
    two.start_daemon().unwrap();
    sh_until(one, "shoal status", "node2 has a newer copy");
    sh_until(two, "shoal ps -aq | wc -l", "0");
    sh(one, "shoal volume prune --old -f");
    sh(two, "shoal volume prune -af");

    advised(one, "volume-disputed", "volume cache").follow("shoal volume start-empty *", &[]);
    advised(one, "volume-disputed", "volume data").follow("shoal volume use * *", &[]);
    assert_eq!((home_of(&cluster, "app"), &*sh(two, "cat volumes/data/_data/row")), (1, "later"));
    sh_until(one, "shoal volume prune --old -f", "Deleted data on node1");
}

#[test]
fn a_copy_is_chosen_by_its_times_and_a_move_ends_as_soon_as_the_task_serves() {
    let cluster = own_swarm(2);
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    for (node, days) in [(one, 3), (two, 5)] {
        sh(
            node,
            &format!("shoal volume create data; touch -d '{days} days ago' volumes/data/_data/row"),
        );
    }
    let times = "shoal volume ls --cluster --format '{{.Node}} {{.WrittenSince}}'";
    sh_until(one, times, "node1 3 days ago\nnode2 5 days ago");
    assert_eq!(sh(one, "shoal volume ls --cluster").matches(" ago").count(), 4);
    // The first probes fail, and the regular one would come after an hour.
    sh(
        one,
        "shoal service create -d --init --name app --mount src=data,dst=/d --health-cmd 'test -e /up' \
             --health-interval 1h --health-retries 1 --restart-delay 100ms shoal-web:1 \
             sh -c 'sleep 1; ! rm /d/crash && cp /d/row /up && exec sleep 999'",
    );
    sh_until(one, "shoal status", "`shoal volume use data NODE`");
    sh(one, "shoal volume use data node1");
    sh_until(one, "shoal ps", "app.1");
    assert!(!sh(one, "shoal status || true").contains("volume use"));

    // The first task on the new copy fails, and its replacement serves.
    sh_until(one, "shoal ps", "(healthy)");
    let moved = sh(one, "touch volumes/data/_data/crash; shoal volume move data node2 2>&1");
    assert!(moved.contains("a task has failed on node2"), "{moved}");
    assert!(sh(two, "shoal ps").contains("(healthy)"));
    sh(two, "rm volumes/data/_data/row");
    sh_fails(one, "shoal volume move data node1", "its task does not run on node1");
}
