//! Draws events, damage to every owned object and failures of any command, without I/O. The node must
//! keep the invariants after each command, and converge when it is left alone.
mod host;

use super::{
    CheckState, Command, Depth, NodeState, Object, Outcome, PlaneNode,
    repairs::{MAX_PAUSE, PROMPT_REPAIRS},
    rounds::pause_after,
};
use crate::{
    EdgeConfig, HostFirewall, PortBinding,
    checks::KnownResults,
    plane::OVERLAY,
    policies::tests::assigned,
    tables::{
        Endpoints, LocalEndpoint,
        tests::{attached_endpoint, table, task},
    },
};
use host::{GUARDED, Host, subnet_of};
use ipnetwork::IpNetwork;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IteratorRandom as _};
use shoal_decisions::traffic::Silence;
use shoal_lb::{Post, Role};
use shoal_links::{HOST_VETH, HOST_VETH_PEER, RuleSet, host_ifname};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::{Duration, Instant},
};

const SEEDS: u64 = 150;
const STEPS: u32 = 300;
const CONTAINERS: [&str; 3] = [GUARDED, "u", "v"];
const SECOND: Duration = Duration::from_secs(1);

struct Node {
    state: NodeState,
    host: Host,
    now: Instant,
    next_tick: Instant,
    /// A command that the host has executed, and whose outcome the state has yet to get.
    running: Option<(Command, Outcome)>,
    /// The version that must include each arriving address.
    awaited: BTreeMap<IpAddr, u64>,
}

impl Node {
    fn new() -> Node {
        let data_path_addr = [192, 0, 2, 1].into();
        let member = PlaneNode::Member { node_id: "n1".into(), data_path_addr, own_ports: vec![] };
        let edge = EdgeConfig { firewall: HostFirewall::On, ..EdgeConfig::default() };
        let checks = CheckState::new(KnownResults::default(), "n1", 0);
        let state = NodeState::new(member, edge, Endpoints::new(), checks);
        let now = Instant::now();
        let mut node = Node {
            state,
            host: Host::new(),
            now,
            next_tick: now,
            running: None,
            awaited: BTreeMap::new(),
        };
        let labels = serde_json::json!({
            shoal_labels::ALLOW_TO: "192.0.2.9",
            shoal_labels::ALLOW_CLIENTS: "192.0.2.7",
        });
        node.state.handle_task_policies(&assigned(Some(labels.clone())));
        node.state.handle_task_clients(&assigned(Some(labels)));
        node.report_net();
        node.state.handle_table(1, &table(vec![]));
        node
    }

    /// A node that has one container, and has nothing left to do.
    fn running() -> Node {
        let mut node = Node::new();
        node.run_for(SECOND);
        node.attach(GUARDED);
        node.run_for(SECOND * 10);
        node
    }

    fn report_net(&mut self) {
        let ifindex = self.host.links[OVERLAY].ifindex;
        let status = shoal_net::NetStatus { pid: ifindex, ifindex, ..Default::default() };
        self.state.handle_net(status.into());
    }

    fn attach(&mut self, id: &str) {
        let ifname = host_ifname(id);
        let ifindex = self.host.add_link(&ifname, 1_420);
        self.host.posts.insert(Post { role: Role::Container, ifname: ifname.clone() }, ifindex);
        self.host.records.insert(id.to_owned(), ifindex);
        let number = id.as_bytes()[0];
        let endpoint = LocalEndpoint {
            host_ifname: ifname,
            ifindex,
            networks: task(id, "n1", true, number).networks,
            ports: vec![PortBinding {
                protocol: 6,
                published: number.into(),
                target: 80,
                host_ip: None,
            }],
            ..attached_endpoint()
        };
        self.state.handle_attached(id, endpoint);
    }

    fn detach(&mut self, id: &str) {
        self.state.handle_detaching(id);
        let ifname = host_ifname(id);
        self.host.links.remove(&ifname);
        self.host.posts.remove(&Post { role: Role::Container, ifname });
        self.host.records.remove(id);
        self.state.handle_detached(id);
    }

    /// Executes a command, or hands over the outcome of the last one. Returns whether there was any.
    fn step(&mut self, fails: impl FnOnce(&Command) -> bool) -> bool {
        if let Some((command, outcome)) = self.running.take() {
            self.state.handle_outcome(command, outcome, self.now);
            for (address, version) in &self.awaited {
                let is_served = self.host.maps.node.addresses.contains(address);
                assert!(is_served || self.state.completed < *version, "an update ends too early");
            }
            return true;
        }
        let command = self.state.poll_command().or_else(|| {
            self.state.handle_timeout(self.now);
            self.state.poll_command()
        });
        let Some(command) = command else { return false };
        let outcome = if fails(&command) {
            Outcome::Failed("refused".to_owned())
        } else {
            self.host.execute(&command, &self.state)
        };
        self.running = Some((command, outcome));
        true
    }

    fn advance(&mut self, time: Duration) {
        self.now += time;
        while self.next_tick <= self.now {
            self.state.handle_tick(self.now);
            self.next_tick += SECOND;
        }
    }

    /// `meddle` comes before each command, and may make it fail.
    fn run_beside(&mut self, time: Duration, mut meddle: impl FnMut(&Command) -> bool) {
        let end = self.now + time;
        while self.now < end {
            let mut steps = 0;
            while self.step(&mut meddle) {
                steps += 1;
                assert!(steps < 2_000, "the node never rests");
            }
            let due = self
                .state
                .poll_timeout(self.now)
                .map_or(self.next_tick, |due| due.min(self.next_tick));
            assert!(due > self.now || due == self.next_tick, "the executor would spin");
            self.advance(due - self.now);
        }
    }

    fn run_for(&mut self, time: Duration) {
        self.run_beside(time, |_| false);
    }

    /// Something that happens to a healthy node.
    fn draw_event(&mut self, random: &mut StdRng) {
        let id = CONTAINERS[random.random_range(0..CONTAINERS.len())];
        match random.random_range(0..10) {
            0 | 1 if !self.state.local.contains_key(id) && self.state.completed > 0 => {
                self.attach(id)
            }
            0 => self.detach(id),
            1 => self.state.handle_exit(id),
            2 | 3 => {
                let mut tasks = vec![task("far", "n2", random.random(), 12)];
                tasks
                    .extend(CONTAINERS.map(|id| task(id, "n1", random.random(), id.as_bytes()[0])));
                self.state.handle_table(self.state.generation + 1, &table(tasks));
            }
            4 => {
                let silent = BTreeSet::from_iter(random.random::<bool>().then(|| "k".to_owned()));
                self.state.handle_silent_peers(&silent, self.now);
            }
            5 => {
                let gateway =
                    IpNetwork::new([172, random.random_range(18..21), 0, 1].into(), 16).unwrap();
                if !self.state.gateways.remove(&gateway) {
                    self.state.gateways.insert(gateway);
                }
                self.state.request_update();
            }
            6 => {
                let address = IpAddr::from([198, 51, 100, random.random()]);
                self.state.handle_arriving(address);
                self.awaited.insert(address, self.state.request_update());
            }
            7 => {
                self.host.links.remove(&self.host.uplink);
                self.host.uplink = format!("eth{}", random.random_range(0..2));
                let uplink = self.host.uplink.clone();
                self.host.add_link(&uplink, [1_400, 1_500][random.random_range(0..2)]);
                self.state.handle_notice(Depth::Host);
            }
            8 => {
                self.host.add_link(OVERLAY, 1_420);
                self.report_net();
            }
            _ => self.advance(Duration::from_millis(random.random_range(0..3_000))),
        }
    }

    /// What another program does. Half of the kernel's notices get lost.
    fn draw_damage(&mut self, random: &mut StdRng) {
        let host = &mut self.host;
        let own = host.links.keys().filter(|ifname| ifname.starts_with("sh"));
        let ifname = own.choose(random).expect("there is an overlay device").clone();
        match random.random_range(0..13) {
            12 => drop(host.own.default_links.insert(host.links[&ifname].ifindex)),
            11 => host.links.get_mut(&ifname).unwrap().mac = Some([2; 6]),
            10 => host.damage_link("lo", false),
            0 => host.damage_link(&ifname, false),
            1 => host.damage_link(&ifname, ifname != OVERLAY),
            2 => host.links.get_mut(&ifname).unwrap().mtu = 1_280,
            3 => host
                .posts
                .values_mut()
                .choose(random)
                .into_iter()
                .for_each(|attached| *attached = 0),
            4 => host.lacks_pins = true,
            5 => host.records.clear(),
            6 => host.own.rules = [(RuleSet::Egress, true)].into(),
            7 => host.own.routes.clear(),
            8 => {
                host.own.gateways.clear();
                host.own.routes.clear();
                host.own.overlay_addresses.clear();
                host.own.has_next_hops = false;
            }
            _ => {
                host.is_loopback_open = false;
                host.lacks_socket_programs = true;
            }
        }
        if random.random() {
            self.state.handle_notice(Depth::Host);
        }
    }

    fn assert_converged(&self) {
        let Node { state, host, .. } = self;
        assert_eq!(state.completed, state.version);
        assert_eq!(state.applied_generation, state.generation);
        assert_eq!(state.last_error, None);
        assert_eq!(state.unrepaired().count(), 0);
        assert!(!host.lacks_pins && !host.lacks_socket_programs && host.is_loopback_open);
        assert!(host.own.has_next_hops);
        assert_eq!(host.own.rules, [(RuleSet::PublishedPorts, true)].into());
        assert_eq!(host.own.gateways, state.gateways);
        assert_eq!(host.own.routes, state.gateways.iter().copied().map(subnet_of).collect());
        assert_eq!(host.own.overlay_addresses, [IpAddr::from([10, 0, 0, 2])].into());
        let mtu = host.links[&host.uplink].mtu - 80;
        assert_eq!(host.links[OVERLAY].mtu, mtu);
        let own = ["lo", OVERLAY, HOST_VETH, HOST_VETH_PEER];
        assert!(own.iter().all(|own| host.links[*own].is_up));
        assert!(own.iter().all(|own| !host.own.default_links.contains(&host.links[*own].ifindex)));
        let macs = [HOST_VETH_PEER, HOST_VETH].map(|end| host.links[end].mac);
        assert_eq!(macs, shoal_lb::HOST_VETH_MACS.map(Some));
        let of_host = [
            (Role::Overlay, OVERLAY),
            (Role::Outgoing, &host.uplink),
            (Role::Uplink, &host.uplink),
            (Role::OtherExit, HOST_VETH),
            (Role::Loopback, "lo"),
        ];
        assert!(of_host.iter().all(|(role, ifname)| host.is_attached(*role, ifname)));
        assert_eq!(
            host.posts.keys().filter(|post| post.role != Role::Container).count(),
            of_host.len()
        );
        let node = &host.maps.node;
        assert_eq!(node.overlay_ifindex, host.links[OVERLAY].ifindex);
        assert_eq!(node.uplink_ifindex, host.links[&host.uplink].ifindex);
        let masquerade = node.masquerade.as_ref().unwrap();
        assert_eq!(masquerade.host_veth_ifindex, host.links[HOST_VETH].ifindex);
        assert!(masquerade.asks_firewall);
        for (id, endpoint) in state.local.iter().filter(|(_, endpoint)| endpoint.serving) {
            let link = host.links[&endpoint.host_ifname];
            assert!(link.is_up && host.is_attached(Role::Container, &endpoint.host_ifname));
            assert_eq!(link.mtu, mtu);
            assert!(!host.own.default_links.contains(&link.ifindex));
            assert_eq!(host.records.get(id), Some(&link.ifindex));
            let entry = host.maps.endpoints.iter().find(|entry| entry.task.as_ref() == Some(id));
            assert_eq!(
                entry.and_then(|entry| Some(entry.local.as_ref()?.ifindex)),
                Some(link.ifindex)
            );
        }
    }
}

/// Runs a node through a drawn history, and then leaves it alone.
fn history(seed: u64, has_damage: bool) -> Node {
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut node = Node::new();
    for _ in 0..STEPS {
        match random.random_range(0..20) {
            0..2 => node.draw_event(&mut random),
            2 if has_damage => node.draw_damage(&mut random),
            _ => {
                if !node.step(|_| random.random_ratio(1, 25)) {
                    node.advance(SECOND / 4);
                }
            }
        }
    }
    node.run_for(SECOND * 65);
    node.assert_converged();
    node
}

#[test]
fn a_node_converges_after_any_damage_and_any_failed_command() {
    let mut repaired = BTreeSet::new();
    for seed in 0..SEEDS {
        repaired.extend(history(seed, true).host.repairs.iter().map(Object::kind));
    }
    assert_eq!(repaired.len(), 7, "every kind but processes is drawn: {repaired:?}");
}

#[test]
fn a_node_that_cannot_read_its_host_for_long_says_so() {
    let is_reading = |command: &Command| matches!(command, Command::Read(_));
    let mut node = Node::running();
    node.state.handle_notice(Depth::Host);
    node.run_beside(SECOND, is_reading);
    assert_eq!(node.state.unrepaired().count(), 0);
    node.run_beside(SECOND * 10, is_reading);
    assert_eq!(node.state.unrepaired().next().unwrap().error, "they cannot be read: refused");
    node.run_for(SECOND * 5);
    assert_eq!(node.state.unrepaired().count(), 0);
}

#[test]
fn a_nodes_own_changes_and_failures_never_count_as_repairs() {
    for seed in 0..SEEDS {
        assert_eq!(history(seed, false).host.repairs, []);
    }
}

#[test]
fn a_removed_veth_gets_its_programs_before_it_comes_up_and_the_tables_follow() {
    let mut node = Node::running();
    let ifname = host_ifname(GUARDED);
    let damaged = [node.host.links[&ifname].ifindex].into();
    node.host.damage_link(&ifname, true);
    node.state.handle_damaged_links(&damaged);
    let mut restored = Vec::new();
    node.run_beside(Duration::from_nanos(1), |command| {
        if let Command::Restore { object, .. } = command {
            restored.push(object.clone());
        }
        false
    });
    assert!(matches!(
        restored[..],
        [Object::Veth { .. }, Object::Programs { .. }, Object::VethEnd { .. }]
    ));
    assert_eq!(node.host.repairs, restored[..1]);
    node.assert_converged();
}

#[test]
fn another_interfaces_damage_causes_no_reading() {
    let mut node = Node::running();
    while node.step(|_| false) {}
    node.state.handle_damaged_links(&[999].into());
    assert_eq!(node.state.poll_timeout(node.now), None);
}

#[test]
fn repairs_back_off_while_another_program_undoes_them_and_are_prompt_again_later() {
    let mut node = Node::running();
    let set_down = |node: &mut Node| {
        node.host.damage_link(OVERLAY, false);
        node.state.handle_notice(Depth::Inventory);
        while node.step(|_| false) {}
        node.host.links[OVERLAY].is_up
    };
    for _ in 0..PROMPT_REPAIRS {
        assert!(set_down(&mut node));
    }
    for _ in 0..3_000 {
        set_down(&mut node);
        node.advance(SECOND / 10);
    }
    let expected = (SECOND * 300).as_secs() / MAX_PAUSE.as_secs();
    assert!((expected..expected + 12).contains(&(node.host.repairs.len() as u64)));
    node.run_for(SECOND * 80);
    node.assert_converged();
    assert!(set_down(&mut node) && set_down(&mut node));
}

#[test]
fn a_container_is_cut_off_only_if_its_veth_stays_lost_and_tables_go_on() {
    let mut node = Node::running();
    let is_for_veth = |command: &Command| matches!(command, Command::Restore { .. });
    for (outage, is_cut_off) in [(SECOND, false), (SECOND * 6, true)] {
        node.host.damage_link(&host_ifname(GUARDED), true);
        node.state.handle_notice(Depth::Inventory);
        node.state.handle_table(
            node.state.generation + 1,
            &table(vec![task("far", "n2", is_cut_off, 12)]),
        );
        node.run_beside(outage, is_for_veth);
        assert_eq!(node.state.cut_off().contains_key(GUARDED), is_cut_off);
        assert_eq!(node.state.applied_generation, node.state.generation);
        node.run_for(MAX_PAUSE * 2);
        assert!(node.state.cut_off().is_empty());
    }
}

#[test]
fn no_table_counts_as_applied_while_the_uplink_never_had_its_programs() {
    let mut node = Node::new();
    node.run_beside(SECOND * 20, |command| {
        matches!(command, Command::Restore { object: Object::Programs { post, .. }, .. } if post.role == Role::Uplink)
    });
    assert_eq!(node.state.completed, 0);
    assert_eq!(node.state.last_error.as_deref(), Some("the BPF programs on eth0: refused"));
}

#[test]
fn a_node_counts_as_lost_after_three_seconds_and_not_after_a_short_failure() {
    let mut node = Node::running();
    node.state.handle_silent_peers(&["k".to_owned()].into(), node.now);
    node.advance(SECOND * 2);
    assert_eq!(node.state.node.silent["k"], Silence::Brief);
    node.advance(SECOND);
    assert_eq!(node.state.node.silent["k"], Silence::Lasting);
}

#[test]
fn only_a_slow_update_delays_the_next_and_at_most_by_its_own_time() {
    for (update, pause) in [(5, 0), (50, 0), (200, 200), (60_000, 500)] {
        assert_eq!(pause_after(Duration::from_millis(update)), Duration::from_millis(pause));
    }
}

#[test]
fn a_helper_that_cannot_start_is_reported_until_it_runs() {
    let mut node = Node::running();
    let reported = |node: &Node| Vec::from_iter(node.state.unrepaired().map(|one| one.error));
    for _ in 0..5 {
        assert_eq!(reported(&node), [""; 0]);
        node.state.handle_net_error("device shoal0 is in use".to_owned());
    }
    assert_eq!(reported(&node), ["device shoal0 is in use"]);
    node.report_net();
    assert_eq!(reported(&node), [""; 0]);
}

#[test]
fn only_the_path_to_another_nodes_task_is_worth_a_measurement_and_only_while_it_responds() {
    let mut node = Node::running();
    let tasks = vec![task("far", "n2", true, 12), task("near", "n1", true, 13)];
    node.state.handle_table(2, &table(tasks));
    let peer = BTreeSet::from(["k".to_owned()]);
    assert_eq!(node.state.responsive_peers_of(&["far", "near"].into()), peer);
    assert_eq!(node.state.responsive_peers_of(&["near", "gone"].into()), BTreeSet::new());
    node.state.handle_silent_peers(&peer, node.now);
    assert_eq!(node.state.responsive_peers_of(&["far"].into()), BTreeSet::new());
    assert_eq!(node.state.silent_peers(), ["n2".to_owned()].into());
}
