//! Upgrades from the last release and back, with its program. `cargo xtask test --earlier` provides
//! it. Each test has its own cluster.

mod formats;
mod open_connections;
mod versions;

use crate::{
    fixture::Scene,
    managers::{MANAGERS, leader, services, whole},
    overlay::LongHeartbeats,
};
use anyhow::{Context as _, ensure};
use open_connections::OpenConnections;
use shoal_test_support::timing;
use shoal_tests::{
    Cluster, Load, Node, RequestLoop, WEB_IMAGE, earlier_program, patiently, wait_for, web_image,
};
use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

const PORT: u16 = 8151;
/// Maximum pause of the tunnel while another process takes it over, on a quiet machine.
const MAX_PAUSE: Duration = Duration::from_millis(10);
/// After this time a process takes over, although it lacks sessions with some peers.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
/// On a busy machine a pause may be longer by what a thread waited for a processor, multiplied by
/// this factor: several threads take part.
const BUSY: u32 = 8;

/// What an operator sees of the cluster and the nodes, without times.
const LISTS: [&[&str]; 8] = [
    &[
        "service",
        "ls",
        "--format",
        "{{.ID}} {{.Name}} {{.Mode}} {{.Replicas}} {{.Image}} {{.Ports}}",
    ],
    &["network", "ls", "--format", "{{.ID}} {{.Name}} {{.Driver}} {{.Scope}}"],
    &["secret", "ls", "--format", "{{.ID}} {{.Name}}"],
    &["config", "ls", "--format", "{{.ID}} {{.Name}}"],
    &["volume", "ls", "--format", "{{.Driver}} {{.Name}}"],
    &["image", "ls", "--no-trunc", "--format", "{{.ID}} {{.Repository}}:{{.Tag}}"],
    &["node", "ls", "--format", "{{.ID}} {{.Hostname}} {{.Status}} {{.Availability}}"],
    &["ps", "--no-trunc", "--format", "{{.ID}} {{.Names}} {{.Image}}"],
];

fn lists(cluster: &Cluster) -> Vec<String> {
    let of_node = |node: &Node| {
        LISTS.map(|list| {
            let listed = node.docker(list).unwrap().ok().unwrap();
            let mut lines: Vec<&str> = listed.lines().collect();
            lines.sort_unstable();
            format!("{} {}: {}", node.name(), list[0], lines.join(", "))
        })
    };
    cluster.nodes().iter().flat_map(of_node).collect()
}

/// Starts the earlier program or, for `None`, this version's.
fn start(node: &Node, program: Option<&Path>) -> anyhow::Result<()> {
    match program {
        Some(program) => node.start_daemon_of(program),
        None => node.start_daemon(),
    }
}

/// Starts three managers with these programs. Each joins through the one before.
fn swarm(programs: [Option<&Path>; MANAGERS]) -> Cluster {
    let cluster = Cluster::builder().nodes(MANAGERS).clients(1).without_daemons().start().unwrap();
    for (node, program) in cluster.nodes().iter().zip(programs) {
        start(node, program).unwrap();
    }
    let first = cluster.node(0);
    let docker = |args: &[&str]| first.docker(args).unwrap().ok().unwrap();
    docker(&["swarm", "init", "--advertise-addr", &first.addr().to_string()]);
    let token = docker(&["swarm", "join-token", "-q", "manager"]);
    for pair in cluster.nodes().windows(2) {
        let via = format!("{}:2377", pair[0].addr());
        pair[1].docker(&["swarm", "join", "--token", &token, &via]).unwrap().ok().unwrap();
    }
    cluster.load_image(&web_image().unwrap()).unwrap();
    whole(&cluster);
    cluster
}

/// Pauses of the tunnel so far, each time another process took it over.
fn pauses(node: &Node) -> anyhow::Result<Vec<Duration>> {
    times_of_takeovers(node, " pause=")
}

/// A field of the log's line about each takeover.
fn times_of_takeovers(node: &Node, field: &str) -> anyhow::Result<Vec<Duration>> {
    let log = fs::read_to_string(node.exec_root().join("net.log"))?;
    let time = |line: &str| duration(line.split_once(field)?.1.split(' ').next()?);
    let takeovers = log.lines().filter(|line| line.contains("took over from another process"));
    takeovers.map(|line| time(line).with_context(|| format!("no{field} in {line:?}"))).collect()
}

/// Reads a duration as Rust prints it for debugging: `1.25ms`.
fn duration(text: &str) -> Option<Duration> {
    let unit = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let seconds = match &text[unit..] {
        "s" => 1.0,
        "ms" => 1e-3,
        "µs" => 1e-6,
        "ns" => 1e-9,
        _ => return None,
    };
    Duration::try_from_secs_f64(text[..unit].parse::<f64>().ok()? * seconds).ok()
}

/// The longest time by which a thread wakes up late.
fn lateness() -> Duration {
    const NAP: Duration = Duration::from_millis(1);
    let nap = |_| {
        let began = Instant::now();
        thread::sleep(NAP);
        began.elapsed().saturating_sub(NAP)
    };
    (0..500).map(nap).max().unwrap_or_default()
}

/// Replaces a node's daemon, as its package does. Returns the tunnel's pause, when all of the other
/// version is in use.
fn replace(cluster: &Cluster, index: usize, program: Option<&Path>) -> Duration {
    let node = cluster.node(index);
    let (logged, takeovers) = (node.logs().len(), pauses(node).unwrap().len());
    node.stop_daemon().unwrap();
    start(node, program).unwrap();
    let pause = wait_for("the other version's tunnel and programs", patiently(), || {
        let log = node.logs();
        let new = log.get(logged..).unwrap_or_default();
        ensure!(new.contains("load balancer open"), "the BPF programs are being loaded");
        let is_layout = |name: &String| name.starts_with('v');
        let pins = fs::read_dir(node.bpf_root())?.flatten();
        let layouts = pins.map(|pin| pin.file_name().to_string_lossy().into_owned());
        let layouts: Vec<String> = layouts.filter(is_layout).collect();
        ensure!(layouts.len() == 1, "BPF programs of {layouts:?} are attached");
        pauses(node)?.get(takeovers).copied().context("the tunnel's process is the old one")
    })
    .unwrap();
    let settled = times_of_takeovers(node, " settled=").unwrap()[takeovers];
    timing::at_most(settled, SETTLE_TIMEOUT, &format!("the handshakes of {}", node.name()));
    whole(cluster);
    pause
}

/// Replaces all daemons, one after another.
fn replace_all(cluster: &Cluster, program: Option<&Path>, leader_first: bool) -> Vec<Duration> {
    let leader = leader(cluster, 0).unwrap();
    let others = (0..MANAGERS).filter(|index| *index != leader);
    let order: Vec<usize> = match leader_first {
        true => std::iter::once(leader).chain(others).collect(),
        false => others.chain([leader]).collect(),
    };
    order.into_iter().map(|index| replace(cluster, index, program)).collect()
}

#[test]
fn nothing_is_interrupted_while_a_cluster_is_upgraded_returned_and_upgraded_again() {
    let Some(earlier) = earlier_program("upgrades of a cluster under load") else { return };
    let cluster = swarm([Some(earlier.as_path()); MANAGERS]);
    let _heartbeats = LongHeartbeats::new(&cluster);
    let mut scene = Scene::on(&cluster);
    scene.network("up-app", &[]);
    let secret = cluster.directory().join("secret");
    fs::write(&secret, "kept").unwrap();
    scene.docker(&["secret", "create", "up-key", secret.to_str().unwrap()]);
    let options = ["--network", "up-app", "--secret", "up-key", "-p", &format!("{PORT}:80")];
    let echo = ["-p", &format!("{}:{}", open_connections::PUBLISHED, open_connections::TARGET)];
    scene.begin("up-web", MANAGERS, &[&options[..], &echo].concat(), &[]);
    let probe = scene.probe("up-probe", "up-app");
    let mut tasks = scene.tasks("up-web", MANAGERS);
    tasks.sort_by(|a, b| a.id.cmp(&b.id));
    let urls: Vec<String> =
        cluster.nodes().iter().map(|node| format!("http://{}:{PORT}/", node.addr())).collect();
    for url in &urls {
        wait_for("an answer", patiently(), || cluster.client(0).http_get(url)).unwrap();
    }
    let mut open = OpenConnections::start(&cluster, &tasks, &probe);
    let mut before = lists(&cluster);

    // The second step is the way back, with a state that this version's managers have written.
    for (what, program, leader_first, later) in [
        ("upgraded, the leader first", None, true, "up-second"),
        ("returned", Some(earlier.as_path()), false, "up-third"),
        ("upgraded, the leader last", None, false, "up-fourth"),
    ] {
        let inside = RequestLoop::start(&cluster, &probe, "http://up-web/").unwrap();
        let outside = Load::from_host(cluster.client(0), urls.len(), 0, &urls).unwrap();
        let late = lateness();
        let pauses = replace_all(&cluster, program, leader_first);
        let (outside, inside) = (outside.stop().unwrap(), inside.stop().unwrap());
        let pause = pauses.into_iter().max().unwrap_or_default();
        eprintln!(
            "{what}: {} requests, the tunnel paused for at most {pause:?}, threads were up to \
             {late:?} late",
            outside.answered + inside.answered
        );
        assert!(outside.lost == 0, "{what}, published port: {outside:?}");
        assert!(inside.lost.is_empty(), "{what}, by name: {inside:?}");
        assert!(inside.answered > 20 && outside.answered > 20, "{what}: {inside:?} {outside:?}");
        timing::at_most(pause, MAX_PAUSE + late * BUSY, &format!("{what}: the tunnel's pause"));
        open.check(what);
        let mut now = cluster.running_tasks("up-web").unwrap();
        now.sort_by(|a, b| a.id.cmp(&b.id));
        assert_eq!(now, tasks, "{what}: the same tasks in the same processes");
        assert_eq!(lists(&cluster), before, "{what}");
        // The next version has to keep what this one writes.
        scene.begin(later, 0, &["--network", "up-app"], &[]);
        before = lists(&cluster);
    }
}

#[test]
fn managers_of_two_versions_form_one_cluster_whichever_leads() {
    let Some(earlier) = earlier_program("clusters with nodes of two versions") else { return };
    let earlier = Some(earlier.as_path());
    // A new node joins an old cluster, and the other way round.
    for programs in [[earlier, None, earlier], [None, earlier, None]] {
        let cluster = swarm(programs);
        for leader in [0, 1] {
            make_leader(&cluster, programs, leader);
            life_of_a_service(&cluster, leader);
        }
        assert!(cluster.remove().0.is_empty());
    }
}

/// Makes a manager the leader. The present leader restarts, while the third manager lacks an entry
/// of the log and cannot be elected.
fn make_leader(cluster: &Cluster, programs: [Option<&Path>; MANAGERS], wanted: usize) {
    let present = leader(cluster, wanted).unwrap();
    if present == wanted {
        return;
    }
    let third = (0..MANAGERS).find(|index| ![present, wanted].contains(index)).unwrap();
    cluster.cut(third).unwrap();
    let label = ["node", "update", "--label-add", &format!("leader={wanted}"), "node1"];
    let labelled = cluster.node(present).docker(&label).and_then(|outcome| outcome.ok());
    let stopped = cluster.node(present).stop_daemon();
    cluster.heal(third).unwrap();
    labelled.unwrap();
    stopped.unwrap();
    wait_for("the other leader", patiently(), || {
        let now = leader(cluster, wanted)?;
        ensure!(now == wanted, "node{} leads", now + 1);
        Ok(())
    })
    .unwrap();
    start(cluster.node(present), programs[present]).unwrap();
    whole(cluster);
}

/// Creates a service with a task on each node through one manager, updates it through the next, and
/// removes it through the third.
fn life_of_a_service(cluster: &Cluster, first: usize) {
    let manager = |nth: usize| cluster.node((first + nth) % MANAGERS);
    let docker = |nth: usize, args: &[&str]| manager(nth).docker(args).unwrap().ok().unwrap();
    let (name, network, published) = ("up-both", "up-both-net", format!("{PORT}:80"));
    docker(0, &["network", "create", "-d", "overlay", network]);
    let create = ["service", "create", "-d", "--mode", "global", "--name", name];
    let options = ["--network", network, "-p", &published, "--env", "A=1", WEB_IMAGE];
    docker(0, &[&create[..], &options].concat());
    let before = cluster.wait_for_tasks(name, MANAGERS, patiently()).unwrap();
    docker(1, &["service", "update", "-d", "--env-add", "A=2", "--update-parallelism", "0", name]);
    let old: BTreeSet<&str> = before.iter().map(|task| task.id.as_str()).collect();
    let tasks = wait_for("new tasks on all nodes", patiently(), || {
        let now = cluster.running_tasks(name)?;
        let are_new = now.iter().all(|task| !old.contains(task.id.as_str()));
        ensure!(now.len() == MANAGERS && are_new, "{now:?}");
        Ok(now)
    })
    .unwrap();
    for task in &tasks {
        assert_eq!(cluster.exec(task, "echo $A").unwrap().ok().unwrap(), "2");
        let ask = format!("timeout 2 wget -q -O /dev/null http://{name}/");
        wait_for("an answer by name", patiently(), || cluster.exec(task, &ask)?.ok()).unwrap();
        let url = format!("http://{}:{PORT}/", cluster.node(task.node).addr());
        wait_for("an answer outside", patiently(), || {
            let status = cluster.client(0).http_get(&url)?.status;
            ensure!(status == 200, "{url} answers {status}");
            Ok(())
        })
        .unwrap();
    }
    docker(2, &["service", "rm", name]);
    assert!(!services(manager(0)).unwrap().contains(name));
    wait_for("the network to be free", patiently(), || {
        manager(2).docker(&["network", "rm", network])?.ok()
    })
    .unwrap();
}

#[test]
fn durations_are_read_as_the_log_has_them() {
    let read = ["1.5s", "2.25ms", "750.5µs", "12ns", "3", "1h"].map(duration);
    let nanoseconds = |n| Some(Duration::from_nanos(n));
    let expected = [1_500_000_000, 2_250_000, 750_500, 12].map(nanoseconds);
    assert_eq!(read[..4], expected);
    assert_eq!(read[4..], [None, None]);
}
