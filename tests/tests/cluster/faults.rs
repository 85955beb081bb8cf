//! Host faults under a load of writes and traffic: clocks that jump and disks that fill up. The
//! tests use the cluster of [`super::managers`], and each leaves it healthy.

use super::managers::{
    MANAGERS, Traffic, WORKER, Writes, cluster, leader, services, statuses, whole, write,
};
use crate::stale::exceed_allocated_log;
use anyhow::{Context as _, ensure};
use shoal_tests::{Clock, Cluster, Node, WEB_IMAGE, patiently, wait_for};
use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

const HOUR: i64 = 3_600;

/// Longer than the timeout after which a node is down.
const LONG: Duration = Duration::from_secs(4);

/// Checks for a while that no node goes down.
fn stays_whole(cluster: &Cluster, seen_by: usize) -> anyhow::Result<()> {
    let until = Instant::now() + LONG;
    while Instant::now() < until {
        let seen = statuses(cluster.node(seen_by))?;
        ensure!(seen.iter().all(|(_, status, _)| status != "Down"), "{seen:?}");
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// Returns all tasks of the traffic's services, with their errors.
fn tasks(cluster: &Cluster) -> BTreeSet<String> {
    let format = "{{.ID}} {{.Name}} on {{.Node}}: {{.DesiredState}} {{.Error}}";
    let ps = ["service", "ps", "--no-trunc", "--format", format, "mgr-web", "mgr-probe"];
    let tasks = cluster.node(0).docker(&ps).unwrap().ok().unwrap();
    tasks.lines().map(str::to_owned).collect()
}

/// Checks the time that the daemon itself reports.
fn is_off(node: &Node, offset: i64) -> anyhow::Result<()> {
    let says = node.docker(&["info", "--format", "{{.SystemTime}}"])?.ok()?;
    let seconds = |time: &str| -> anyhow::Result<i64> {
        Ok(node.run(&["date", "-ud", time, "+%s"])?.ok()?.trim().parse()?)
    };
    let off = seconds(&says)? - seconds("now")?;
    ensure!((off - offset).abs() < 60, "it says {says}, which is {off} s off and not {offset}");
    Ok(())
}

/// Creates a service while the clocks differ, waits for its task, and removes it.
fn a_service_starts(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let docker = |args: &[&str]| cluster.node(0).docker(args)?.ok();
    docker(&["service", "create", "-d", "--name", name, "--replicas", "2", WEB_IMAGE])?;
    cluster.wait_for_tasks(name, 2, patiently())?;
    docker(&["service", "update", "--detach", "--force", "--update-monitor", "1ms", name])?;
    wait_for("the rollout to end", patiently(), || {
        let status = docker(&["service", "inspect", "--format", "{{json .UpdateStatus}}", name])?;
        ensure!(status.contains("update completed"), "{status}");
        Ok(())
    })?;
    docker(&["service", "rm", name]).map(drop)
}

#[test]
fn clocks_that_jump_cost_neither_nodes_nor_tasks_nor_writes() {
    let cluster = cluster();
    let clocks: Vec<Clock> = cluster
        .nodes()
        .iter()
        .map(|n| Clock::new(cluster.directory(), n.name()).unwrap())
        .collect();
    for (node, clock) in cluster.nodes().iter().zip(&clocks) {
        node.stop_daemon().unwrap();
        clock.start_daemon(node).unwrap();
    }
    whole(&cluster);
    let first = leader(&cluster, 0).unwrap();
    // The leader's daemon is killed at the end. Its tasks could be moved then.
    let elsewhere = format!("node.hostname!={}", cluster.node(first).name());
    let traffic = Traffic::start(&cluster, &elsewhere);
    let before = tasks(&cluster);
    let other = (first + 1) % MANAGERS;
    let writes = Writes::sparse("mgr-clock");
    let jumped = writes.during(&cluster, &[0, 1, 2], || {
        // The leader's clock goes forward and then behind all others. The worker's does the
        // opposite.
        for offset in [HOUR, -HOUR] {
            for (host, offset) in [(first, offset), (WORKER, -offset)] {
                clocks[host].set(offset)?;
                is_off(cluster.node(host), offset)?;
            }
            let at = Instant::now();
            writes.next_after(at)?;
            stays_whole(&cluster, other)?;
        }
        a_service_starts(&cluster, "mgr-clock-behind")?;
        // The next leader's clock is an hour ahead of the last one's.
        cluster.node(first).kill_daemon()?;
        writes.next_after(Instant::now())?;
        clocks[first].start_daemon(cluster.node(first))?;
        a_service_starts(&cluster, "mgr-clock-ahead")
    });
    let now = jumped.map(|()| tasks(&cluster));
    for (node, clock) in cluster.nodes().iter().zip(&clocks) {
        clock.set(0).unwrap();
        node.restart_daemon().unwrap();
    }
    assert_eq!(now.unwrap(), before, "a task was replaced because a clock was set");
    whole(&cluster);
    writes.check(&cluster);
    traffic.stop();
}

/// Moves the directory of a manager's store to a small disk and back.
struct SmallDisk<'a> {
    node: &'a Node,
    directory: String,
    mounted: bool,
}

impl<'a> SmallDisk<'a> {
    /// The daemon must not be running.
    fn under(node: &'a Node) -> Self {
        let directory = node.data_root().join("swarm").display().to_string();
        let disk = Self { node, directory, mounted: true };
        let mount = "mount -t tmpfs -o size=24m,mode=700 disk $1";
        disk.run(&format!("cp -a $1 $1.kept && {mount} && cp -a $1.kept/. $1"));
        disk
    }

    fn fill(&self) {
        // Writes until the disk is full.
        self.run("! dd if=/dev/zero of=$1/filler bs=4k 2>/dev/null; sync $1/filler");
    }

    fn make_room(&self) {
        self.run("rm $1/filler");
    }

    /// The daemon must not be running.
    fn remove(mut self) {
        self.run("rm -r $1.kept && cp -a $1 $1.kept && umount $1 && cp -a $1.kept/. $1");
        self.run("rm -r $1.kept");
        self.mounted = false;
    }

    fn run(&self, script: &str) {
        let command = ["sh", "-ec", script, "sh", &self.directory];
        self.node.run(&command).unwrap().ok().unwrap();
    }
}

impl Drop for SmallDisk<'_> {
    /// Restores the cluster for the next test, with the small disk's contents, if this test fails.
    fn drop(&mut self) {
        if self.mounted {
            let script = "rm -f $1/filler; cp -a $1 $1.now && umount $1 && rm -r $1.kept $1/* && \
                          cp -a $1.now/. $1 && rm -r $1.now";
            let _ = self.node.stop_daemon();
            let _ = self.node.run(&["sh", "-ec", script, "sh", &self.directory]);
            let _ = self.node.start_daemon();
        }
    }
}

/// Makes this manager the leader. Only it has the newest log entry when a majority that includes it
/// votes.
fn lead(cluster: &Cluster, index: usize) {
    let leads = leader(cluster, index).unwrap();
    if leads == index {
        return;
    }
    let (leads, third) = (cluster.node(leads), cluster.node(MANAGERS - index - leads));
    third.stop_daemon().unwrap();
    wait_for("a write the third does not have", patiently(), || {
        let (status, body) = write(leads, "mgr-full-newest")?;
        ensure!(status == 201 || status == 409, "{body}");
        Ok(())
    })
    .unwrap();
    leads.stop_daemon().unwrap();
    third.start_daemon().unwrap();
    wait_for("the lead to be taken", patiently(), || {
        ensure!(leader(cluster, index)? == index, "another leads");
        Ok(())
    })
    .unwrap();
    leads.start_daemon().unwrap();
    whole(cluster);
}

#[test]
fn a_leader_whose_disk_is_full_costs_a_moment_and_returns_when_there_is_room() {
    let cluster = cluster();
    cluster.expect_error("No space left on device");
    let full = leader(&cluster, 0).unwrap();
    let node = cluster.node(full);
    let others: Vec<usize> = (0..MANAGERS).filter(|index| *index != full).collect();
    node.stop_daemon().unwrap();
    let disk = SmallDisk::under(node);
    node.start_daemon().unwrap();
    whole(&cluster);
    lead(&cluster, full);
    assert_eq!(leader(&cluster, full).unwrap(), full);
    let traffic = Traffic::start(&cluster, "node.id!=none");
    let before = tasks(&cluster);
    let writes = Writes::new("mgr-full");
    let seen = writes.during(&cluster, &others, || {
        wait_for("some writes", patiently(), || {
            ensure!(writes.count() > 10);
            Ok(())
        })?;
        disk.fill();
        let gap = writes.next_after(Instant::now())?;
        exceed_allocated_log(cluster.node(others[0]))?;
        let info = ["info", "--format", "{{.Swarm.LocalNodeState}}: {{.Swarm.Error}}"];
        let output = wait_for("the manager to show the error", patiently(), || {
            let output = node.docker(&info)?.ok()?;
            ensure!(output.starts_with("error: "), "{output}");
            Ok(output)
        })?;
        let leads = leader(&cluster, others[0])?;
        ensure!(leads != full, "it leads on with a full disk");
        // Writes through this manager still work, as it forwards them to the leader.
        let through = write(node, "mgr-full-through")?;
        Ok((gap, output, through))
    });
    disk.make_room();
    node.stop_daemon().unwrap();
    disk.remove();
    node.start_daemon().unwrap();
    let (gap, output, (status, body)) = seen.context("with a full disk").unwrap();
    eprintln!("the next write after the leader's disk was full was accepted after {gap:?}");
    assert!(output.contains("No space left on device"), "{output}");
    whole(&cluster);
    assert_eq!(services(node).unwrap().contains("mgr-full-through"), status == 201, "{body}");
    writes.check(&cluster);
    assert_eq!(tasks(&cluster), before, "a task was replaced because a disk was full");
    traffic.stop();
}
