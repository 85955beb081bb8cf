//! One case for each fault: what is done to a healthy cluster, and the finding that names it.
use super::*;
use crate::{Revision, testing::World};
use shoal_model::{
    Availability, EjectedTask, FaultyPath, NearlyFullDisk, Object, PathFault, Plugin, PluginKind,
    TaskState, UpdateState, UpdateStatus, docker,
};
use std::time::Duration;

mod outages;
mod overload;
mod services;
mod traffic;

/// A cluster with a running service, and the reports of its nodes.
struct Scene {
    world: World,
    health: HealthReports,
}

impl Scene {
    /// A manager `a` and two workers, `b` and `c`, with the service `web` on all of them.
    fn healthy() -> Scene {
        let mut world = World::new();
        world.network("app", "10.0.1.0/24");
        ["a", "b", "c"].iter().for_each(|node| world.node(node));
        world.set_node("a", |node| node.role = Role::Manager);
        world.service("web", 3, &["app"], |_| {});
        world.run();
        let report = |id: &str| (id.to_owned(), Arc::new(NodeHealth::default()));
        Scene { world, health: ["a", "b", "c"].map(report).into_iter().collect() }
    }

    fn findings(&self) -> Vec<Finding> {
        cluster_status(&self.world.state, &self.health, self.world.now).findings
    }

    /// Changes what a node reports.
    fn report(&mut self, node: &str, edit: impl FnOnce(&mut NodeHealth)) {
        edit(Arc::make_mut(self.health.get_mut(node).unwrap()));
    }

    /// A node reports that the paths to others are faulty.
    fn path(&mut self, node: &str, others: &[&str], fault: PathFault) {
        let path = |other: &&str| FaultyPath {
            has_detour: false,
            is_relayed: false,
            node: format!("host-{other}"),
            public_key: format!("key-{other}"),
            endpoint: "192.0.2.1:51820".parse().ok(),
            fault,
            since: Timestamp(5),
        };
        self.report(node, |health| health.paths.extend(others.iter().map(path)));
    }

    /// Creates a service with one task that fails twice, after it ran or before.
    fn failing(&mut self, ran: bool, err: &str) {
        let world = &mut self.world;
        world.service("bad", 1, &[], |_| {});
        for _ in 0..2 {
            world.settle();
            let live = world.tasks("bad").into_iter().find(|task| {
                task.is_wanted() && task.is_assigned() && !task.status.state.is_terminal()
            });
            let id = live.unwrap().id.clone();
            let states: &[TaskState] =
                if ran { &[TaskState::Running, TaskState::Failed] } else { &[TaskState::Rejected] };
            for state in states {
                let mut task = world.state.tasks[&id].clone();
                task.status.state = *state;
                if state.is_terminal() {
                    task.status.err = err.to_owned();
                }
                world.put(Object::Task(task.into()));
            }
            world.pass(6_000); // longer than the restart delay
        }
        world.settle();
    }

    /// Creates a service whose tasks wait for a node.
    fn unplaced(&mut self, edit: impl FnOnce(&mut docker::ServiceSpec)) {
        self.world.service("bad", 1, &[], edit);
        self.world.settle();
        self.world.pass(20_000);
    }
}

fn publish(spec: &mut docker::ServiceSpec) {
    let port = docker::EndpointPortConfig {
        protocol: Some(docker::EndpointPortConfigProtocolEnum::TCP),
        target_port: Some(80),
        published_port: Some(8080),
        ..Default::default()
    };
    spec.endpoint_spec =
        Some(docker::EndpointSpec { ports: Some(vec![port]), ..Default::default() });
}

fn template(spec: &mut docker::ServiceSpec) -> &mut docker::TaskSpec {
    spec.task_template.get_or_insert_default()
}

/// What is done, what is found about which object, and a part of the text or the remedy.
type Case = (&'static str, fn(&mut Scene), Severity, Fault, &'static str, &'static str);

const CASES: &[Case] = &[
    (
        "a misspelt guard that an earlier version has stored",
        |s| {
            let labels = [("shoal.polcy.allow-from".to_owned(), "web".to_owned())];
            s.world.service("db", 0, &[], |spec| spec.labels = Some(labels.into()));
            s.world.run();
        },
        Severity::Warning,
        Fault::GuardIgnored,
        "service db",
        "write shoal.policy.allow-from",
    ),
    (
        "a list that a watch keeps out of force",
        |s| {
            let labels = [("shoal.policy.allow-from", "web"), ("shoal.policy.watch", "True")];
            let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
            s.world.service("db", 0, &[], |spec| spec.labels = Some(labels.into()));
            s.world.run();
        },
        Severity::Notice,
        Fault::GuardIgnored,
        "service db",
        "shoal.policy.allow-from blocks nothing",
    ),
    (
        "a misplaced label",
        |s| s.world.set_node("b", |n| n.labels = [("shoal.gpus".into(), "1".into())].into()),
        Severity::Warning,
        Fault::LabelIgnored,
        "node host-b",
        "has no effect on a node",
    ),
    (
        "a full disk",
        |s| s.report("b", |h| h.disks.push(disk(100, true))),
        Severity::Critical,
        Fault::DiskFull,
        "node host-b",
        "the disk with /var/lib/shoal is full",
    ),
    (
        "a disk that is nearly full",
        |s| s.report("b", |h| h.disks.push(disk(93, false))),
        Severity::Warning,
        Fault::DiskFull,
        "node host-b",
        "93 % full",
    ),
    (
        "a clock that is off by minutes",
        |s| s.report("b", |h| h.clock_ahead_seconds = -180),
        Severity::Warning,
        Fault::ClockWrong,
        "node host-b",
        "3 minutes behind the other nodes'",
    ),
    (
        "the leader's clock is off",
        |s| ["b", "c"].iter().for_each(|n| s.report(n, |h| h.clock_ahead_seconds = -180)),
        Severity::Warning,
        Fault::ClockWrong,
        "node host-a",
        "3 minutes ahead of the other nodes'",
    ),
    (
        "a blocked port",
        |s| {
            s.path("b", &["a", "c"], PathFault::Blocked);
            s.path("a", &["b"], PathFault::Blocked);
        },
        Severity::Warning,
        Fault::PortBlocked,
        "node host-b",
        "open port 51820/udp",
    ),
    (
        "a port blocked between two nodes",
        |s| s.path("b", &["c"], PathFault::Blocked),
        Severity::Warning,
        Fault::PortBlocked,
        "nodes host-b and host-c",
        "open port 51820/udp",
    ),
    (
        "an MTU hole",
        |s| s.path("c", &["b"], PathFault::Mtu(0)),
        Severity::Warning,
        Fault::SmallMtu,
        "nodes host-b and host-c",
        "only small packets pass",
    ),
    (
        "a link with a smaller MTU",
        |s| s.path("c", &["b", "a"], PathFault::Mtu(1_372)),
        Severity::Warning,
        Fault::SmallMtu,
        "node host-c",
        "one of 1452",
    ),
    (
        "a link that loses packets",
        |s| s.path("c", &["b"], PathFault::Loss(12)),
        Severity::Warning,
        Fault::PacketLoss,
        "nodes host-b and host-c",
        "12 % of the packets",
    ),
    (
        "a service that never starts",
        |s| s.failing(false, "starting container failed: no such file"),
        Severity::Critical,
        Fault::NeverStarts,
        "service bad",
        "2 tasks could not start, the last one with: starting container failed: no such file",
    ),
    (
        "a task that restarts in a loop",
        |s| s.failing(true, "task: non-zero exit (1)"),
        Severity::Critical,
        Fault::RestartLoop,
        "service bad",
        "2 tasks exited in the last few minutes, the last one with: task: non-zero exit (1)",
    ),
    (
        "an image that is not available",
        |s| s.failing(false, "No such image: app:1: manifest unknown"),
        Severity::Critical,
        Fault::ImageMissing,
        "service bad",
        "--image IMAGE bad`",
    ),
    (
        "a built image that is lost",
        |s| {
            s.failing(false, "No such image: app:1: manifest unknown");
            s.world.set_service("bad", |bad| bad.image_id = Some("sha256:1".to_owned()));
        },
        Severity::Critical,
        Fault::ImageMissing,
        "service bad",
        "stack deploy --build",
    ),
    (
        "a missing secret",
        |s| s.failing(false, "secret not found: key"),
        Severity::Critical,
        Fault::SecretMissing,
        "service bad",
        "--secret-add",
    ),
    (
        "an unhealthy service",
        |s| s.failing(true, "task: non-zero exit (137): dockerexec: unhealthy container"),
        Severity::Critical,
        Fault::Unhealthy,
        "service bad",
        "shoal service logs bad",
    ),
    (
        "a port that another program uses on the node",
        |s| s.failing(false, "Bind for 0.0.0.0:80 failed: port is already allocated"),
        Severity::Critical,
        Fault::PortConflict,
        "service bad",
        "publish another one",
    ),
    (
        "a port that another service has",
        |s| {
            s.world.service("first", 0, &[], publish);
            s.world.settle();
            s.world.service("bad", 1, &[], publish);
            s.world.settle();
        },
        Severity::Critical,
        Fault::PortConflict,
        "service bad",
        "already in use by service 'first'",
    ),
    (
        "no addresses left in a network",
        |s| {
            s.world.network("small", "10.0.2.0/29");
            s.world.service("bad", 9, &["small"], |_| {});
            s.world.settle();
        },
        Severity::Critical,
        Fault::AddressesExhausted,
        "service bad",
        "use a network with a larger subnet",
    ),
    (
        "a missing plugin",
        |s| {
            for node in ["a", "b", "c"] {
                let plugin = |(kind, name): (_, &str)| Plugin { kind, name: name.to_owned() };
                let all = [(PluginKind::Log, "json-file"), (PluginKind::Network, "overlay")];
                let all = all.map(plugin).to_vec();
                s.world.set_node(node, |n| n.description.as_mut().unwrap().plugins = all);
            }
            s.unplaced(|spec| {
                let name = Some("gelf".to_owned());
                let driver = docker::TaskSpecLogDriver { name, ..Default::default() };
                template(spec).log_driver = Some(driver);
            });
        },
        Severity::Critical,
        Fault::PluginMissing,
        "service bad",
        "missing plugin on 3 nodes",
    ),
    (
        "constraints that no node satisfies",
        |s| {
            s.unplaced(|spec| {
                let placement = template(spec).placement.get_or_insert_default();
                placement.constraints = Some(vec!["node.labels.disk==ssd".to_owned()]);
            });
        },
        Severity::Critical,
        Fault::NoSuitableNode,
        "service bad",
        "give a node the label; `shoal service explain bad`",
    ),
    (
        "a certificate near its end",
        |s| {
            let end = s.world.now.after(Duration::from_secs(2 * 86_400));
            s.report("b", |h| h.certificate_ends = Some(end));
        },
        Severity::Warning,
        Fault::CertificateExpires,
        "node host-b",
        "the node's certificate expires in 2 days",
    ),
    (
        "an API certificate near its end",
        |s| {
            let end = s.world.now.after(Duration::from_secs(13 * 86_400));
            s.report("b", |health| health.api_certificate_ends = Some(end));
        },
        Severity::Warning,
        Fault::ApiCertificateExpires,
        "node host-b",
        "the API's certificate expires in 13 days",
    ),
    (
        "a root certificate near its end",
        |s| {
            let end = s.world.now.after(Duration::from_secs(5 * 86_400));
            s.report("b", |h| h.root_ends = Some(end));
        },
        Severity::Warning,
        Fault::CertificateExpires,
        "cluster",
        "shoal swarm ca --rotate",
    ),
    (
        "a backend that is ejected again and again",
        |s| {
            let task = s.world.tasks("web")[0].id.clone();
            let ejected = EjectedTask { task, times: 4, since: Timestamp(5) };
            s.report("b", |h| h.ejected.push(ejected.clone()));
            s.report("c", |h| h.ejected.push(ejected));
        },
        Severity::Warning,
        Fault::BackendEjected,
        "service web",
        "2 nodes avoided it 8 times",
    ),
    (
        "a node that is down",
        |s| {
            s.world.set_node("b", |node| node.status.state = NodeState::Down);
            s.world.run();
        },
        Severity::Warning,
        Fault::NodeDown,
        "node host-b",
        "shoal node rm --force host-b",
    ),
    (
        "a host that left and joined again",
        |s| {
            s.world.set_node("c", |node| {
                node.description.as_mut().unwrap().hostname = "host-b".to_owned();
            });
            s.world.set_node("b", |node| {
                node.status.state = NodeState::Down;
                node.status.message = NODE_LEFT.to_owned();
            });
            s.world.run();
        },
        Severity::Notice,
        Fault::NodeDown,
        "node host-b",
        "shoal node rm b",
    ),
    (
        "a manager that the others do not reach",
        |s| s.world.set_node("a", |node| node.status.message = "it does not answer".to_owned()),
        Severity::Warning,
        Fault::ManagerUnreachable,
        "node host-a",
        "it does not answer; 0 of 1 managers work",
    ),
    (
        "a paused node with tasks",
        |s| s.world.set_node("b", |node| node.availability = Availability::Pause),
        Severity::Notice,
        Fault::NodeInactive,
        "node host-b",
        "it keeps its 1 task",
    ),
    (
        "a drained node whose tasks do not stop",
        |s| {
            s.world.set_node("b", |node| node.availability = Availability::Drain);
            let stays = s.world.state.tasks_of_node("b").next().unwrap().id.clone();
            s.world.run();
            s.world.end(&stays, TaskState::Running);
            s.world.pass(90_000);
        },
        Severity::Warning,
        Fault::NodeInactive,
        "node host-b",
        "still has 1 task",
    ),
    (
        "nodes of different versions",
        |s| {
            s.world.set_node("b", |node| {
                node.description.as_mut().unwrap().engine_version = "0.2.0".to_owned();
            });
        },
        Severity::Notice,
        Fault::VersionsDiffer,
        "cluster",
        "0.2.0 on host-b",
    ),
    (
        "an update that has stopped",
        |s| {
            s.world.revise("web", Revision::None, |_| {});
            let began = s.world.now;
            let status = UpdateStatus::begin(UpdateState::Paused, "update paused", began);
            s.world.set_service("web", |service| service.update_status = Some(status));
        },
        Severity::Warning,
        Fault::UpdatePaused,
        "service web",
        "shoal service rollback web",
    ),
    (
        "a published port that the firewall closes",
        |s| {
            let port = shoal_model::PortRange { udp: false, first: 8080, last: 8080 };
            s.report("c", |h| h.firewall.closed = vec![port]);
        },
        Severity::Notice,
        Fault::PortClosed,
        "node host-c",
        "8080/tcp",
    ),
    (
        "a node of a release, whose ports stay open",
        |s| s.report("c", |h| h.firewall.bypassed = Some(shoal_model::FirewallBypass::NotChosen)),
        Severity::Notice,
        Fault::FirewallBypassed,
        "node host-c",
        "earlier version",
    ),
    (
        "a node in a trusted subnet",
        |s| s.report("c", |h| h.plain.get_or_insert_default().open = vec!["host-a".into()]),
        Severity::Notice,
        Fault::PlainPaths,
        "node host-c",
        "host-a are not encrypted",
    ),
    (
        "a trusted subnet that drops plain packets",
        |s| {
            let (closed, remedy) = (vec!["host-a".into()], "open port 4789/udp".into());
            let plain = shoal_model::PlainHealth { closed, remedy, ..Default::default() };
            s.report("c", |h| h.plain = Some(plain.clone()));
        },
        Severity::Notice,
        Fault::PlainPathClosed,
        "node host-c",
        "host-a fail their tests",
    ),
    (
        "a driver that refuses the XDP program",
        |s| {
            let problem = shoal_model::XdpProblem {
                interface: "ens5".into(),
                is_generic: true,
                cause: "Invalid argument".into(),
            };
            s.report("c", |h| h.xdp = Some(problem.clone()));
        },
        Severity::Notice,
        Fault::XdpNotNative,
        "node host-c",
        "generic mode on ens5",
    ),
    (
        "a host whose conntrack table is full",
        |s| s.report("c", |h| h.firewall.full_conntrack = Some(65_536)),
        Severity::Warning,
        Fault::ConntrackFull,
        "node host-c",
        "nf_conntrack_max=131072",
    ),
    (
        "a host with a policy of IPsec",
        |s| s.report("c", |h| h.firewall.behind_ipsec = vec!["10.9.0.0/16".parse().unwrap()]),
        Severity::Notice,
        Fault::BehindIpsec,
        "node host-c",
        "10.9.0.0/16",
    ),
    (
        "a node without its proxy between services",
        |s| s.report("c", |h| h.requests_error = "no proxy runs".to_owned()),
        Severity::Warning,
        Fault::RequestsUnbalanced,
        "node host-c",
        "no proxy runs",
    ),
    (
        "a node that has repaired an interface",
        |s| s.report("c", |h| h.repairs = vec![repair(1)]),
        Severity::Notice,
        Fault::NodeRepaired,
        "node host-c",
        "restored the interface shoal0 (set down)",
    ),
    (
        "a node whose repairs another program undoes",
        |s| s.report("c", |h| h.repairs = vec![repair(5)]),
        Severity::Warning,
        Fault::NodeRepaired,
        "node host-c",
        "shoal0 (set down, 5 times)",
    ),
    (
        "a node that cannot repair an interface",
        |s| {
            let unrepaired = shoal_model::UnrepairedObject {
                object: "the interface shoal-host".into(),
                error: "no memory".into(),
            };
            s.report("c", |h| h.unrepaired = vec![unrepaired.clone()]);
        },
        Severity::Critical,
        Fault::DataPlaneFailed,
        "node host-c",
        "cannot restore the interface shoal-host: no memory",
    ),
    (
        "a node that cannot apply its table",
        |s| s.report("c", |h| h.data_plane_error = "load balancer: full".to_owned()),
        Severity::Critical,
        Fault::DataPlaneFailed,
        "node host-c",
        "load balancer: full",
    ),
];

/// A recent repair that has interrupted traffic.
fn repair(times: u32) -> shoal_model::RepairedObject {
    shoal_model::RepairedObject {
        object: "the interface shoal0".into(),
        cause: "set down".into(),
        times,
        at: Timestamp(5),
        explains_failures: true,
    }
}

/// A disk that is nearly full.
pub(super) fn disk(used_percent: u8, full: bool) -> NearlyFullDisk {
    NearlyFullDisk {
        path: "/var/lib/shoal".to_owned(),
        used_percent,
        full,
        hours_left: None,
        since: Timestamp(5),
    }
}

#[test]
fn a_healthy_cluster_has_no_findings() {
    let scene = Scene::healthy();
    assert_eq!(scene.findings(), []);
    let status = cluster_status(&scene.world.state, &scene.health, scene.world.now);
    let expected =
        ClusterCounts { nodes: 3, ready_nodes: 3, managers: 1, services: 1, running_tasks: 3 };
    assert_eq!(status.cluster, Some(expected));
}

#[test]
fn each_fault_is_named_with_its_object_and_nothing_else_is() {
    for (name, inject, severity, fault, object, text) in CASES {
        let mut scene = Scene::healthy();
        inject(&mut scene);
        let found = scene.findings();
        assert_eq!(found.len(), 1, "{name}: {found:?}");
        let Finding { what, remedy, .. } = &found[0];
        let named = (found[0].severity, found[0].fault, found[0].object.as_str());
        assert_eq!(named, (*severity, *fault, *object), "{name}: {what}");
        assert!(format!("{what}. {remedy}").contains(text), "{name}: {what}. {remedy}");
        assert!(!remedy.is_empty(), "{name}");
    }
}

#[test]
fn a_service_is_explained_node_by_node() {
    let mut scene = Scene::healthy();
    scene.world.set_node("c", |node| node.availability = Availability::Drain);
    scene.unplaced(|spec| {
        let resources = template(spec).resources.get_or_insert_default();
        resources.reservations.get_or_insert_default().nano_cpus = Some(4_000_000_000);
    });
    let explain = |scene: &Scene, service: &str| {
        explain_service(&scene.world.state, &scene.health, service, scene.world.now).unwrap()
    };
    let explained = explain(&scene, "svc-bad");
    assert_eq!((explained.running, explained.desired), (0, 1));
    assert_eq!(explained.findings[0].fault, Fault::NoSuitableNode);
    assert!(explained.waiting[0].reason.starts_with("no suitable node"), "{explained:?}");
    let mut refusals: Vec<&str> =
        explained.nodes.iter().map(|node| node.refusal.as_str()).collect();
    refusals.sort_unstable();
    let cpus = "2 of its 2 CPUs are not reserved, and the task needs 4";
    assert_eq!(refusals, [cpus, cpus, "it is drained"]);

    let web = explain(&scene, "svc-web");
    assert_eq!((web.nodes[0].refusal.as_str(), web.nodes[2].node.as_str()), ("", "host-c"));
    assert_eq!(web.update, "");
    assert_eq!(explain_service(&scene.world.state, &scene.health, "none", scene.world.now), None);
}

#[test]
fn an_update_names_the_task_that_it_waits_for() {
    let mut scene = Scene::healthy();
    scene.world.update("web");
    scene.world.settle();
    let explained =
        explain_service(&scene.world.state, &scene.health, "svc-web", scene.world.now).unwrap();
    assert!(explained.update.starts_with("the update waits for web."), "{explained:?}");
}

#[test]
fn when_thousands_of_services_wait_the_last_ones_are_found_without_a_look_at_each_node() {
    let mut scene = Scene::healthy();
    scene.unplaced(|spec| {
        let placement = template(spec).placement.get_or_insert_default();
        placement.constraints = Some(vec!["node.labels.disk==ssd".to_owned()]);
    });
    let (state, now) = (&scene.world.state, scene.world.now);
    let service = state.services.get("svc-bad").unwrap();
    let comparisons = Cell::new(5);
    let find = || {
        let counts = ServiceTaskCounts::of(state, service);
        let found = super::services::findings(
            state,
            &Volumes::of(state),
            service,
            counts,
            now,
            &comparisons,
        )
        .remove(0);
        (found.fault, found.severity, found.what)
    };
    let looked = find();
    assert_eq!(comparisons.get(), 2, "there are three nodes");
    assert_eq!(find(), looked, "the scheduler has given the same reason");
    assert_eq!(comparisons.get(), 2);
}
