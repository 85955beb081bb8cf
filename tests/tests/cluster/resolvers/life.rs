//! Real clients, with their caches and their sorting, through the life of a service.

use super::{
    Place,
    libraries::Library,
    proxies::{Proxy, SERVICE},
};
use crate::fixture::{Scene, cluster};
use anyhow::ensure;
use shoal_test_support::timing;
use shoal_tests::{RunningTask, WEB_IMAGE, patiently, provided, wait_for};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::{Duration, Instant},
};

const PLAIN: &str = "life-plain";
const DUAL: &str = "life-dual";
/// With 300, chance alone would put a task below half its share in one run of 500.
const LOOKUPS: usize = 600;
/// How soon a client that respects the TTL follows a change.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(15);

/// What the service's name leads to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Vip,
    Tasks,
    Nothing,
}

struct Stage {
    name: &'static str,
    /// Arguments of `docker service`, before the service's name. `None` creates the service.
    command: Option<&'static str>,
    tasks: usize,
    target: Target,
    /// Whether all earlier tasks end.
    replaces_tasks: bool,
    /// The name whose addresses must take turns.
    rotating: Option<&'static str>,
}

const CREATE: Stage = Stage {
    name: "create",
    command: None,
    tasks: 3,
    target: Target::Vip,
    replaces_tasks: false,
    rotating: None,
};

const STAGES: [Stage; 7] = [
    CREATE,
    Stage {
        name: "scale",
        command: Some("update -d --replicas 6"),
        tasks: 6,
        rotating: Some("tasks.web"),
        ..CREATE
    },
    Stage {
        name: "update",
        command: Some("update -d --force --update-parallelism 0"),
        tasks: 6,
        replaces_tasks: true,
        ..CREATE
    },
    Stage {
        name: "switch to dnsrr",
        command: Some("update -d --endpoint-mode dnsrr"),
        tasks: 6,
        target: Target::Tasks,
        replaces_tasks: true,
        rotating: Some("web"),
    },
    Stage {
        name: "switch to a VIP",
        command: Some("update -d --endpoint-mode vip"),
        tasks: 6,
        replaces_tasks: true,
        ..CREATE
    },
    Stage { name: "remove", command: Some("rm"), tasks: 0, target: Target::Nothing, ..CREATE },
    Stage { name: "create again", ..CREATE },
];

/// A container in which the libraries run.
struct Client<'a> {
    name: &'static str,
    network: &'static str,
    place: Place<'a>,
}

#[test]
fn six_resolvers_nginx_and_haproxy_follow_a_service_through_its_life() {
    let Some(nginx) = provided("SHOAL_NGINX", "nginx's resolver") else { return };
    let Some(haproxy) = provided("SHOAL_HAPROXY", "HAProxy's resolver") else { return };
    let cluster = cluster();
    let mut scene = Scene::on(&cluster);
    scene.network(PLAIN, &[]);
    scene.network(DUAL, &["--ipv6"]);
    scene.remove_at_end(SERVICE);
    // The clients' addresses are to lie between those of the tasks, where sorting has most effect.
    let mut tasks = enter(&scene, &STAGES[0], &[]);
    let mut client = |name, network, options: &[&str]| {
        let task =
            scene.service(name, 1, &[&["--network", network], options].concat(), &[]).remove(0);
        Client { name, network, place: Place { cluster: &cluster, task } }
    };
    let clients = [
        client("life-publishing", PLAIN, &["--publish", "8193:80"]),
        client("life-ipv4", PLAIN, &[]),
        client("life-ipv6", DUAL, &[]),
    ];
    let first = &clients[0];
    let libraries = Library::all(&first.place);
    let proxies = [Proxy::nginx(&first.place, &nginx), Proxy::haproxy(&first.place, &haproxy)];
    for (number, stage) in STAGES.iter().enumerate() {
        if number > 0 {
            tasks = enter(&scene, stage, &tasks);
        }
        let changed = Instant::now();
        for proxy in &proxies {
            let what = format!("{} after {}", proxy.name, stage.name);
            wait_for(&what, patiently(), || check_proxy(proxy, &first.place, &tasks)).unwrap();
            timing::at_most(changed.elapsed(), FOLLOWS_WITHIN, &what);
        }
        for library in &libraries {
            let what = format!("{} after {}", library.name, stage.name);
            wait_for(&what, patiently(), || check_names(library, first, stage, &tasks)).unwrap();
            if let Some(name) = stage.rotating {
                clients.iter().for_each(|client| check_turns(library, client, name, &tasks));
            }
        }
        if stage.target == Target::Nothing {
            // It could get the addresses that the proxies have cached.
            scene.service("life-stranger", 1, &["--network", PLAIN], &[]);
        }
    }
}

/// Changes the service, and returns its tasks.
fn enter(scene: &Scene<'_>, stage: &Stage, before: &[RunningTask]) -> Vec<RunningTask> {
    let command = match stage.command {
        Some(command) => format!("service {command} {SERVICE}"),
        None => format!(
            "service create -d --name {SERVICE} --replicas {} --network {PLAIN} --network {DUAL} \
             {WEB_IMAGE}",
            stage.tasks
        ),
    };
    scene.docker(&Vec::from_iter(command.split(' ')));
    if stage.target == Target::Nothing {
        return Vec::new();
    }
    wait_for(stage.name, patiently(), || {
        let tasks = scene.tasks(SERVICE, stage.tasks);
        ensure!(!stage.replaces_tasks || tasks.iter().all(|task| !before.contains(task)));
        Ok(tasks)
    })
    .unwrap()
}

fn check_proxy(proxy: &Proxy, place: &Place<'_>, tasks: &[RunningTask]) -> anyhow::Result<()> {
    let reached = proxy.reached(place);
    if tasks.is_empty() {
        // The proxy itself must answer, with a status from 502 to 504.
        let error = reached.err().map(|error| format!("{error:#}"));
        ensure!(error.as_ref().is_some_and(|error| error.contains("error: 50")), "{error:?}");
        return Ok(());
    }
    // A task's host name is the short id of its container.
    let expected = BTreeSet::from_iter(tasks.iter().map(|task| task.container[..12].to_owned()));
    let reached = reached?;
    ensure!(reached == expected, "it reaches {reached:?}, not {expected:?}");
    Ok(())
}

fn check_names(
    library: &Library,
    client: &Client<'_>,
    stage: &Stage,
    tasks: &[RunningTask],
) -> anyhow::Result<()> {
    let of_tasks = client.addresses_of(tasks);
    let of_service = match stage.target {
        Target::Vip => [client.place.cluster.vip(SERVICE, client.network)?.into()].into(),
        Target::Tasks | Target::Nothing => of_tasks.clone(),
    };
    for (name, expected) in
        [(SERVICE.to_owned(), of_service), (format!("tasks.{SERVICE}"), of_tasks)]
    {
        let found = ipv4(&library.look_up(&client.place, &name, 1)?[0]);
        ensure!(found == expected, "{name} is {found:?}, not {expected:?}");
    }
    Ok(())
}

/// Each lookup must list all tasks, and each task must be first for between half and twice its share.
fn check_turns(library: &Library, client: &Client<'_>, name: &str, tasks: &[RunningTask]) {
    let what = format!("{name} by {} in {}", library.name, client.name);
    let all = client.addresses_of(tasks);
    // The client's node may get the change later than the first client's.
    wait_for(&what, patiently(), || {
        ensure!(ipv4(&library.look_up(&client.place, name, 1)?[0]) == all);
        Ok(())
    })
    .unwrap();
    let mut firsts: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for found in library.look_up(&client.place, name, LOOKUPS).unwrap() {
        assert_eq!(ipv4(&found), all, "{what}");
        *firsts.entry(found[0]).or_default() += 1;
    }
    println!("{what}: {:?}", firsts.values());
    let share = LOOKUPS / tasks.len();
    let is_fair = firsts.values().all(|count| (share / 2..=share * 2).contains(count));
    assert!(firsts.len() == tasks.len() && is_fair, "{what}: {firsts:?}");
}

fn ipv4(addresses: &[IpAddr]) -> BTreeSet<IpAddr> {
    addresses.iter().copied().filter(IpAddr::is_ipv4).collect()
}

impl Client<'_> {
    fn addresses_of(&self, tasks: &[RunningTask]) -> BTreeSet<IpAddr> {
        let network = self.place.cluster.network_id(self.network).unwrap();
        tasks.iter().map(|task| task.address_on(&network).unwrap().into()).collect()
    }
}
