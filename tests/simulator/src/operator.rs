//! An operator runs random commands on a stack with a standby and backups, while hosts and disks fail.
//!
//! The cores decide everything: placement, claims, pairs, labels, and the copy to recover from or to
//! prune. The content of a copy is the set of its writes, so the checks know what a deletion loses.
mod checks;
mod clocks;
mod commands;
mod hosts;
mod leader;
mod routine;
mod stack;

use crate::{Outcome, Violation, rng::Rng, stats::Stats, trace::Trace, world::World};
use hosts::{Host, Writes};
use shoal_decisions::{backups, standby::Reports};
use shoal_model::{
    Change, DataFormat, Node, NodeDescription, Object, Role, State, Timestamp,
    backups::{Enable, SETTINGS, Snapshot},
};
use std::{collections::BTreeSet, time::Duration};

const MAX_HOSTS: u64 = 5;
const TICKS: u64 = 400;
const TICK: Duration = Duration::from_secs(10);
/// Generations and the names of kept volumes have the time in them, so it has to be a realistic one.
const START: Timestamp = Timestamp(1_800_000_000_000_000_000);

struct Site {
    rng: Rng,
    trace: Trace,
    tick: u64,
    now: Timestamp,
    state: State,
    reports: Reports,
    /// A node's id and host name are its index.
    hosts: Vec<Host>,
    repository: Vec<Saved>,
    saved_state: Option<State>,
    /// The labels that the operator has set, and of whose end no message has told.
    expected: BTreeSet<&'static str>,
    /// When tasks were last given another copy than the one that they had.
    switched: Timestamp,
    /// When the sleeping database's volume was deleted, until the operator has dealt with that.
    deleted_asleep: Option<Timestamp>,
    violation: Option<Violation>,
}

struct Saved {
    snapshot: Snapshot,
    writes: Writes,
}

pub(crate) fn simulate(seed: u64, print: bool) -> Outcome {
    let mut site = Site::new(seed, print);
    while site.tick < TICKS && site.violation.is_none() {
        site.tick += 1;
        site.now = site.now.after(TICK);
        site.disturb();
        site.lead();
        site.run_hosts();
        // The last copy may be gone only until the next command restores it.
        site.check_protection();
        site.operate();
        site.do_routine();
        site.check_protection();
    }
    let mut stats = Stats::default();
    stats.seeds = 1;
    stats.simulated = site.elapsed();
    Outcome { seed, trace: site.trace.hash(), violation: site.violation, stats }
}

impl Site {
    fn new(seed: u64, print: bool) -> Site {
        let mut rng = Rng::new(seed);
        let hosts = Vec::from_iter((0..rng.between(1, MAX_HOSTS)).map(|_| Host::default()));
        let managers = if hosts.len() >= 3 && rng.chance(500) { 3 } else { 1 };
        let mut site = Site {
            rng,
            trace: Trace::new(print),
            tick: 0,
            now: START,
            state: State::default(),
            reports: Reports::new(),
            hosts,
            repository: Vec::new(),
            saved_state: None,
            expected: BTreeSet::new(),
            switched: START,
            deleted_asleep: None,
            violation: None,
        };
        let model = World::new(1, false);
        site.apply(model.first_objects());
        site.apply(vec![site.state.migration(DataFormat::V7)]);
        for index in 0..site.hosts.len() {
            let mut node = model.new_node(0, index.to_string());
            node.role = if index < managers { Role::Manager } else { Role::Worker };
            node.manager_addr = (index < managers).then(String::new);
            node.overlay.public_key = Some(node.id.clone());
            node.overlay.endpoint = Some(([192, 0, 2, index as u8], 51_820).into());
            node.description =
                Some(NodeDescription { hostname: node.id.clone(), ..NodeDescription::default() });
            site.put(node);
        }
        let enable = Enable { repository: Some(Default::default()), ..Enable::default() };
        let settings = backups::enabled(&site.state, enable).expect("they are complete");
        site.apply(SETTINGS.put(&site.state, "", &settings).expect("the format has records"));
        site.deploy(true);
        site
    }

    fn elapsed(&self) -> u64 {
        self.now.0.abs_diff(START.0)
    }

    /// A time of its own for each event.
    fn moment(&mut self) -> Timestamp {
        self.now = self.now.after(Duration::from_millis(10));
        self.now
    }

    fn note(&mut self, text: &str) {
        self.trace.note(self.elapsed(), ("tick", self.tick, self.state.version));
        self.trace.say(self.elapsed(), || text.to_owned());
    }

    fn apply(&mut self, changes: Vec<Change>) {
        if !changes.is_empty() {
            let applied = self.state.apply(self.state.version + 1, self.now, changes);
            applied.expect("they are of this state");
        }
    }

    fn put(&mut self, node: Node) {
        if self.state.nodes.get(&node.id) != Some(&node) {
            self.apply(vec![Change::Put(Object::Node(Box::new(node)))]);
        }
    }

    fn is_up(&self, host: usize) -> bool {
        self.hosts[host].off_until <= self.tick
    }

    fn disturb(&mut self) {
        if !self.rng.chance(50) {
            return;
        }
        let writer = self.home("rows").filter(|_| self.rng.chance(700));
        let host = writer.unwrap_or_else(|| self.rng.index(self.hosts.len()));
        let is_only_manager = host == 0 && self.state.managers().count() == 1;
        match self.rng.weighted(&[3, 3, 1]) {
            0 if !is_only_manager => {
                self.note(&format!("host {host} loses power"));
                self.hosts[host].off_until = self.tick + self.rng.between(1, 30);
            }
            1 => {
                self.note(&format!("host {host} loses its disk"));
                self.hosts[host] = Host::default();
                self.end_tasks(host);
                if let Some(saved) = self.saved_state.clone().filter(|_| is_only_manager) {
                    self.restore_state(saved);
                }
            }
            _ => {
                self.note("the leader changes");
                self.reports.clear();
            }
        }
    }

    /// The host with the volume's claim.
    fn home(&self, volume: &str) -> Option<usize> {
        self.state.volume_claims(volume).pop()?.1.map(|node| index_of(&node.id))
    }
}

fn index_of(node: &str) -> usize {
    node.parse().expect("ids are numbers")
}
