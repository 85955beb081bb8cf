//! Standby copies and backups together, on one and two nodes.
use super::repository_flags;
use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    status::advised,
};
use shoal_tests::{Cluster, Node, Postgres, patiently, provided};
use std::{fs, path::Path};

const TWO_VOLUMES: &str = "--mount src=wal,dst=/wal -e WAL=/wal -l shoal.backup=@yearly";

/// Leaves a host with an empty disk and no daemon.
fn destroy_disk(cluster: &mut Cluster, index: usize) {
    cluster.boot(&[index]).unwrap();
    fs::remove_dir_all(cluster.node(index).data_root()).unwrap();
    cluster.node(index).start_daemon().and_then(|()| cluster.node(index).stop_daemon()).unwrap();
}

/// Runs `swarm restore` with this repository, and returns what it has printed.
fn restore(node: &Node, command: &str, repository: &str) -> String {
    let command = command.replace("--repository LOCATION --password-file FILE", repository);
    let printed = sh(node, &format!("{command} --data-root $PWD"));
    assert!(printed.contains("`shoal backup recover`"), "{printed}");
    node.start_daemon().unwrap();
    printed
}

/// Adds a row, and returns the number of rows.
fn add_row(cluster: &Cluster, root: &Path, entrance: usize, row: i64) -> i64 {
    let sql = format!(
        "create table if not exists t (n int primary key); \
         insert into t values ({row}) on conflict do nothing; select count(*) from t"
    );
    Postgres::new(cluster, root).unwrap().through(entrance).number(&sql).unwrap()
}

#[test]
fn postgresql_on_two_volumes_gets_all_rows_back_when_the_only_manager_loses_its_disk() {
    let Some(root) = provided("SHOAL_POSTGRES", "a real database") else { return };
    let mut cluster = own_swarm(2);
    let nightly = repository_flags(&cluster, "nightly");
    sh_until(cluster.node(0), "shoal volume create rows; shoal volume ls --cluster", "node1");
    Postgres::new(&cluster, &root)
        .unwrap()
        .create(&format!("{TWO_VOLUMES} -l shoal.standby=2s"))
        .unwrap();
    assert_eq!(add_row(&cluster, &root, 0, 1), 1);
    sh(cluster.node(0), &format!("shoal backup enable {nightly}; shoal backup run"));
    assert_eq!(add_row(&cluster, &root, 0, 2), 2);
    cluster.node(0).next_round().unwrap();

    destroy_disk(&mut cluster, 0);
    let advice = advised(cluster.node(1), "managers-unreachable", "node node2")
        .saying("a standby copy of wal");
    let [from_backup, leave, join, give_up, init, recover] = [
        "shoal swarm restore --force-new-cluster --repository LOCATION --password-file FILE",
        "shoal swarm leave",
        "shoal join TOKEN",
        "shoal swarm leave --force",
        "shoal init",
        "shoal volume recover VOLUME",
    ]
    .map(|form| advice.command(form, &[("VOLUME", "rows")]));
    restore(cluster.node(0), &from_backup, &nightly);
    eprintln!("{}", sh(cluster.node(0), "shoal backup recover <<<y"));
    let fail_again = |cluster: &mut Cluster, row: i64| {
        sh(cluster.node(0), "shoal volume move rows node1");
        assert_eq!(add_row(cluster, &root, 0, row), row);
        sh_until(cluster.node(0), "shoal volume where", "node2 (");
        cluster.node(0).next_round().unwrap();
        destroy_disk(cluster, 0);
    };

    // The worker joins as a new node, as it must if the manager's address has changed.
    fail_again(&mut cluster, 3);
    sh(cluster.node(1), &leave);
    let printed = restore(cluster.node(0), &from_backup, &nightly);
    let token =
        printed.lines().find_map(|line| line.split_once("as workers:  shoal join ")).unwrap().1;
    sh(cluster.node(1), &join.replace("TOKEN", token));
    eprintln!("{}", sh(cluster.node(0), "shoal backup recover <<<y"));

    // Without the backups.
    fail_again(&mut cluster, 4);
    eprintln!("{}", sh(cluster.node(1), &format!("{give_up}; {init}; {recover} <<<y")));
    Postgres::new(&cluster, &root).unwrap().through(1).create(TWO_VOLUMES).unwrap();
    assert_eq!(add_row(&cluster, &root, 1, 5), 5);

    // That cluster has one node.
    let single = repository_flags(&cluster, "single");
    sh(cluster.node(1), &format!("shoal backup enable {single}; shoal backup run"));
    destroy_disk(&mut cluster, 1);
    restore(cluster.node(1), &from_backup, &single);
    sh(cluster.node(1), "shoal backup recover <<<y");
    assert_eq!(add_row(&cluster, &root, 1, 6), 6);
}

#[test]
fn deployments_keep_the_protection_and_a_restore_keeps_the_standbys_newer_copy() {
    const STACK: &str = r#"
        services:
          db:
            image: shoal-web:1
            stop_signal: SIGKILL
            volumes: ["rows:/data"]
            deploy: { restart_policy: { delay: 0s } }
        volumes: { rows: {} }"#;
    let cluster = own_swarm(2);
    let one = cluster.node(0);
    fs::write(one.data_root().join("shop.yml"), STACK).unwrap();
    sh_until(one, "shoal volume create shop_rows; shoal volume ls --cluster", "node1");
    sh(one, "echo saved >volumes/shop_rows/_data/row; shoal stack deploy -d -c shop.yml shop
         shoal service update -d --label-add shoal.backup=@yearly --label-add shoal.standby=1s shop_db");
    let pair = one.next_round().unwrap().id;
    let says = |script: &str, words: &str| {
        let said = sh(one, &format!("exec 2>&1; {script}"));
        assert!(said.contains(words), "{script}: {said}");
    };
    let stop = |script: &str| {
        sh(one, script);
        sh_until(one, "shoal ps -aq | wc -l", "0");
    };
    says("shoal stack deploy --dry-run -c shop.yml shop", "keeps its backups");
    says("docker stack deploy -c shop.yml shop", "keeps its standby copy");
    stop("shoal stack rm shop");
    says("shoal volume prune -af", "shop_rows is kept");
    says("shoal stack deploy -d -c shop.yml shop", "keeps its backups");
    cluster.wait_for_tasks("shop_db", 1, patiently()).unwrap();
    sh(
        one,
        &format!("shoal backup enable {}; shoal backup run", repository_flags(&cluster, "all")),
    );
    sh(one, "echo later >volumes/shop_rows/_data/row");
    assert_eq!(one.next_round().unwrap().id, pair);

    stop("shoal service scale -d shop_db=0");
    sh_until(one, "rm -rf volumes/shop_rows; shoal volume recover -l shop_rows", "is gone");
    sh(one, "shoal service scale -d shop_db=1");
    let due = advised(one, "takeover-due", "volume shop_rows");
    let recover = due.command("shoal volume recover *", &[]);
    says(&format!("! {recover} <<<n"), "Recovering shop_rows from the standby copy on node2");
    let waits = advised(one, "volume-unavailable", "service shop_db");
    assert_eq!(waits.command("shoal volume recover *", &[]), recover);
    says("shoal backup restore shop_rows", "newest copy of shop_rows is the standby");
    sh_until(one, "shoal service exec shop_db cat /data/row", "saved");
    let kept = advised(one, "copy-kept", "volume shop_rows").look();
    sh_fails(one, &format!("{recover} -f"), "name it with --from");
    sh(one, &format!("{recover} -f --from $({recover} -l --format '{{{{.ID}}}}' | grep standby-)"));
    sh_until(one, "shoal service exec shop_db cat /data/row", "later");
    kept.gone();

    says("docker service update -d --label-rm shoal.standby shop_db", "no longer has a standby");
    sh(
        one,
        "shoal service create -d --name other --mount src=shop_rows,dst=/d shoal-web:1; shoal service rm shop_db",
    );
    advised(one, "protection-lost", "volume shop_rows").follow("shoal volume unprotect *", &[]);
}
