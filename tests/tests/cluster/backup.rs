//! Backup, restore and the recovery of a lost quorum, by the commands of the manual as they
//! stand there. Each test has its own cluster.

use super::{
    lock::taken,
    managers::{services, write},
};
use anyhow::{Context as _, bail, ensure};
use shoal_tests::{Cluster, Outcome, RunningTask, WEB_IMAGE, patiently, wait_for, web_image};
use std::os::unix::fs::PermissionsExt as _;

const PAGE: &str = concat!(
    include_str!("../../../docs/data/backup-restore.md"),
    include_str!("../../../docs/operate/recovery.md")
);
/// The page's directory for backups. The tests replace it.
const HOME: &str = "/root/";
const PORT: u16 = 8142;

/// Hosts and commands of one section, in the page's order.
fn commands(section: &str) -> Vec<(&'static str, &'static str)> {
    let title = format!("\n## {section}\n");
    let (_, text) = PAGE.split_once(&title).unwrap_or_else(|| panic!("no section {section}"));
    let text = text.split("\n## ").next().unwrap_or_default();
    let blocks = text.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.flat_map(str::lines).map(|line| line.split_once("# ").unwrap()).collect()
}

/// Runs the commands of one section.
fn follow(cluster: &Cluster, section: &str) -> anyhow::Result<()> {
    commands(section).into_iter().try_for_each(|command| run(cluster, command))
}

fn run(cluster: &Cluster, (host, command): (&str, &str)) -> anyhow::Result<()> {
    let node = cluster.nodes().iter().find(|node| node.name() == host);
    let node = node.with_context(|| format!("the page has a host {host}"))?;
    let command = command.replace(HOME, &format!("{}/", cluster.directory().display()));
    let words: Vec<&str> = command.split_whitespace().collect();
    match &words[..] {
        ["systemctl", "stop", "shoal"] => node.stop_daemon(),
        ["systemctl", "start", "shoal"] => node.start_daemon(),
        ["shoal", "swarm", "restore", file] => {
            let mut restore = node.shoal_command()?;
            restore.args(["swarm", "restore", file, "--data-root"]).arg(node.data_root());
            Outcome::of(&mut restore)?.ok().map(drop)
        }
        ["shoal", rest @ ..] => node.shoal(rest)?.ok().map(drop),
        _ => bail!("the page has a command that this test does not know: {command}"),
    }
}

fn containers(tasks: &[RunningTask]) -> Vec<&str> {
    let mut all: Vec<&str> = tasks.iter().map(|task| task.container.as_str()).collect();
    all.sort_unstable();
    all
}

#[test]
fn a_manager_is_restored_from_a_backup_that_was_made_while_it_ran() {
    let cluster = Cluster::builder().nodes(3).clients(1).swarm().start().unwrap();
    cluster.load_image(&web_image().unwrap()).unwrap();
    let first = cluster.node(0);
    let create = |name: &str, more: &[&str]| {
        let fixed = ["service", "create", "-d", "--name", name, "--replicas", "3"];
        first.docker(&[&fixed[..], more, &[WEB_IMAGE]].concat()).unwrap().ok().unwrap()
    };
    create("kept", &["-p", &format!("{PORT}:80")]);
    let before = cluster.wait_for_tasks("kept", 3, patiently()).unwrap();
    follow(&cluster, "Back up the cluster state").unwrap();
    let file = cluster.directory().join("shoal.backup");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    create("later", &[]);
    cluster.wait_for_tasks("later", 3, patiently()).unwrap();

    let is_as_in_the_backup = || {
        wait_for("the state of the backup", patiently(), || {
            let there = services(first)?;
            ensure!(there.len() == 1 && there.contains("kept"), "{there:?}");
            for node in cluster.nodes() {
                let running = node.docker(&["ps", "--format", "{{.Names}}"])?.ok()?;
                ensure!(!running.contains("later"), "{} runs {running}", node.name());
                let url = format!("http://{}:{PORT}/", node.addr());
                let page = cluster.client(0).http_get(&url)?;
                ensure!(page.status == 200, "{} answers {}", node.name(), page.status);
            }
            Ok(())
        })
        .unwrap();
        cluster.wait_until_ready(3).unwrap();
        cluster.wait_for_tasks("kept", 3, patiently()).unwrap()
    };
    follow(&cluster, "Restore the cluster state").unwrap();
    let after = is_as_in_the_backup();
    assert_eq!(containers(&after), containers(&before), "they ran on");

    // A new host with the lost one's address has nothing but the backup.
    first.stop_daemon().unwrap();
    let state = first.data_root().join("swarm").display().to_string();
    first.run(&["rm", "-rf", &state]).unwrap().ok().unwrap();
    first.start_daemon().unwrap();
    follow(&cluster, "Restore the cluster state").unwrap();
    is_as_in_the_backup();
    create("next", &[]);
    cluster.wait_for_tasks("next", 3, patiently()).unwrap();
}

#[test]
fn a_cluster_that_has_lost_most_managers_goes_on_by_the_steps_of_the_page() {
    let cluster = Cluster::builder().nodes(3).start().unwrap();
    let first = cluster.node(0);
    let docker = |args: &[&str]| first.docker(args).unwrap().ok().unwrap();
    docker(&["swarm", "init", "--advertise-addr", &first.addr().to_string()]);
    let token = docker(&["swarm", "join-token", "-q", "manager"]);
    for node in &cluster.nodes()[1..] {
        let via = format!("{}:2377", first.addr());
        node.docker(&["swarm", "join", "--token", &token, &via]).unwrap().ok().unwrap();
    }
    let managers = |count: usize| {
        wait_for("the managers", patiently(), || {
            let listing = first.docker(&["node", "ls", "--format", "{{.ManagerStatus}}"])?.ok()?;
            let found = listing.lines().filter(|line| ["Leader", "Reachable"].contains(line));
            ensure!(found.count() == count, "{listing}");
            Ok(())
        })
        .unwrap();
    };
    managers(3);
    assert_eq!(write(first, "before").unwrap().0, 201);

    follow(&cluster, "Back up the cluster state").unwrap();
    for node in &cluster.nodes()[1..] {
        node.kill_daemon().unwrap();
    }
    wait_for("the loss to be noticed", patiently(), || {
        let (status, answer) = write(first, "lost")?;
        ensure!(status == 503 && answer.contains("does not have a leader"), "{status} {answer}");
        Ok(())
    })
    .unwrap();

    let steps = commands("Lost quorum");
    let [force, promote] = steps[..] else { panic!("the page has other steps: {steps:?}") };
    run(&cluster, force).unwrap();
    assert!(services(first).unwrap().contains("before"));
    assert_eq!(write(first, "after").unwrap().0, 201);
    for node in &cluster.nodes()[1..] {
        node.start_daemon().unwrap();
    }
    cluster.wait_until_ready(3).unwrap();
    managers(1);
    run(&cluster, promote).unwrap();
    managers(3);
    // It is reachable for the others a moment before it serves clients.
    wait_for("the promoted manager", patiently() / 10, || {
        let (status, answer) = write(cluster.node(2), "another")?;
        ensure!(status == 201, "{status} {answer}");
        Ok(())
    })
    .unwrap();

    // The backup has other managers. `restore` needs the option that they are lost.
    let refused = follow(&cluster, "Restore the cluster state").unwrap_err();
    assert!(format!("{refused:#}").contains("--force-new-cluster"), "{refused:#}");
}

#[test]
fn a_forced_new_cluster_gets_the_lock_and_the_settings_that_were_asked_for() {
    let cluster = Cluster::builder().swarm().start().unwrap();
    let node = cluster.node(0);
    let docker = |args: &[&str]| node.docker(args).unwrap().ok();
    let force = |more: &[&str]| docker(&[&["swarm", "init", "--force-new-cluster"], more].concat());
    let refused = force(&["--data-path-port", "4000"]).unwrap_err();
    assert!(format!("{refused:#}").contains("leave out --data-path-port"), "{refused:#}");

    let said = force(&["--autolock", "--task-history-limit", "2", "--availability", "pause"]);
    let (said, key) = (said.unwrap(), docker(&["swarm", "unlock-key", "-q"]).unwrap());
    assert!(key.starts_with("SWMKEY-1-") && said.contains(&key), "{said}");
    wait_for("the lock", patiently(), || (taken(node) > 0).then_some(()).context("it is open"))
        .unwrap();
    force(&[]).unwrap();
    let limit = "{{.Swarm.Cluster.Spec.Orchestration.TaskHistoryRetentionLimit}}";
    assert_eq!(docker(&["info", "-f", limit]).unwrap(), "2");
    assert_eq!(docker(&["node", "ls", "--format", "{{.Availability}}"]).unwrap(), "Pause");
    node.stop_daemon().unwrap();
    node.start_daemon().unwrap();
    assert_eq!(docker(&["info", "-f", "{{.Swarm.LocalNodeState}}"]).unwrap(), "locked");
}
