//! Three managers and a worker. Acknowledged writes are kept, a new leader is elected quickly, and
//! traffic is not affected. The tests share a separate cluster, and each leaves it healthy.

use crate::{
    fixture::Shared,
    logs::pause_many_readers,
    status::{healthy, named},
};
use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use serde_json::{Value, json};
use shoal_common::effort::short_or_long;
use shoal_test_support::timing;
use shoal_tests::{Cluster, Node, RequestLoop, WEB_IMAGE, patiently, wait_for, watch, web_image};
use std::{
    collections::BTreeSet,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

pub(super) const MANAGERS: usize = 3;
/// Index of the worker.
pub(super) const WORKER: usize = 3;

/// Maximum time from the loss of a leader to the next accepted write. It usually takes about a
/// second.
const MAX_GAP: Duration = Duration::from_secs(2);
/// On a busy machine the gap may be longer by the slowest earlier write, multiplied by this factor.
const BUSY: u32 = 10;
/// Maximum time that a busy machine adds.
const MAX_BUSY: Duration = Duration::from_secs(1);

/// Locks the cluster for one test.
pub(super) fn cluster() -> Shared {
    static SHARED: OnceLock<Mutex<Cluster>> = OnceLock::new();
    let shared = SHARED.get_or_init(|| {
        let cluster = Cluster::builder().nodes(MANAGERS + 1).start().unwrap();
        let first = cluster.node(0);
        let addr = first.addr().to_string();
        first.docker(&["swarm", "init", "--advertise-addr", &addr]).unwrap().ok().unwrap();
        for (index, node) in cluster.nodes().iter().enumerate().skip(1) {
            let role = if index < MANAGERS { "manager" } else { "worker" };
            let token = first.docker(&["swarm", "join-token", "-q", role]).unwrap().ok().unwrap();
            // Each node joins through the last manager that joined.
            let via = format!("{}:2377", cluster.node(index.min(MANAGERS) - 1).addr());
            let joined = node.docker(&["swarm", "join", "--token", &token, &via]).unwrap().ok();
            assert_eq!(joined.unwrap(), format!("This node joined a swarm as a {role}."));
        }
        cluster.load_image(&web_image().unwrap()).unwrap();
        whole(&cluster);
        Mutex::new(cluster)
    });
    let cluster = Shared::lock(shared);
    whole(&cluster);
    cluster
}

/// Waits until every node is ready and all managers agree on the managers' roles.
pub(super) fn whole(cluster: &Cluster) {
    wait_for("a whole cluster", patiently(), || {
        for manager in &cluster.nodes()[..MANAGERS] {
            let seen = statuses(manager)?;
            ensure!(seen.len() == cluster.nodes().len(), "{seen:?}");
            ensure!(seen.iter().all(|(_, status, _)| status == "Ready"), "{seen:?}");
            let with = |word: &str| seen.iter().filter(|(_, _, role)| role == word).count();
            ensure!(with("Leader") == 1 && with("Reachable") == MANAGERS - 1, "{seen:?}");
        }
        Ok(())
    })
    .unwrap();
}

/// Returns host name, status and manager status of each node, according to one manager, in the
/// words of `docker node ls`. Uses the API directly, as tests wait for these again and again.
pub(super) fn statuses(manager: &Node) -> anyhow::Result<Vec<(String, String, String)>> {
    let answer = manager.api("GET", "/nodes", "")?;
    ensure!(answer.status == 200, "{}: {}", answer.status, answer.body);
    let nodes: Vec<Value> = serde_json::from_str(&answer.body)?;
    let word = |node: &Value, pointer: &str| {
        let word = node.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        let (first, rest) = word.split_at(word.len().min(1));
        first.to_uppercase() + rest
    };
    let of_node = |node: &Value| {
        let name = node["Description"]["Hostname"].as_str().unwrap_or_default().to_owned();
        let role = match node.pointer("/ManagerStatus/Leader") {
            Some(Value::Bool(true)) => "Leader".to_owned(),
            _ => word(node, "/ManagerStatus/Reachability"),
        };
        (name, word(node, "/Status/State"), role)
    };
    Ok(nodes.iter().map(of_node).collect())
}

/// Returns the leader's index, according to one manager.
pub(super) fn leader(cluster: &Cluster, seen_by: usize) -> anyhow::Result<usize> {
    let seen = statuses(cluster.node(seen_by))?;
    let name = seen.iter().find(|(_, _, role)| role == "Leader").context("no leader")?.0.clone();
    cluster.nodes().iter().position(|n| n.name() == name).context("a leader of another cluster")
}

/// Creates a service without tasks. Returns the API's response.
pub(super) fn write(node: &Node, name: &str) -> anyhow::Result<(u16, String)> {
    let spec = json!({
        "Name": name,
        "TaskTemplate": { "ContainerSpec": { "Image": WEB_IMAGE } },
        "Mode": { "Replicated": { "Replicas": 0 } },
    });
    let answer = node.api("POST", "/services/create", &spec.to_string())?;
    Ok((answer.status, answer.body))
}

pub(super) fn services(node: &Node) -> anyhow::Result<BTreeSet<String>> {
    let listing = node.docker(&["service", "ls", "--format", "{{.Name}}"])?.ok()?;
    Ok(listing.lines().map(str::to_owned).collect())
}

/// Pause between two writes. It keeps the load low, and also the number of services to remove at
/// the end.
const PAUSE: Duration = Duration::from_millis(20);
/// Number of services that are removed at a time.
const AT_ONCE: usize = 8;

/// Writes one after another through any manager that answers, and records the acknowledged ones
/// with their times.
pub(super) struct Writes {
    prefix: &'static str,
    pause: Duration,
    acknowledged: Mutex<Vec<(String, Instant)>>,
    /// Responses to writes that were not acknowledged.
    failed: Mutex<Vec<String>>,
    stop: AtomicBool,
}

impl Writes {
    pub(super) fn new(prefix: &'static str) -> Self {
        let stop = AtomicBool::new(false);
        Self {
            prefix,
            pause: PAUSE,
            acknowledged: Mutex::default(),
            failed: Mutex::default(),
            stop,
        }
    }

    /// Fewer writes, for a test that takes long and puts no limit on the time between two.
    pub(super) fn sparse(prefix: &'static str) -> Self {
        Self { pause: short_or_long(PAUSE * 10, PAUSE), ..Self::new(prefix) }
    }

    /// Writes until stopped.
    fn run(&self, cluster: &Cluster, through: &[usize]) {
        for count in 0.. {
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            let name = format!("{}-{count}", self.prefix);
            let node = cluster.node(through[count % through.len()]);
            match write(node, &name) {
                Ok((201, _)) => self.acknowledged.lock().push((name, Instant::now())),
                other => self.failed.lock().push(format!("{name}: {other:?}")),
            }
            thread::sleep(self.pause);
        }
    }

    /// Writes while `act` runs. Returns the result of `act`.
    pub(super) fn during<R>(
        &self,
        cluster: &Cluster,
        through: &[usize],
        act: impl FnOnce() -> anyhow::Result<R>,
    ) -> anyhow::Result<R> {
        thread::scope(|scope| {
            scope.spawn(|| self.run(cluster, through));
            let result = act();
            self.stop.store(true, Ordering::Relaxed);
            result
        })
    }

    /// Returns the responses to writes that were not acknowledged.
    pub(super) fn failed(&self) -> Vec<String> {
        self.failed.lock().clone()
    }

    pub(super) fn count(&self) -> usize {
        self.acknowledged.lock().len()
    }

    /// Returns the maximum time until the next accepted write after the loss of a leader. It
    /// depends on how busy the machine was so far.
    fn max_gap(&self) -> Duration {
        let all = self.acknowledged.lock();
        let slowest = all.windows(2).map(|two| two[1].1 - two[0].1).max();
        MAX_GAP + (slowest.unwrap_or_default() * BUSY).min(MAX_BUSY)
    }

    /// Returns the time from `instant` until the acknowledgement of the next write that started
    /// after it.
    pub(super) fn next_after(&self, instant: Instant) -> anyhow::Result<Duration> {
        wait_for("a write to be accepted", patiently(), || {
            let all = self.acknowledged.lock();
            // The first write after `instant` may have started before it.
            let later = all.iter().filter(|(_, at)| *at > instant).nth(1);
            later.map(|(_, at)| *at - instant).context("none yet")
        })
    }

    /// Checks that every manager shows all acknowledged writes. Then removes them.
    pub(super) fn check(&self, cluster: &Cluster) {
        let names: Vec<String> =
            self.acknowledged.lock().iter().map(|(name, _)| name.clone()).collect();
        assert!(!names.is_empty(), "nothing was written");
        for manager in &cluster.nodes()[..MANAGERS] {
            let there = services(manager).unwrap();
            let lost: Vec<&String> = names.iter().filter(|name| !there.contains(*name)).collect();
            assert!(lost.is_empty(), "{} of {}: {lost:?}", lost.len(), names.len());
        }
        let node = cluster.node(0);
        let there = services(node).unwrap();
        let left = Mutex::new(there.iter().filter(|name| name.starts_with(self.prefix)));
        thread::scope(|scope| {
            for _ in 0..AT_ONCE {
                scope.spawn(|| {
                    loop {
                        let next = left.lock().next();
                        let Some(name) = next else { return };
                        let removed = node.api("DELETE", &format!("/services/{name}"), "").unwrap();
                        assert_eq!(removed.status, 200, "{name}: {}", removed.body);
                    }
                });
            }
        });
    }
}

/// Requests through a VIP from a container on the worker, one after another. Includes the services
/// that are needed.
pub(super) struct Traffic<'a> {
    request_loop: RequestLoop<'a>,
    services: Services<'a>,
}

/// The services of [`Traffic`]. Dropping the value removes them.
struct Services<'a>(&'a Cluster);

impl<'a> Traffic<'a> {
    /// `constraint` selects the nodes for the answering tasks.
    pub(super) fn start(cluster: &'a Cluster, constraint: &str) -> Self {
        let docker = |args: &[&str]| cluster.node(0).docker(args).unwrap().ok().unwrap();
        let services = Services(cluster);
        docker(&["network", "create", "-d", "overlay", "mgr-net"]);
        let fixed = ["service", "create", "-d", "--network", "mgr-net"];
        let web = ["--name", "mgr-web", "--replicas", "3", "--constraint", constraint, WEB_IMAGE];
        docker(&[&fixed[..], &web].concat());
        let probe = ["--name", "mgr-probe", "--constraint", "node.hostname==node4", WEB_IMAGE];
        docker(&[&fixed[..], &probe].concat());
        cluster.wait_for_tasks("mgr-web", 3, patiently()).unwrap();
        let probe = cluster.wait_for_tasks("mgr-probe", 1, patiently()).unwrap().remove(0);
        wait_for("an answer", patiently(), || {
            cluster.exec(&probe, "timeout 4 wget -q -O - http://mgr-web/")?.ok()
        })
        .unwrap();
        let request_loop = RequestLoop::start(cluster, &probe, "http://mgr-web/").unwrap();
        Self { request_loop, services }
    }

    /// Stops the requests. No request and no name look-up may have failed.
    pub(super) fn stop(self) {
        let Self { request_loop, services: _services } = self;
        let result = request_loop.stop().unwrap();
        assert!(result.lost.is_empty() && result.answered > 10, "{result:?}");
        eprintln!("{} requests through the VIP", result.answered);
    }
}

impl Drop for Services<'_> {
    fn drop(&mut self) {
        let node = self.0.node(0);
        node.docker(&["service", "rm", "mgr-web", "mgr-probe"]).ok();
        wait_for("the network to be free", patiently(), || {
            node.docker(&["network", "rm", "mgr-net"])?.ok()
        })
        .ok();
    }
}

#[test]
fn every_manager_shows_the_cluster_and_the_worker_knows_them_all() {
    let cluster = cluster();
    let leader = leader(&cluster, 0).unwrap();
    let follower = cluster.node((leader + 1) % MANAGERS);
    let info = |node: &Node, format: &str| node.docker(&["info", "--format", format]).unwrap().ok();
    let seen = info(follower, "{{.Swarm.Nodes}} {{.Swarm.Managers}} {{.Swarm.ControlAvailable}}");
    assert_eq!(seen.unwrap(), "4 3 true");
    let known =
        info(cluster.node(WORKER), "{{len .Swarm.RemoteManagers}} {{.Swarm.ControlAvailable}}");
    assert_eq!(known.unwrap(), "3 false");
    // A write through one manager is immediately visible through any other. Logs are available
    // through all managers.
    let args = ["service", "create", "-d", "--name", "mgr-say", "--constraint"];
    let rest = ["node.hostname==node4", WEB_IMAGE, "sh", "-c", "echo hello; sleep 1000"];
    follower.docker(&[&args[..], &rest].concat()).unwrap().ok().unwrap();
    for manager in &cluster.nodes()[..MANAGERS] {
        assert!(services(manager).unwrap().contains("mgr-say"));
        wait_for("its line", patiently(), || {
            let logs = manager.docker(&["service", "logs", "--raw", "mgr-say"])?.ok()?;
            ensure!(logs == "hello", "{logs:?}");
            Ok(())
        })
        .unwrap();
    }
    follower.docker(&["service", "rm", "mgr-say"]).unwrap().ok().unwrap();
    let refused = follower.docker(&["swarm", "leave"]).unwrap().message().unwrap();
    assert!(
        refused.contains("You are attempting to leave the swarm on a node that is"),
        "{refused}"
    );
}

/// A follower gets the lines from the leader, to which it also forwards writes.
#[test]
fn readers_who_pause_at_a_follower_hold_up_no_write_through_it() {
    let cluster = cluster();
    let leader = leader(&cluster, 0).unwrap();
    pause_many_readers(&cluster, cluster.node((leader + 1) % MANAGERS));
}

#[test]
fn a_killed_leader_costs_a_moment_and_nothing_that_was_acknowledged() {
    let cluster = cluster();
    let traffic = Traffic::start(&cluster, "node.id!=none");
    let leader = leader(&cluster, 0).unwrap();
    let others: Vec<usize> = (0..MANAGERS).filter(|index| *index != leader).collect();
    let writes = Writes::new("mgr-kill");
    let down = AtomicUsize::new(0);
    let gap = writes.during(&cluster, &others, || {
        wait_for("some writes", patiently(), || {
            ensure!(writes.count() > 10);
            Ok(())
        })?;
        let max_gap = writes.max_gap();
        cluster.node(leader).kill_daemon()?;
        let gap = writes.next_after(Instant::now())?;
        // The agents of the other nodes reconnect before their nodes are considered down.
        let until = Instant::now() + Duration::from_secs(5);
        let lost = cluster.node(leader).name();
        while Instant::now() < until {
            let seen = statuses(cluster.node(others[0]))?;
            let lost = seen.iter().filter(|(name, status, _)| name != lost && status == "Down");
            down.fetch_max(lost.count(), Ordering::Relaxed);
            thread::sleep(PAUSE);
        }
        Ok((gap, max_gap))
    });
    cluster.node(leader).start_daemon().unwrap();
    let (gap, max_gap) = gap.unwrap();
    eprintln!("the next write after a killed leader was accepted after {gap:?} of {max_gap:?}");
    timing::at_most(gap, max_gap, "the gap between writes");
    assert_eq!(down.into_inner(), 0, "a node was declared down because the leader changed");
    whole(&cluster);
    writes.check(&cluster);
    traffic.stop();
}

#[test]
fn tasks_of_a_worker_that_dies_with_the_leader_run_elsewhere_soon() {
    /// The label has tasks replaced after 3 s. The rest is for an election.
    const MAX_GAP: Duration = Duration::from_secs(5);
    let cluster = cluster();
    let leader = leader(&cluster, 0).unwrap();
    let manager = cluster.node((0..MANAGERS).find(|index| *index != leader).unwrap());
    let dead = [leader, WORKER].map(|index| cluster.node(index).name());
    let replicas = (MANAGERS + 1).to_string();
    let fixed = ["service", "create", "-d", "--name", "mgr-both", "--restart-delay", "0s"];
    let started = Instant::now();
    manager
        .docker(
            &[&fixed[..], &["--label=shoal.failover=fast", "--replicas", &replicas, WEB_IMAGE]]
                .concat(),
        )
        .unwrap()
        .ok()
        .unwrap();
    // Returns the nodes of running tasks whose desired state is `running`.
    let running = || {
        let format = "{{.Node}} {{.CurrentState}}";
        let wanted = ["service", "ps", "--filter", "desired-state=running", "--format", format];
        let listing = manager.docker(&[&wanted[..], &["mgr-both"]].concat())?.ok()?;
        let runs = |line: &&str| line.contains(" Running ");
        let place = |line: &str| line.split(' ').next().unwrap_or_default().to_owned();
        Ok::<Vec<String>, anyhow::Error>(listing.lines().filter(runs).map(place).collect())
    };
    wait_for("a task on every node", patiently(), || {
        let places: BTreeSet<String> = running()?.into_iter().collect();
        ensure!(places.len() == MANAGERS + 1, "{places:?}");
        Ok(())
    })
    .unwrap();
    // On a busy machine the second time also takes longer.
    let max_gap = MAX_GAP + started.elapsed() * 2;
    cluster.node(WORKER).kill_daemon().unwrap();
    cluster.node(leader).kill_daemon().unwrap();
    let killed = Instant::now();
    let moved = watch("all tasks on the nodes that are left", patiently(), || {
        let places = running()?;
        let left = places.iter().filter(|place| !dead.contains(&place.as_str())).count();
        ensure!(left == MANAGERS + 1 && places.len() == left, "{places:?}");
        Ok(killed.elapsed())
    });
    for index in [leader, WORKER] {
        cluster.node(index).start_daemon().unwrap();
    }
    let moved = moved.unwrap();
    eprintln!(
        "the tasks of a dead leader's and a dead worker's node ran elsewhere after {moved:?} of {max_gap:?}"
    );
    timing::at_most(moved, max_gap, "moving the tasks");
    whole(&cluster);
    manager.docker(&["service", "rm", "mgr-both"]).unwrap().ok().unwrap();
}

#[test]
fn a_leader_that_is_cut_off_refuses_writes_and_follows_when_it_is_back() {
    let cluster = cluster();
    // The tasks run only on the worker, so that none is on the node that is disconnected.
    let traffic = Traffic::start(&cluster, "node.role==worker");
    let leader = leader(&cluster, 0).unwrap();
    let others: Vec<usize> = (0..MANAGERS).filter(|index| *index != leader).collect();
    let writes = Writes::new("mgr-cut");
    let (answers, answer) = mpsc::channel();
    let gap = writes.during(&cluster, &others, || {
        wait_for("some writes", patiently(), || {
            ensure!(writes.count() > 10);
            Ok(())
        })?;
        let max_gap = writes.max_gap();
        cluster.cut(leader)?;
        let gap = writes.next_after(Instant::now())?;
        let started = Instant::now();
        let answer = write(cluster.node(leader), "mgr-lost")?;
        answers.send((answer, started.elapsed()))?;
        Ok((gap, max_gap))
    });
    cluster.heal(leader).unwrap();
    let (gap, max_gap) = gap.unwrap();
    eprintln!(
        "the next write after a leader was cut off was accepted after {gap:?} of {max_gap:?}"
    );
    timing::at_most(gap, max_gap, "the gap between writes");
    let ((status, body), took) = answer.recv().unwrap();
    assert_eq!(status, 503, "{body}");
    assert!(body.contains("The swarm does not have a leader."), "{body}");
    timing::at_most(took, Duration::from_secs(20), "rejecting the write");
    whole(&cluster);
    writes.check(&cluster);
    assert!(!services(cluster.node(leader)).unwrap().contains("mgr-lost"));
    traffic.stop();
}

#[test]
fn without_a_quorum_writes_fail_traffic_goes_on_and_all_is_there_when_it_returns() {
    let cluster = cluster();
    let traffic = Traffic::start(&cluster, "node.id!=none");
    let leader = leader(&cluster, 0).unwrap();
    let away: Vec<usize> = (0..MANAGERS).filter(|index| *index != leader).collect();
    let alone = cluster.node(leader);
    let writes = Writes::new("mgr-quorum");
    let seen = writes.during(&cluster, &[leader], || {
        wait_for("some writes", patiently(), || {
            ensure!(writes.count() > 10);
            Ok(())
        })?;
        for index in &away {
            cluster.node(*index).kill_daemon()?;
        }
        let refused = wait_for("writes to be refused", patiently(), || {
            let (status, body) = write(alone, "mgr-alone")?;
            ensure!(status == 503, "{status}: {body}");
            Ok(body)
        })?;
        let listing = alone.docker(&["service", "ls"])?.message()?;
        let lost = named(alone, &[], "quorum-lost", "cluster");
        let worker = cluster.node(WORKER);
        let cut_off =
            named(worker, &[], "managers-unreachable", &format!("node {}", worker.name()));
        // Long enough to see whether tasks are still moved.
        thread::sleep(Duration::from_secs(2));
        let info = alone.docker(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?.ok()?;
        for index in &away {
            cluster.node(*index).start_daemon()?;
        }
        writes.next_after(Instant::now())?;
        Ok((refused, listing, info, lost?, cut_off?))
    });
    let (refused, listing, info, lost, cut_off) = seen.unwrap();
    assert!(refused.contains("The swarm does not have a leader."), "{refused}");
    assert!(listing.contains("The swarm does not have a leader."), "{listing}");
    assert_eq!(info, "active");
    let what = lost["What"].as_str().unwrap();
    assert!(what.starts_with("1 of the 3 managers respond"), "{lost}");
    assert!(away.iter().all(|index| what.contains(cluster.node(*index).name())), "{lost}");
    assert!(cut_off["SinceNano"].is_number(), "{cut_off}");
    assert!(cut_off["What"].as_str().unwrap().contains("this node holds"), "{cut_off}");
    whole(&cluster);
    writes.check(&cluster);
    alone.docker(&["service", "rm", "mgr-alone"]).ok();
    traffic.stop();
    healthy(&cluster);
}

#[test]
fn a_worker_is_promoted_manages_and_is_demoted_again() {
    let cluster = cluster();
    let docker = |args: &[&str]| cluster.node(0).docker(args).unwrap().ok().unwrap();
    let node = cluster.node(WORKER);
    let available = || node.docker(&["info", "--format", "{{.Swarm.ControlAvailable}}"])?.ok();
    assert_eq!(
        docker(&["node", "promote", "node4"]),
        "Node node4 promoted to a manager in the swarm."
    );
    wait_for("it to manage", patiently(), || {
        let seen = statuses(cluster.node(1))?;
        let own = seen.iter().find(|(name, _, _)| name == "node4").context("not listed")?;
        ensure!(own.2 == "Reachable" && available()? == "true", "{own:?}");
        Ok(())
    })
    .unwrap();
    let (status, body) = write(node, "mgr-promoted").unwrap();
    assert_eq!(status, 201, "{body}");
    assert!(services(cluster.node(0)).unwrap().contains("mgr-promoted"));
    // The node is still a manager after a restart.
    node.restart_daemon().unwrap();
    wait_for("it to manage again", patiently(), || node.docker(&["service", "ls"])?.ok()).unwrap();
    assert_eq!(docker(&["node", "demote", "node4"]), "Manager node4 demoted in the swarm.");
    wait_for("it to be a worker", patiently(), || {
        let seen = statuses(cluster.node(1))?;
        let own = seen.iter().find(|(name, _, _)| name == "node4").context("not listed")?;
        ensure!(own.2.is_empty() && available()? == "false", "{own:?}");
        ensure!(!node.data_root().join("swarm/raft").exists(), "its store is still there");
        Ok(())
    })
    .unwrap();
    let listing: Value = cluster.object("/info").unwrap();
    assert_eq!(listing.pointer("/Swarm/Managers"), Some(&Value::from(3)));
    docker(&["service", "rm", "mgr-promoted"]);
}
