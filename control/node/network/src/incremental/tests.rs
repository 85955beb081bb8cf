use super::*;
use crate::tables::{backends, callers, requests};
use shoal_lb::{Change, Contents, HttpPorts, contents, incremental, plan};
use shoal_model::{Canary, NetAddresses, PublishedPort, TableNetwork};

impl Input {
    fn difference(&self, next: &Input) -> Option<(LbTable, LbTable)> {
        Some(Part::between(self, next, &mut Index::default())?.lb.into())
    }
}

fn at(network: &str, third: u8, host: u8) -> NetAddresses {
    let v4 = [10, 0, third, host].into();
    NetAddresses { network_id: network.into(), v4, v6: None, aliases: vec![] }
}

fn service(number: u8, tasks: u8) -> TableService {
    let task = |slot: u8| TableTask {
        id: format!("t{number}.{slot}"),
        name: format!("s{number}.{slot}"),
        host_names: Vec::new(),
        slot: slot.into(),
        node_id: "other".into(),
        serving: true,
        ended: false,
        admission: Default::default(),
        networks: vec![at("app", 1, number * 16 + slot)],
    };
    TableService {
        id: format!("s{number:x}"),
        name: format!("s{number}"),
        vips: vec![at("app", 1, number * 16 + 15)],
        ports: vec![],
        options: ServiceOptions::default(),
        tasks: (0..tasks).map(task).collect(),
    }
}

fn input(services: Vec<TableService>) -> Input {
    let network = TableNetwork {
        id: "app".into(),
        name: "app".into(),
        ingress: false,
        internal: false,
        subnet: "10.0.1.0/24".parse().unwrap(),
        subnet6: None,
        overlays: vec![],
        multicast_rate: 0,
        trust: None,
    };
    let table = NodeTable {
        networks: vec![network].into(),
        services: services.into(),
        ..NodeTable::default()
    };
    Input { table: Arc::new(table), ..Input::default() }
}

#[test]
fn a_tasks_ports_reject_new_clients_until_an_assignment_has_brought_its_policy() {
    let mut node = input(vec![]);
    Arc::make_mut(&mut node.local).insert("t1.1".into(), endpoint(at("app", 1, 17)));
    assert!(node.whole_lb_table().withdrawn.contains("t1.1"));
    node.generation = 1;
    assert!(node.whole_lb_table().withdrawn.is_empty());
}

#[test]
fn only_the_services_that_differ_are_written_and_that_is_enough() {
    let old = input((0..6).map(|number| service(number, 3)).collect());
    let new = input((0..6).map(|n| service(n, if n == 4 { 5 } else { 3 })).collect());
    let (before, after) = old.difference(&new).unwrap();
    let vips: Vec<&str> = after.vips.iter().map(|vip| vip.service.as_str()).collect();
    assert_eq!(vips, ["s4"]);
    let present = contents(&old.lb_table(), &Contents::default()).unwrap();
    let partial = plan(&contents(&before, &present).unwrap(), &contents(&after, &present).unwrap());
    assert_eq!(partial, plan(&present, &contents(&new.lb_table(), &present).unwrap()));
}

fn peer(id: &str, host: u8) -> TablePeer {
    TablePeer {
        node_id: id.into(),
        hostname: id.into(),
        public_key: id.into(),
        endpoint: ([192, 0, 2, host], 51_820).into(),
        overlay: [10, 0, 0, host].into(),
        accepts_aes: true,
        drain_addr: None,
        other_endpoints: Vec::new(),
        control_port: None,
        no_relay: false,
        allowed_ips: vec![],
    }
}

fn endpoint(at: NetAddresses) -> LocalEndpoint {
    LocalEndpoint {
        mtu: 1_420,
        max_mtu: None,
        netns: "/run/netns/t".into(),
        netns_cookie: 7,
        host_ifname: "shv-t".into(),
        ifindex: 7,
        mac: [2; 6],
        host_mac: [4; 6],
        networks: vec![at],
        ports: vec![],
        resolvers: vec![],
        outside: vec![],
        attachments: None,
        serving: false,
        container: None,
        children: vec![],
    }
}

/// The changes by the partial tables, and those by the complete ones.
fn changes(old: &Input, new: &Input) -> [Vec<Change>; 2] {
    let (before, after) = old.difference(new).unwrap();
    let present = contents(&old.lb_table(), &Contents::default()).unwrap();
    let partial = plan(&contents(&before, &present).unwrap(), &contents(&after, &present).unwrap());
    [partial, plan(&present, &contents(&new.lb_table(), &present).unwrap())]
}

#[test]
fn a_node_without_tasks_is_still_there_and_so_is_a_container_that_is_being_stopped() {
    let mut old = input((0..6).map(|number| service(number, 3)).collect());
    let table = Arc::make_mut(&mut old.table);
    table.networks[0].ingress = true;
    table.services[4].tasks[2].node_id = "third".into();
    table.peers = [("other", 2), ("third", 3)].map(|(id, host)| peer(id, host)).to_vec().into();
    Arc::make_mut(&mut old.local).insert("t4.1".into(), endpoint(at("app", 1, 65)));
    let mut new = old.clone();
    // The task on the third node is gone. So is the local one, whose container still runs.
    Arc::make_mut(&mut new.table).services[4].tasks.truncate(1);
    let [partial, full] = changes(&old, &new);
    assert!(!partial.is_empty());
    assert_eq!(partial, full);
}

#[test]
fn a_change_of_one_member_reaches_the_vips_of_its_whole_group() {
    let labels = [("shoal.lb.check", "tcp:1"), ("shoal.lb.group", "db")];
    let labels = labels.map(|(label, value)| (label.to_owned(), value.to_owned())).into();
    let mut services = Vec::from_iter((0..6).map(|number| service(number, 1)));
    for member in &mut services[..3] {
        member.options = ServiceOptions::from_accepted_labels(&labels);
    }
    let old = input(services);
    let edits: [fn(&mut TableService); 2] = [
        |member| member.tasks[0].admission.is_withdrawn = true,
        |member| member.options = ServiceOptions::default(),
    ];
    for edit in edits {
        let mut new = old.clone();
        edit(&mut Arc::make_mut(&mut new.table).services[1]);
        assert_eq!(new.lb_table().vips[0].backends.len(), 2);
        let [partial, full] = changes(&old, &new);
        assert_eq!(partial, full);
    }
}

#[test]
fn tasks_come_and_go_beside_policies_and_canaries_without_the_complete_table() {
    let mut services: Vec<_> = (0..15).map(|number| service(number, 2)).collect();
    for (guarded, from) in [(1, "s2"), (3, "s9"), (5, "outside")] {
        services[guarded].options.allow_from = Some(vec![from.into()]);
    }
    for (canary, of) in [(4, "s3"), (5, "s3"), (6, "s5"), (7, "missing")] {
        services[canary].options.canary = Some(Canary { of: of.into(), weight: 10, header: None });
    }
    services[8].options.affinity = Some(60);
    let mut old = input(services);
    Arc::make_mut(&mut old.local).insert("t9.1".into(), endpoint(at("app", 1, 145)));
    let present = contents(&old.lb_table(), &Contents::default()).unwrap();
    for (number, tasks) in (0..15).flat_map(|number| [(number, 0), (number, 3)]) {
        let mut new = old.clone();
        Arc::make_mut(&mut new.table).services[usize::from(number)].tasks =
            service(number, tasks).tasks;
        let (before, after) = old.difference(&new).unwrap();
        let (before, after) = incremental(&present, &before, &after).expect("it is enough");
        let full = plan(&present, &contents(&new.lb_table(), &present).unwrap());
        assert_eq!(plan(&before, &after), full, "{tasks} tasks of s{number}");
    }
    let mut renamed = old.clone();
    Arc::make_mut(&mut renamed.table).services[2].name = "other".into();
    assert!(old.difference(&renamed).is_none(), "a policy names it");
}

#[test]
fn what_concerns_all_or_others_is_written_whole() {
    let old = input((0..6).map(|number| service(number, 3)).collect());
    let mut new = old.clone();
    Arc::make_mut(&mut new.node).overlay_mtu = 1_300;
    assert!(old.difference(&new).is_none(), "the node itself");
    let mut services = Vec::from_iter(old.table.services.iter().cloned());
    services[1].options.allow_from = Some(vec!["s2".into()]);
    assert!(old.difference(&input(services)).is_none(), "a policy");
    let many = |name: &str| {
        let one =
            |n| TableService { id: format!("{n:03}"), name: format!("{name}{n}"), ..service(0, 0) };
        input((0..=FEW).map(one).collect())
    };
    assert!(many("a").difference(&many("b")).is_none(), "most");
}

/// Services that are related in every way, on a node with a proxy and an unresponsive peer.
fn related() -> Input {
    let mut services: Vec<_> = (0..15).map(|number| service(number, 0)).collect();
    let http = [(shoal_model::HTTP_PORTS_LABEL.to_owned(), "80".to_owned())].into();
    for (number, service) in (0..).zip(&mut services).step_by(3) {
        service.options = ServiceOptions::from_accepted_labels(&http);
        service.options.networks = vec!["app".into()];
        service.ports = vec![PublishedPort { protocol: 6, target: 80, published: 8_000 + number }];
    }
    for (guarded, from) in [(1, "s2"), (3, "s9"), (5, "outside")] {
        services[guarded].options.allow_from = Some(vec![from.into()]);
    }
    for (canary, of) in [(4, "s3"), (5, "s3"), (6, "s5"), (7, "missing")] {
        services[canary].options.canary = Some(Canary { of: of.into(), weight: 10, header: None });
    }
    for (number, alias) in [(8, "db"), (9, "DB"), (10, "tasks.s11")] {
        services[number].vips[0].aliases = vec![alias.into()];
    }
    for (number, service) in services.iter_mut().enumerate().skip(7) {
        service.options.stack = Some(format!("stack{}", number / 4));
        service.options.stack_networks = vec!["app".into()];
    }
    let mut input = input(services);
    let table = Arc::make_mut(&mut input.table);
    let subnet = "10.0.0.0/22".parse().unwrap();
    let ingress =
        TableNetwork { id: "in".into(), ingress: true, subnet, ..table.networks[0].clone() };
    table.networks.push(ingress);
    table.peers = vec![peer("a", 2), peer("b", 3)].into();
    let node = Arc::make_mut(&mut input.node);
    node.silent.insert("b".to_owned(), shoal_decisions::traffic::Silence::Brief);
    (node.node_id, node.proxies.networks) = ("here".into(), ["app".to_owned()].into());
    input
}

/// Changes a task, a container or a peer.
fn step(input: &mut Input, below: &mut impl FnMut(u8) -> u8) {
    let (table, local) = (Arc::make_mut(&mut input.table), Arc::make_mut(&mut input.local));
    let (number, slot) = (below(15), below(4));
    let (mut task, host) = (service(number, 4).tasks.remove(slot.into()), number * 16 + slot);
    task.node_id = ["here", "a", "b", "c"][usize::from(slot)].into();
    task.networks.push(at("in", 2, host));
    task.serving = below(3) > 0;
    task.host_names
        .extend(["Same", "same", "s12"].get(usize::from(below(20))).map(|n| (*n).into()));
    match below(8) {
        0 => table.peers.set("c", task.serving.then(|| peer("c", 4))),
        1 if slot == 0 => drop(local.remove(&task.id)),
        2..5 if slot == 0 => {
            let (ifindex, netns_cookie) = (u32::from(host) + 1, host.into());
            let TableTask { id, networks, serving, .. } = task;
            let rest = endpoint(at("app", 1, host));
            local.insert(id, LocalEndpoint { ifindex, netns_cookie, networks, serving, ..rest });
        }
        choice => {
            let tasks = &mut table.services[number.into()].tasks;
            tasks.retain(|other| other.id != task.id);
            tasks.extend((choice < 7).then_some(task));
        }
    }
}

#[test]
fn the_part_of_any_change_of_tasks_makes_every_table_the_next_one() {
    let mut state = 1_u64;
    let mut below = |bound: u8| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((state >> 33) % u64::from(bound)) as u8
    };
    let (mut new, mut index, mut sizes) = (related(), Index::default(), 0);
    let routed = ["s1", "s3", "s4", "s9"].map(|id| (id.to_owned(), "app".to_owned())).into();
    for round in 0..500 {
        let old = new.clone();
        (0..=round % 2).for_each(|_| step(&mut new, &mut below));
        let part = Part::between(&old, &new, &mut index).unwrap();
        assert!(part.is_of_tasks);
        sizes += part.after.table.services.len();

        let present = contents(&old.lb_table(), &Contents::default()).unwrap();
        let (before, after) =
            incremental(&present, &part.lb[0], &part.lb[1]).expect("it is enough");
        let whole = plan(&present, &contents(&new.lb_table(), &present).unwrap());
        assert_eq!(plan(&before, &after), whole, "round {round}");

        let [mut net, next, before, after] =
            [&old, &new, &part.before, &part.after].map(Input::net_table);
        net.names.apply(before.names.change_to(&after.names));
        net.zone.apply(before.zone.change_to(&after.zone));
        net.peers.retain(|peer| !before.peers.contains(peer));
        net.peers.extend(after.peers);
        net.peers.sort_by_key(|peer| peer.overlay);
        let is_kept = |task: &String| {
            let [old, new] = [&before.endpoints, &after.endpoints]
                .map(|all| all.iter().find(|endpoint| endpoint.task == *task));
            old == new
        };
        net.endpoints.retain(|endpoint| is_kept(&endpoint.task));
        net.endpoints.extend(after.endpoints.iter().filter(|new| !is_kept(&new.task)).cloned());
        net.endpoints.sort_by_key(|endpoint| endpoint.task.clone());
        assert_eq!(net, next, "round {round}");

        let Input { node, local, .. } = &new;
        let mut tasks = backends(&routed, &old.balanced(), node, &old.local);
        tasks.extend(backends(&part.routed(&routed), &part.balanced, node, local));
        assert_eq!(tasks, backends(&routed, &new.balanced(), node, local), "round {round}");

        let mut known = requests(&old.balanced(), node, &old.local, &HttpPorts::new());
        let next = requests(&new.balanced(), node, local, &known.ports);
        known.mesh.extend(requests(&part.balanced, node, local, &known.ports).mesh);
        let mut found = callers(&part.balanced, local, &known.networks);
        found.sort_by_key(|caller| caller.service.clone());
        assert_eq!((known.mesh, found), (next.mesh, next.callers), "round {round}");
    }
    assert!(sizes < 500 * 6, "the parts have {sizes} services in all");
}
