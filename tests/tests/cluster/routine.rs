//! Routine work: the commands of its page in the manual, schedules, disks, and what tasks use.

use crate::{
    fixture::{own_swarm, sh, sh_fails, sh_until},
    managers::whole,
};
use anyhow::ensure;
use shoal_images::testimage::busybox_archive;
use shoal_tests::{busybox, metric_sum, patiently, wait_for};
use std::{fs, thread::sleep, time::Duration};

const PAGE: &str = include_str!("../../../docs/operate/maintenance.md");
const BACKUPS: &str = include_str!("../../../docs/data/backup-restore.md");

#[test]
fn the_commands_of_the_manual_work_in_their_order() {
    let cluster = own_swarm(2);
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    let stack = PAGE.split("```").find_map(|block| block.strip_prefix("yaml")).unwrap();
    // Each command that changes the service would watch it for 5 s.
    let stack = stack.replace("  db:\n", "  db:\n    deploy: {update_config: {monitor: 500ms}}\n");
    fs::write(one.data_root().join("shop.yml"), stack).unwrap();
    sh(two, "shoal volume create shop_rows; echo kept >volumes/shop_rows/_data/row");
    sh_until(one, "shoal volume ls --cluster", "node2");
    sh(
        one,
        "shoal tag shoal-web:1 shop:1; echo first >password; shoal stack deploy -c shop.yml shop",
    );
    let manual_backup = BACKUPS.split("\n## ").find(|text| text.starts_with("Manual volume"));
    // The backup follows the move, so the later commands run on the restored volume.
    let (before, after) = PAGE.split_once("\n## Rotate a secret\n").unwrap();
    let lines = [before, manual_backup.unwrap(), after].into_iter().flat_map(str::lines);
    let commands = lines.filter_map(|line| line.strip_prefix("node1# "));
    let printed = Vec::from_iter(commands.map(|command| sh(one, command))).join("\n");
    for words in [
        "shop_rows is on node1",
        "shop_rows is restored",
        "Next run: ",
        "| tidy",
        "Deleted shop_rows on node2",
    ] {
        assert!(printed.contains(words), "{words}: {printed}");
    }
    let inside = sh(one, "shoal service exec shop_db cat /data/row /run/secrets/password");
    assert_eq!(inside, format!("kept\n{}", sh(one, "grep -v first password")));
}

#[test]
fn a_scheduled_job_runs_once_for_each_time_through_a_change_of_leader() {
    let cluster = own_swarm(3);
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    sh(one, "shoal node promote node2 node3; shoal swarm update --task-history-limit 100");
    whole(&cluster);
    let job = "shoal service create --mode replicated-job --constraint node.hostname==node3";
    sh_fails(
        one,
        &format!("{job} --name never -l 'shoal.schedule=0 0 31 4 *' shoal-web:1"),
        "never never comes",
    );
    sh(one, &format!("{job} --name tick -l 'shoal.schedule=*/4 * * * * *' shoal-web:1 echo tick"));
    let runs = |count| sh_until(two, "shoal service logs --raw tick", &"tick\n".repeat(count));
    runs(2);
    one.kill_daemon().unwrap();
    runs(4);
    let made = sh(
        two,
        "shoal inspect -f '{{.CreatedAt}}' $(shoal service ps -q tick) | cut -c-19 | date -f - +%s | sort",
    );
    let times = Vec::from_iter(made.lines().map(|second| second.parse::<u64>().unwrap() / 4));
    assert!(times.is_sorted_by(|earlier, later| earlier < later), "{made}");
    sh(two, "shoal service update -d --args false tick");
    sh_until(two, "shoal status", "the last run failed: task: non-zero exit (1)");
}

#[test]
fn a_full_disk_loses_only_images_that_nothing_uses_and_another_node_has() {
    let cluster = own_swarm(2);
    let [one, two] = [0, 1].map(|index| cluster.node(index));
    let image = |name: &str| {
        busybox_archive(busybox().unwrap(), &format!("{name}:1"), &["echo", name], &[]).unwrap()
    };
    for name in ["previous", "present", "run", "spare"] {
        cluster.load_image(&image(name)).unwrap();
    }
    fs::write(two.data_root().join("only.tar"), image("only")).unwrap();
    sh(
        one,
        "shoal service create -d --name app --replicas 0 previous:1; shoal service update -d --image present:1 app",
    );
    let logs = sh(
        two,
        "shoal load -i only.tar; shoal run --name once run:1; shoal inspect -f '{{.HostConfig.LogConfig}}' once; shoal system df",
    );
    assert!(!logs.contains("max-size") && logs.contains("\nLogs "), "{logs}");
    sh(
        two,
        "grep -E 'max_size.: ?20000000' containers/$(shoal inspect -f '{{.Id}}' once)/container.json",
    );
    for node in [one, two] {
        node.restart_daemon_with(&["--image-gc-threshold=0", "--image-gc-min-age=1s"]).unwrap();
    }
    let images = "echo $(shoal images --format '{{.Repository}}' | sort).";
    sh_until(two, images, "run.");
    sleep(Duration::from_secs(4));
    assert_eq!(
        [one, two].map(|node| sh(node, images)),
        ["present previous run shoal-web spare.", "only present previous run."]
    );
}

#[test]
fn the_metrics_have_what_tasks_use_and_suffer() {
    let cluster = own_swarm(1);
    let node = cluster.node(0);
    sh(node, "shoal service create -d --name busy --limit-cpu 0.05 shoal-web:1 sh -c 'while :; do :; done'
        shoal service create -d --name greedy --restart-delay 1s --limit-memory 16m shoal-web:1 tail /dev/zero");
    wait_for("the metrics", patiently(), || {
        let text = node.metrics()?;
        for (name, service) in [
            ("cpu_seconds_total", "busy"),
            ("cpu_throttled_seconds_total", "busy"),
            ("memory_bytes", "busy"),
            ("oom_kills_total", "greedy"),
            ("restarts", "greedy"),
        ] {
            ensure!(
                metric_sum(&text, &format!("shoal_task_{name}"), &[("service", service)])? > 0.0,
                "{name} is 0"
            );
        }
        Ok(())
    })
    .unwrap();
}
