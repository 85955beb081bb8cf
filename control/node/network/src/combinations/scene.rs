//! The service `web` with some features, and what one of its frontends then does.
use crate::{
    PortBinding,
    checks::KnownResults,
    exits::tests::{exit_at, tables_of},
    tables::{
        Endpoints, NodeLinks, backends, lb_table, requests,
        tests::{attached_endpoint, node, table, task},
    },
};
use shoal_labels::{self as labels, FrontendKind};
use shoal_lb::{Contents, HttpPorts, contents, exit_way, id};
use shoal_model::{
    NetAddresses, NodeTable, ServiceOptions, TableService,
    checks::{CheckResult, TaskResults},
};
use shoal_routes::{MaxRequests, RequestOptions, ServiceTasks};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

const TASKS: [&str; 4] = ["local", "far", "canary", "member"];
const MAIN_VIP: [u8; 4] = [10, 0, 1, 2];
const SECOND_VIP: [u8; 4] = [10, 0, 1, 3];
const MEMBER_VIP: [u8; 4] = [10, 0, 1, 4];
const PUBLISHED_PORT: u16 = 8080;
const HOST_PORT: u16 = 90;

/// One label, or a few that belong together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Feature {
    Algorithm,
    Affinity,
    PreferLocal,
    Near,
    Wait,
    MaxRequests,
    Sleep,
    Check,
    Single,
    Policy,
    Canary,
    CanaryPolicy,
    CanaryClients,
    Group,
    MemberPolicy,
    Exit,
}

impl Feature {
    pub(super) const ALL: [Feature; 16] = [
        Feature::Algorithm,
        Feature::Affinity,
        Feature::PreferLocal,
        Feature::Near,
        Feature::Wait,
        Feature::MaxRequests,
        Feature::Sleep,
        Feature::Check,
        Feature::Single,
        Feature::Policy,
        Feature::Canary,
        Feature::CanaryPolicy,
        Feature::CanaryClients,
        Feature::Group,
        Feature::MemberPolicy,
        Feature::Exit,
    ];

    /// The label that it stands for in the declarations.
    pub(super) fn label(self) -> Option<&'static str> {
        match self {
            Feature::Canary => Some(labels::CANARY_OF),
            Feature::Sleep | Feature::Single => None,
            _ => self.on_main().map(|(name, _)| name),
        }
    }

    pub(super) fn needs(self) -> &'static [Feature] {
        match self {
            Feature::Sleep => &[Feature::Wait],
            Feature::Single | Feature::Group => &[Feature::Check],
            Feature::CanaryPolicy | Feature::CanaryClients => &[Feature::Canary],
            Feature::MemberPolicy => &[Feature::Group, Feature::Check],
            _ => &[],
        }
    }

    fn on_main(self) -> Option<(&'static str, &'static str)> {
        Some(match self {
            Feature::Algorithm => (labels::ALGORITHM, "round-robin"),
            Feature::Affinity => (labels::AFFINITY, "client-ip"),
            Feature::PreferLocal => (labels::PREFER_LOCAL, "true"),
            Feature::Near => (labels::PREFER, "near"),
            Feature::Wait => (labels::WAIT, "30s"),
            Feature::MaxRequests => (labels::HTTP_MAX_REQUESTS, "8"),
            Feature::Sleep => (labels::SCALE_MIN, "0"),
            Feature::Check => (labels::CHECK, "tcp:80"),
            Feature::Single => (labels::CHECK_SINGLE, "true"),
            Feature::Policy => (labels::ALLOW_FROM, "web"),
            Feature::Group => (labels::GROUP, "db"),
            Feature::Exit => (labels::EGRESS_VIA, "node2"),
            Feature::Canary
            | Feature::CanaryPolicy
            | Feature::CanaryClients
            | Feature::MemberPolicy => return None,
        })
    }
}

/// The state of the two tasks of `web`. A group's other member passes unless only `far` does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tasks {
    Ready,
    OnlyFarReady,
    AllWithdrawn,
    None,
}

impl Tasks {
    pub(super) const ALL: [Tasks; 4] =
        [Tasks::Ready, Tasks::OnlyFarReady, Tasks::AllWithdrawn, Tasks::None];

    /// Those that fail the main check, if there is one. All pass the second check.
    pub(super) fn withdrawn(self) -> &'static [&'static str] {
        match self {
            Tasks::Ready | Tasks::None => &[],
            Tasks::OnlyFarReady => &["local", "member"],
            Tasks::AllWithdrawn => &["local", "far"],
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Scene<'a> {
    pub(super) features: &'a BTreeSet<Feature>,
    pub(super) kind: FrontendKind,
    pub(super) tasks: Tasks,
}

/// What a frontend does with a new client.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Outcome {
    /// The tasks that can get it.
    pub(super) tasks: BTreeSet<String>,
    pub(super) preferred: BTreeSet<String>,
    algorithm: u8,
    pub(super) has_affinity: bool,
    pub(super) wait_seconds: u8,
    max_requests: MaxRequests,
    /// Whether a caller that no policy lists is rejected.
    pub(super) is_guarded: bool,
    pub(super) wakes: bool,
    /// Whether the proxy takes the tasks for stopping ones, and closes their WebSockets.
    pub(super) ends_connections: bool,
    /// Whether the other addresses of a group's name lead to the same tasks.
    pub(super) is_same_at_all_members: bool,
}

fn options(labels: impl IntoIterator<Item = (&'static str, &'static str)>) -> ServiceOptions {
    let labels: BTreeMap<String, String> =
        labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    ServiceOptions::parse(&labels).expect("the labels are valid")
}

fn task_named(hash: u64) -> String {
    TASKS.into_iter().find(|task| id(task) == hash).expect("it is a known task").to_owned()
}

impl Scene<'_> {
    fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    fn table(&self) -> NodeTable {
        let mut own = Vec::from_iter(self.features.iter().filter_map(|feature| feature.on_main()));
        match self.kind {
            FrontendKind::MeshPort => own.push((labels::HTTP_PORTS, "80")),
            FrontendKind::SecondName => own.extend([
                (labels::CHECK, "tcp:80"),
                (labels::SECOND_NAME, "read"),
                (labels::SECOND_CHECK, "tcp:81"),
            ]),
            _ => {}
        }
        let mut table = table(vec![task("local", "n1", true, 11), task("far", "n2", true, 12)]);
        let main = &mut table.services[0];
        main.tasks[1].slot = 2;
        main.tasks.retain(|_| self.tasks != Tasks::None);
        main.options = options(own.clone());
        main.options.exit = self.has(Feature::Exit).then(|| Box::new(exit_at("node2", "n2")));
        let vip = |v4: [u8; 4]| NetAddresses {
            network_id: "app".into(),
            v4: v4.into(),
            v6: None,
            aliases: Vec::new(),
        };
        if self.kind == FrontendKind::SecondName {
            main.options.second_vips = vec![vip(SECOND_VIP)];
        }
        let other =
            |name: &str, address: [u8; 4], host: u8, options: ServiceOptions| TableService {
                // The table is in the order of its IDs.
                id: format!("t{host}"),
                name: name.to_owned(),
                vips: vec![vip(address)],
                ports: Vec::new(),
                options,
                tasks: vec![task(name, "n2", true, host)],
            };
        let policy = (labels::ALLOW_FROM, "web");
        if self.has(Feature::Group) {
            own.extend(self.has(Feature::MemberPolicy).then_some(policy));
            let mut member = other("member", MEMBER_VIP, 13, options(own));
            if self.kind == FrontendKind::SecondName {
                member.options.second_vips = vec![vip([10, 0, 1, 5])];
            }
            table.services.push(member);
        }
        if self.has(Feature::Canary) {
            let mut own = vec![(labels::CANARY_OF, "web"), (labels::CANARY_WEIGHT, "5")];
            own.extend(self.has(Feature::CanaryPolicy).then_some(policy));
            let clients = (labels::ALLOW_CLIENTS, "192.0.2.7");
            own.extend(self.has(Feature::CanaryClients).then_some(clients));
            table.services.push(other("canary", [10, 0, 1, 6], 14, options(own)));
        }
        self.results().applied_to(&table)
    }

    fn results(&self) -> KnownResults {
        let result = |task: &&str| {
            let fails = self.tasks.withdrawn().contains(task);
            let main = if fails { CheckResult::NoConnection } else { CheckResult::Passed };
            (
                (*task).to_owned(),
                TaskResults { main, second: CheckResult::Passed, ..TaskResults::default() },
            )
        };
        let mut known = KnownResults::default();
        for node in ["n1", "n2"] {
            known.handle_results(node, TASKS.iter().map(result).collect());
        }
        known
    }

    /// Whether the local task's traffic goes to its exit, and the exit lets the other task's out. That
    /// must not depend on whether they serve.
    pub(super) fn uses_exit(&self) -> bool {
        let mut table = self.table();
        let local = Endpoints::from([("local".to_owned(), attached_endpoint())]);
        let sends = tables_of(&table, &node(), &local, "node2").kernel.tasks[&id("local")];
        table.services[0].options.exit = Some(Box::new(exit_at("node1", "n1")));
        let callers = tables_of(&table, &node(), &local, "node1").kernel.callers;
        sends.is_some_and(|exit| exit.way == exit_way::REMOTE)
            && callers.values().map(|caller| caller.sender.task).eq([id("far")])
    }

    pub(super) fn outcome(&self) -> Outcome {
        let table = self.table();
        let mut node = node();
        node.nearness.round_trips.insert("n2".into(), Duration::from_millis(40));
        node.proxies.networks.insert("app".into());
        let mut local = Endpoints::new();
        if self.tasks != Tasks::None {
            let mut endpoint = attached_endpoint();
            endpoint.ports =
                vec![PortBinding { protocol: 6, published: HOST_PORT, target: 80, host_ip: None }];
            local.insert("local".into(), endpoint);
        }
        let maps = || {
            let maps = contents(&lb_table(&table, &node, &local), &Contents::default());
            maps.expect("every accepted combination gives a valid table")
        };
        match self.kind {
            FrontendKind::Vip => {
                let maps = maps();
                let own = at_vip(&maps, MAIN_VIP);
                let is_same =
                    !self.has(Feature::Group) || at_vip(&maps, MEMBER_VIP).tasks == own.tasks;
                Outcome { is_same_at_all_members: is_same, ..own }
            }
            FrontendKind::SecondName => at_vip(&maps(), SECOND_VIP),
            FrontendKind::TaskAddress => self.at_task_address(&maps()),
            FrontendKind::PublishedPort => at_published_port(&maps()),
            FrontendKind::HostPort => self.at_host_port(&maps()),
            FrontendKind::MeshPort => at_mesh_port(&table, &node, &local),
            FrontendKind::Route => at_route(&table, &node, &local),
        }
    }

    fn at_task_address(&self, maps: &Contents) -> Outcome {
        let Some(endpoint) = maps.endpoints.get(&IpAddr::from([10, 0, 1, 11]).into()) else {
            return self.without_task();
        };
        let tasks = [task_named(endpoint.task)].into();
        Outcome { tasks, is_guarded: endpoint.has_policy != 0, ..Outcome::default() }
    }

    fn at_host_port(&self, maps: &Contents) -> Outcome {
        let mut ports = maps.ports.iter().filter(|(key, _)| key.port == HOST_PORT.to_be_bytes());
        let Some((_, port)) = ports.find(|(_, port)| port.by_address == 0) else {
            return self.without_task();
        };
        let task =
            (port.backends > 0).then(|| task_named(maps.ingress_tasks[&port.host_task].task));
        Outcome {
            tasks: task.into_iter().collect(),
            has_affinity: port.affinity != 0,
            wait_seconds: port.wait_seconds,
            is_guarded: port.closed != 0,
            ..Outcome::default()
        }
    }

    /// The frontend of a task ends with that task.
    fn without_task(&self) -> Outcome {
        assert_eq!(self.tasks, Tasks::None);
        Outcome { is_guarded: true, ..Outcome::default() }
    }
}

fn at_vip(maps: &Contents, address: [u8; 4]) -> Outcome {
    let vip = &maps.vips[&IpAddr::from(address).into()];
    let task = |slot| task_named(maps.backend(vip, slot).expect("the slot is filled").task);
    let subsets = vip.choice.subsets.iter().filter(|_| vip.choice.prefer_local != 0);
    Outcome {
        tasks: (0..vip.count).map(task).collect(),
        preferred: subsets.flat_map(|own| own.first..own.first + own.local).map(task).collect(),
        algorithm: vip.choice.algorithm,
        has_affinity: vip.choice.affinity != 0,
        wait_seconds: vip.choice.wait_seconds,
        is_guarded: vip.policy != 0,
        ..Outcome::default()
    }
}

fn at_published_port(maps: &Contents) -> Outcome {
    let mut ports = maps.ports.iter();
    let (_, port) = ports.find(|(key, _)| key.port == PUBLISHED_PORT.to_be_bytes()).unwrap();
    let keys = maps.port_tasks.values().flat_map(|group| group.tasks);
    let tasks = keys.filter_map(|key| maps.ingress_tasks.get(&key));
    Outcome {
        tasks: tasks.map(|entry| task_named(entry.task)).collect(),
        has_affinity: port.affinity != 0,
        wait_seconds: port.wait_seconds,
        is_guarded: port.closed != 0,
        is_same_at_all_members: true,
        ..Outcome::default()
    }
}

fn at_mesh_port(table: &NodeTable, node: &NodeLinks, local: &Endpoints) -> Outcome {
    let mesh = requests(table, node, local, &HttpPorts::new()).mesh;
    let main = &mesh["s"];
    let key = &main.destinations[0].tasks;
    let canaries = main.canaries.iter().map(|share| &mesh[&share.service].tasks[key]);
    Outcome {
        preferred: main.preferred.iter().cloned().collect(),
        has_affinity: main.has_affinity,
        is_guarded: main.access.is_some(),
        max_requests: max_requests(&main.labels),
        ..proxied(&main.tasks[key], canaries)
    }
}

fn at_route(table: &NodeTable, node: &NodeLinks, local: &Endpoints) -> Outcome {
    let all = backends(&[("s".to_owned(), "app".to_owned())].into(), table, node, local);
    let Some(main) = all.get("s") else {
        return Outcome { is_guarded: true, ..Outcome::default() };
    };
    Outcome {
        // The leader reads the same labels for its table of routes.
        max_requests: max_requests(&table.services[0].options.requests),
        ..proxied(main, main.canaries.iter().map(|share| &all[&share.service]))
    }
}

fn max_requests(labels: &BTreeMap<String, String>) -> MaxRequests {
    let labels = labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    RequestOptions::read(labels).expect("the labels are valid").max_requests
}

fn proxied<'a>(
    main: &'a ServiceTasks,
    canaries: impl Iterator<Item = &'a ServiceTasks>,
) -> Outcome {
    Outcome {
        tasks: canaries.chain([main]).flat_map(|own| own.serving.keys().cloned()).collect(),
        preferred: main.preferred.clone(),
        algorithm: 0,
        has_affinity: main.has_affinity,
        wait_seconds: main.wait_seconds.unwrap_or(0),
        max_requests: MaxRequests::default(),
        is_guarded: false,
        wakes: main.wakes,
        ends_connections: main.serving.is_empty() && main.is_changing && !main.is_withdrawn,
        is_same_at_all_members: true,
    }
}
