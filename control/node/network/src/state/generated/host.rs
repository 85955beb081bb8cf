//! A host in memory, which executes commands and checks the network's invariants after each.
use crate::{
    plane::OVERLAY,
    state::{
        AttachedLinks, Command, Depth, HostReading, Inventory, NodeState, Object, Outcome,
        OwnSettings, Reading, Step, Update,
    },
};
use ipnetwork::IpNetwork;
use shoal_lb::{
    ClientRules, EgressPolicy, HOST_VETH_MACS, LbTable, MasqueradeSettings, Post, Role, Survey,
};
use shoal_links::{HOST_VETH, HOST_VETH_MTU, HOST_VETH_PEER, LinkState, Uplink, host_ifname};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The task whose service has an egress allowlist.
pub(super) const GUARDED: &str = "t";

#[derive(Default)]
pub(super) struct Host {
    pub(super) links: BTreeMap<String, LinkState>,
    last_index: u32,
    pub(super) uplink: String,
    /// The index of the interface that each post's programs are attached to. 0: none.
    pub(super) posts: BTreeMap<Post, u32>,
    pub(super) lacks_pins: bool,
    pub(super) lacks_socket_programs: bool,
    pub(super) is_loopback_open: bool,
    pub(super) own: OwnSettings,
    /// The index in each container's record.
    pub(super) records: BTreeMap<String, u32>,
    /// The update that `shoal net` got last.
    tunnel: Option<Arc<Update>>,
    egress: BTreeMap<u32, EgressPolicy>,
    client_rules: Vec<ClientRules>,
    /// The load balancer's table, and the lists of clients that belong to it.
    pub(super) maps: LbTable,
    rules_of_maps: Option<ClientRules>,
    pub(super) repairs: Vec<Object>,
}

impl Host {
    pub(super) fn new() -> Host {
        let mut host = Host { uplink: "eth0".into(), ..Host::default() };
        for ifname in ["lo", "eth0", OVERLAY] {
            host.add_link(ifname, 1_500);
        }
        host
    }

    /// Adds a link that is up, in place of one with the same name. Returns its index.
    pub(super) fn add_link(&mut self, ifname: &str, mtu: u32) -> u32 {
        self.last_index += 1;
        let link = LinkState { ifindex: self.last_index, is_up: true, mtu, mac: None };
        self.links.insert(ifname.to_owned(), link);
        link.ifindex
    }

    /// As in the kernel, a link that goes down or away takes its routes with it.
    pub(super) fn damage_link(&mut self, ifname: &str, is_removed: bool) {
        if [HOST_VETH, HOST_VETH_PEER].contains(&ifname) {
            self.own.routes.clear();
            self.own.has_next_hops = false;
            if is_removed {
                self.own.gateways.clear();
                self.links.retain(|name, _| ![HOST_VETH, HOST_VETH_PEER].contains(&name.as_str()));
            }
        }
        if is_removed {
            self.links.remove(ifname);
        } else if let Some(link) = self.links.get_mut(ifname) {
            link.is_up = false;
        }
    }

    pub(super) fn is_attached(&self, role: Role, ifname: &str) -> bool {
        let attached = self.posts.get(&Post { role, ifname: ifname.to_owned() });
        self.links.get(ifname).is_some_and(|link| attached == Some(&link.ifindex))
    }

    pub(super) fn execute(&mut self, command: &Command, state: &NodeState) -> Outcome {
        let outcome = match command {
            Command::Read(depth) => Some(Outcome::Read(Box::new(self.read(*depth, state)))),
            Command::Restore { object, is_repair, .. } => {
                let outcome = self.restore(object, state);
                self.repairs.extend((*is_repair && outcome.is_some()).then(|| object.clone()));
                outcome
            }
            Command::Remove(object) => {
                self.remove(object);
                Some(Outcome::Done)
            }
            Command::AttachXdp { .. } => Some(Outcome::Done),
            Command::SetMtu { container, mtu } => {
                self.links.get_mut(&host_ifname(container)).map(|link| {
                    link.mtu = *mtu;
                    Outcome::Done
                })
            }
            Command::WriteRecord { container } => {
                self.restore(&Object::Record { container: container.clone() }, state)
            }
            Command::ReadPolicies => Some(Outcome::Policies(self.egress.clone())),
            Command::Apply(step, update) => {
                self.apply(*step, update);
                Some(Outcome::Done)
            }
        };
        self.check_invariants();
        outcome.unwrap_or_else(|| Outcome::Failed("no such device".to_owned()))
    }

    fn check_invariants(&self) {
        let guarded = self.maps.endpoints.iter().filter(|one| one.task.as_deref() == Some(GUARDED));
        for veth in guarded.filter_map(|endpoint| endpoint.local.as_ref()) {
            assert!(self.egress.contains_key(&veth.ifindex), "a task runs without its allowlist");
        }
        let has_rules = self.rules_of_maps.iter().all(|rules| self.client_rules.contains(rules));
        assert!(has_rules, "a port is published without its list of clients");
    }

    fn read(&self, depth: Depth, state: &NodeState) -> Reading {
        let link = self.links[&self.uplink];
        let uplink = Uplink {
            ifname: self.uplink.clone(),
            ifindex: link.ifindex,
            mtu: link.mtu,
            device: true,
            has_generic_xdp: false,
            ethernet: true,
        };
        let host_veth = self.links.get(HOST_VETH).filter(|_| depth == Depth::Host);
        let host = host_veth.map(|host_veth| HostReading {
            links: AttachedLinks::new(&[], &uplink),
            uplink,
            address: [192, 0, 2, 1].into(),
            own_ifindex: link.ifindex,
            addresses: [[192, 0, 2, 1].into()].into_iter().chain(state.arriving.clone()).collect(),
            masquerade: MasqueradeSettings {
                host_veth_ifindex: host_veth.ifindex,
                ..MasqueradeSettings::default()
            },
            free_gateways: state.gateways.clone(),
            own: self.own.clone(),
        });
        let names = state.link_names(host.as_ref());
        let mut links = self.links.clone();
        links.retain(|ifname, _| names.contains(ifname));
        let posts = self.posts.keys().map(|post| {
            let is_whole =
                names.contains(&post.ifname) && self.is_attached(post.role, &post.ifname);
            (post.clone(), is_whole)
        });
        let inventory = Inventory {
            links,
            balancer: Survey {
                lacks_pins: self.lacks_pins,
                lacks_socket_programs: self.lacks_socket_programs,
                posts: posts.collect(),
            },
            is_loopback_open: self.is_loopback_open,
            records: self.records.keys().cloned().collect(),
            ..Inventory::default()
        };
        Reading { host, inventory }
    }

    /// `None` if something that it needs is gone.
    fn restore(&mut self, object: &Object, state: &NodeState) -> Option<Outcome> {
        match object {
            Object::Pins => self.lacks_pins = false,
            Object::Loopback => {
                self.is_loopback_open = true;
                self.links.get_mut("lo")?.is_up = true;
            }
            Object::SocketPrograms => self.lacks_socket_programs = false,
            Object::HostVeth => {
                for (end, mac) in [HOST_VETH_PEER, HOST_VETH].into_iter().zip(HOST_VETH_MACS) {
                    let kept = self.links.get(end).map(|link| link.ifindex);
                    let ifindex = kept.unwrap_or_else(|| self.add_link(end, HOST_VETH_MTU));
                    self.links.insert(
                        end.into(),
                        LinkState { ifindex, is_up: true, mtu: HOST_VETH_MTU, mac: Some(mac) },
                    );
                }
                self.own.has_next_hops = true;
            }
            Object::NextHops => self.own.has_next_hops = self.links.get(HOST_VETH_PEER)?.is_up,
            Object::Gateway(gateway) => {
                self.links.get(HOST_VETH_PEER).filter(|_| self.own.has_next_hops)?;
                self.own.gateways.insert(*gateway);
                self.own.routes.insert(subnet_of(*gateway));
            }
            Object::DefaultRoutes => {
                let uplink = self.links[&self.uplink].ifindex;
                self.own.default_links.retain(|ifindex| *ifindex == uplink);
            }
            Object::Rules(set) => drop(self.own.rules.insert(*set, true)),
            Object::Programs { post, .. } => {
                self.posts.insert(post.clone(), self.links.get(&post.ifname)?.ifindex);
            }
            Object::Overlay { settings, .. } => self.set_up_overlay(settings.mtu, settings.address),
            Object::Veth { container } => {
                let endpoint = state.local.get(container)?;
                let ifindex = self.add_link(&endpoint.host_ifname, endpoint.mtu);
                self.damage_link(&endpoint.host_ifname, false);
                return Some(Outcome::VethCreated { ifindex });
            }
            Object::VethEnd { container, ifindex, mtu } => {
                let ifname = host_ifname(container);
                let link = self.links.get_mut(&ifname).filter(|link| link.ifindex == *ifindex)?;
                *link = LinkState { is_up: true, mtu: *mtu, ..*link };
                // Another program may have detached them since the reading, which leaves an entry.
                let attached = self.posts.get(&Post { role: Role::Container, ifname });
                let had_programs = attached == Some(ifindex) || attached == Some(&0);
                assert!(had_programs, "a container's packets reach the host unchecked");
            }
            Object::Record { container } => {
                self.records
                    .extend(state.local.get(container).map(|own| (container.clone(), own.ifindex)));
            }
            Object::ControlVeth | Object::CheckResults => unreachable!("this node has none"),
        }
        Some(Outcome::Done)
    }

    fn remove(&mut self, object: &Object) {
        match object {
            Object::Gateway(gateway) => {
                self.own.gateways.remove(gateway);
                self.own.routes.remove(&subnet_of(*gateway));
            }
            Object::Rules(set) => drop(self.own.rules.remove(set)),
            Object::Programs { post, .. } => drop(self.posts.remove(post)),
            _ => unreachable!("{object} is never surplus"),
        }
    }

    fn set_up_overlay(&mut self, mtu: u32, address: Option<std::net::IpAddr>) {
        let link = self.links.get_mut(OVERLAY).expect("a new process replaces the device at once");
        *link = LinkState { is_up: true, mtu, ..*link };
        self.own.overlay_addresses = BTreeSet::from_iter(address);
    }

    fn apply(&mut self, step: Step, update: &Arc<Update>) {
        let Update { next, clients, policies, .. } = &**update;
        let containers = &policies.kernel.containers;
        match step {
            Step::Net => {
                self.set_up_overlay(next.node.overlay_mtu, next.table.overlay.map(Into::into));
                self.tunnel = Some(Arc::clone(update));
            }
            Step::EnforceEgress => {
                self.egress
                    .extend(containers.iter().filter_map(|(veth, own)| Some((*veth, (*own)?))));
            }
            Step::AddClientRules => self.client_rules.push(clients.clone()),
            Step::Balance => {
                let has_peers =
                    self.tunnel.as_ref().is_some_and(|known| Arc::ptr_eq(known, update));
                assert!(has_peers, "the maps have endpoints that the tunnel does not reach");
                self.maps = next.whole_lb_table();
                self.rules_of_maps = Some(clients.clone());
            }
            Step::RetainEgress => self.egress.retain(|veth, _| containers.contains_key(veth)),
            Step::RetainClientRules => self.client_rules.retain(|rules| rules == clients),
            _ => {}
        }
    }
}

pub(super) fn subnet_of(gateway: IpNetwork) -> IpNetwork {
    IpNetwork::new(gateway.network(), gateway.prefix()).expect("the prefix is valid")
}
