//! A database with a standby and backups, a floating address and a receiver of alerts, on hosts that
//! fail. These cores know nothing of tasks and tables, so their world is smaller than that of the other
//! seeds: time goes in ticks, and the managers are one state that has a leader or none.
mod checks;
mod hosts;
mod leader;
mod reboots;

use crate::{OFFLINE, Outcome, rng::Rng, stats::Stats, trace::Trace, world::World};
use hosts::Host;
use leader::Leader;
use shoal_model::{
    Change, DataFormat, Fault, Node, NodeDescription, NodeOverlay, Object, Role, Service, State,
    Timestamp, VolumeClaim,
    backups::{Enable, SETTINGS},
    docker,
    floating::Floating,
    standby::Directions,
};
use std::{collections::BTreeSet, net::IpAddr, time::Duration};

const HOSTS: usize = 4;
const VOLUME: &str = "rows";
const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 100));
/// Ticks of a second with faults, and then without.
const TROUBLED: u64 = 900;
const CALM: u64 = 400;
/// The label `shoal.standby.takeover`.
const OLDEST: Duration = Duration::from_secs(60);

struct Night {
    rng: Rng,
    trace: Trace,
    tick: u64,
    state: State,
    hosts: [Host; HOSTS],
    leader: Option<Leader>,
    /// Directions on their way: the tick of their arrival, and their host.
    late: Vec<(u64, usize, Directions)>,
    /// The alerts that the receiver has, and whether it and the repository answer.
    firing: BTreeSet<(Fault, String)>,
    is_online: bool,
    /// Ticks for which two hosts on the LAN have had the address.
    doubled: u64,
    /// Whether it is an [`OFFLINE`] seed. In the others, a host simply keeps its task.
    has_reboots: bool,
    stats: Stats,
}

pub(crate) fn simulate(seed: u64, print: bool) -> Outcome {
    let mut night = Night::new(seed, print);
    let violation = (1..=TROUBLED + CALM).try_for_each(|tick| {
        night.tick = tick;
        night.disturb();
        night.lead()?;
        night.run_hosts();
        night.check()
    });
    let violation = violation.and_then(|()| night.check_end()).err();
    let mut stats = night.stats;
    (stats.seeds, stats.simulated) = (1, night.tick * 1_000_000_000);
    Outcome { seed, trace: night.trace.hash(), violation, stats }
}

impl Night {
    fn new(seed: u64, print: bool) -> Night {
        let (state, hosts, late, firing) = Default::default();
        let (rng, trace) = (Rng::new(seed), Trace::new(print));
        let mut night = Night {
            rng,
            trace,
            tick: 0,
            state,
            hosts,
            leader: None,
            late,
            firing,
            is_online: true,
            doubled: 0,
            has_reboots: seed & OFFLINE != 0,
            stats: Stats::default(),
        };
        night.apply(vec![night.state.migration(DataFormat::V7)]);
        let model = World::new(1, false).new_node(0, String::new());
        for host in 0..HOSTS {
            let said = NodeDescription { hostname: host.to_string(), ..Default::default() };
            let (volume, service) = (VOLUME.to_owned(), "db".to_owned());
            let claim = (host == 0).then(|| VolumeClaim {
                volume,
                service,
                seen: true,
                ..Default::default()
            });
            night.put(Node {
                id: host.to_string(),
                overlay: NodeOverlay {
                    address: Some([10, 0, 0, host as u8 + 2].into()),
                    ..model.overlay.clone()
                },
                role: Role::Manager,
                manager_addr: Some(String::new()),
                description: Some(said),
                volume_claims: Vec::from_iter(claim),
                ..model.clone()
            });
        }
        night.hosts[0].volume = Some(Default::default());
        night.label(true);
        let address = Floating {
            address: ADDRESS,
            node_label: None,
            cloud: false,
            holder: None,
            macs: Vec::new(),
        };
        night
            .apply(shoal_decisions::floating::create(&night.state, address).expect("it is unused"));
        let enable = Enable {
            repository: Some(Default::default()),
            state: None,
            keep: Some("last=3".to_owned()),
        };
        let settings =
            shoal_decisions::backups::enabled(&night.state, enable).expect("they are complete");
        night.apply(SETTINGS.put(&night.state, "", &settings).expect("the format has records"));
        night
    }

    fn uptime(&self) -> Duration {
        Duration::from_secs(self.tick)
    }

    fn now(&self) -> Timestamp {
        Timestamp(0).after(self.uptime())
    }

    fn note(&mut self, word: &'static str, host: usize) {
        self.trace.note(self.tick * 1_000_000_000, (word, host as u64, self.state.version));
    }

    fn apply(&mut self, changes: Vec<Change>) {
        if !changes.is_empty() {
            self.state
                .apply(self.state.version + 1, self.now(), changes)
                .expect("they are of this state");
        }
    }

    fn put(&mut self, node: Node) {
        if self.state.nodes.get(&node.id) != Some(&node) {
            self.apply(vec![Change::Put(Object::Node(Box::new(node)))]);
        }
    }

    fn label(&mut self, takes_over: bool) {
        let takeover =
            takes_over.then(|| ("shoal.standby.takeover", format!("{}s", OLDEST.as_secs())));
        let labels = [("shoal.standby", "5s".to_owned()), ("shoal.backup", "@every 1m".to_owned())];
        let labels = labels.into_iter().chain(takeover).map(|(key, value)| (key.to_owned(), value));
        let mut spec = docker::ServiceSpec {
            name: Some("db".to_owned()),
            labels: Some(labels.collect()),
            ..Default::default()
        };
        let mount = docker::Mount { source: Some(VOLUME.to_owned()), ..Default::default() };
        spec.task_template.get_or_insert_default().container_spec.get_or_insert_default().mounts =
            Some(vec![mount]);
        let meta = self.state.services.get("db").map(|present| present.meta).unwrap_or_default();
        let service = Service { meta, ..Service::new("db".to_owned(), spec, self.now()) };
        self.apply(vec![Change::Put(Object::Service(service.into()))]);
        self.note("label", takes_over.into());
    }

    /// The host with the claim.
    fn writer(&self) -> usize {
        self.state
            .nodes
            .values()
            .position(|node| !node.volume_claims.is_empty())
            .expect("claims only move")
    }

    fn disturb(&mut self) {
        if self.leader.is_none() && self.rng.chance(100) {
            self.leader = Some(Leader::new(&self.state, self.tick));
        }
        self.is_online |= self.rng.chance(100);
        if self.has_reboots && self.tick <= TROUBLED {
            self.take_over_by_hand();
        }
        if self.tick > TROUBLED || !self.rng.chance(60) {
            return;
        }
        let host = if self.rng.chance(500) { self.writer() } else { self.rng.index(HOSTS) };
        let (until, now) = (self.tick + self.rng.between(1, 100), self.uptime());
        let faults =
            ["power", "cut", "cut-from-leader", "daemon", "quorum", "offline", "unlabel", "label"];
        let fault = faults[self.rng.weighted(&[1, 1, 1, 2, 1, 1, 1, 3])];
        self.note(fault, host);
        match fault {
            "power" => {
                self.hosts[host].lose_power(until);
                if self.has_reboots {
                    self.cut_power_and_line(host, until);
                }
            }
            "cut" => self.hosts[host].cut_until = until,
            "cut-from-leader" => self.hosts[host].unled_until = until,
            "daemon" => self.hosts[host].restart_daemon(now),
            "quorum" => self.leader = None,
            "offline" => self.is_online = false,
            _ if self.leader.is_some() => self.label(fault == "label"),
            _ => {}
        }
    }
}
