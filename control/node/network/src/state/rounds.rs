//! The order of the commands. They come in rounds, each with one or both of these parts:
//!
//! ```text
//!   ┌───────────────────────────┐
//!   ▼                           │ after any of them
//! Read ─▶ compare ─▶ Restore, Remove
//!            │ nothing is due
//!            ▼
//!        AttachXdp ─▶ SetMtu ─▶ ReadPolicies ─▶ Apply, for each Step
//! ```
//!
//! A change of the manager's table alone skips the reading. A failed update ends its round. The next
//! one reads the host and writes whole tables.
use super::{
    Command, Depth, HostReading, NodeState, Object, Outcome, Reading, Step, Update,
    owned::OverlaySettings, repairs::MAX_FAILURES,
};
use crate::{input::Input, plane::overlay_mtu, tables::veth_mtu};
use shoal_common::Backoff;
use shoal_lb::{EgressPolicy, MasqueradeSettings};
use shoal_links::{RuleSet, Uplink};
use shoal_model::UnrepairedObject;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    net::IpAddr,
    sync::Arc,
    time::{Duration, Instant},
};

/// Ticks between two inventories.
const INVENTORY_EVERY: u64 = 5;
/// While nothing changes, only one in this many inventories reads the host as well: once a minute.
const HOST_EVERY: u32 = 12;
const FIRST_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(1);
/// Readings that fail for this long are reported, as when the process can open no more files.
const MIN_BLINDNESS: Duration = Duration::from_secs(4);
/// A node with enough CPU time applies a change of a large service faster than this.
const PROMPT_UPDATE: Duration = Duration::from_millis(50);
/// Stopping tasks wait for every node's table, so the pause stays far below their time limit.
const MAX_TABLE_PAUSE: Duration = Duration::from_millis(500);

/// What is to be done, and the last readings.
pub(super) struct Agenda {
    queue: VecDeque<Command>,
    round: Round,
    /// Whether the next update needs a new reading of the host.
    needs_host: bool,
    /// A reading that no update waits for.
    suggested: Option<Depth>,
    /// The version when the host was last read.
    read_version: u64,
    /// No update begins before this time, after a failure.
    retry_at: Option<Instant>,
    backoff: Backoff,
    /// No update of the table alone begins before this time, after a slow one.
    paused_until: Option<Instant>,
    /// No repair is tried again before this time, after a reading has failed.
    unreadable_until: Option<Instant>,
    /// Set while every reading fails.
    blindness: Option<Blindness>,
    ticks: u64,
    /// Inventories since the host was read for lack of notices.
    quiet_inventories: u32,
    pub(super) host: Option<HostReading>,
    /// The complete links when the last reading began.
    pub(super) links_read: BTreeMap<String, u32>,
    /// Indexes of the host's links and Shoal's shared ones in the last inventory.
    host_links: BTreeSet<u32>,
    /// What `shoal net` has set. `None` while that is not known.
    pub(super) overlay: Option<OverlaySettings>,
    xdp: Option<XdpPlace>,
    /// Containers whose records could not be written. Each reading tries again.
    outdated_records: BTreeSet<String>,
    /// Whether a container's MTU could not be set. The next reading tries again.
    has_outdated_mtus: bool,
}

#[derive(Default)]
struct Round {
    began: Option<Instant>,
    /// Whether an update waits for its reading.
    is_awaited: bool,
}

struct Blindness {
    since: Instant,
    /// The last error, once readings have failed for [`MIN_BLINDNESS`].
    lasting_error: Option<String>,
}

#[derive(PartialEq, Eq)]
struct XdpPlace {
    uplink: Uplink,
    address: IpAddr,
}

impl Default for Agenda {
    fn default() -> Agenda {
        Agenda {
            queue: VecDeque::new(),
            round: Round::default(),
            needs_host: true,
            suggested: None,
            read_version: 0,
            retry_at: None,
            backoff: Backoff::new(FIRST_RETRY, MAX_RETRY),
            paused_until: None,
            unreadable_until: None,
            blindness: None,
            ticks: 0,
            quiet_inventories: 0,
            host: None,
            links_read: BTreeMap::new(),
            host_links: BTreeSet::new(),
            overlay: None,
            xdp: None,
            outdated_records: BTreeSet::new(),
            has_outdated_mtus: false,
        }
    }
}

impl Agenda {
    pub(super) fn retry_now(&mut self) {
        self.retry_at = None;
    }

    pub(super) fn handle_tick(&mut self) {
        self.ticks += 1;
        if self.ticks.is_multiple_of(INVENTORY_EVERY) {
            self.suggest(if self.quiet_inventories == 0 { Depth::Host } else { Depth::Inventory });
            self.quiet_inventories = (self.quiet_inventories + 1) % HOST_EVERY;
        }
    }

    fn suggest(&mut self, depth: Depth) {
        self.suggested = self.suggested.max(Some(depth));
    }

    /// A change can have effects without a notice, so the next inventory reads the host again.
    fn expect_changes(&mut self) {
        self.quiet_inventories = 0;
    }
}

/// How long changes of the table are collected after an update that took this long. During a large
/// deployment the table changes all the time. A node that lacks CPU time would spend all of it on
/// tables, and its containers would start late.
pub(super) fn pause_after(update: Duration) -> Duration {
    if update <= PROMPT_UPDATE { Duration::ZERO } else { update.min(MAX_TABLE_PAUSE) }
}

impl NodeState {
    /// Requests an update with a new reading of the host. Returns the version that includes it.
    pub(crate) fn request_update(&mut self) -> u64 {
        self.agenda.needs_host = true;
        self.request_tables();
        self.version
    }

    pub(super) fn request_tables(&mut self) {
        self.version += 1;
    }

    /// Something may have changed that a reading of this depth would show.
    pub(crate) fn handle_notice(&mut self, depth: Depth) {
        self.agenda.suggest(depth);
        if depth == Depth::Host {
            self.agenda.expect_changes();
        }
    }

    /// Takes the indexes of links that were removed, set down, or have lost a filter.
    pub(crate) fn handle_damaged_links(&mut self, damaged: &BTreeSet<u32>) {
        let running = self.local.values().filter(|endpoint| endpoint.serving);
        let mut own = running.map(|endpoint| &endpoint.ifindex).chain(&self.agenda.host_links);
        if own.any(|ifindex| damaged.contains(ifindex)) {
            self.agenda.suggest(Depth::Inventory);
        }
    }

    /// An executor begins. The one before may have ended in the middle of a command.
    pub(crate) fn handle_new_executor(&mut self) {
        self.agenda.queue.clear();
        self.agenda.xdp = None;
        self.agenda.overlay = None;
        self.applied = None;
        self.request_update();
    }

    /// The load balancer cannot be opened.
    pub(crate) fn handle_open_error(&mut self, error: String) {
        self.last_error = Some(error);
    }

    /// When [`NodeState::handle_timeout`] has something to do. That may be in the past.
    pub(crate) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let suggested = self.agenda.suggested.map(|_| now);
        [suggested, self.update_due(now), self.repair_due()].into_iter().flatten().min()
    }

    fn update_due(&self, now: Instant) -> Option<Instant> {
        let agenda = &self.agenda;
        // A change of the node's own containers ends the pause.
        let paused_until = agenda.paused_until.filter(|_| !agenda.needs_host);
        let due = agenda.retry_at.max(paused_until).unwrap_or(now);
        (self.completed < self.version).then_some(due)
    }

    fn repair_due(&self) -> Option<Instant> {
        let due = self.repairs.poll_timeout()?;
        Some(due.max(self.agenda.unreadable_until.unwrap_or(due)))
    }

    /// Begins a round if one is due. Call it when [`NodeState::poll_command`] has nothing.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.repair_due().is_some_and(|due| due <= now) {
            self.agenda.suggest(Depth::Host);
        }
        let is_update_due = self.update_due(now).is_some_and(|due| due <= now);
        let agenda = &mut self.agenda;
        agenda.round = Round { began: Some(now), is_awaited: false };
        if is_update_due && agenda.needs_host {
            agenda.queue.push_back(Command::Read(Depth::Host));
        } else if let Some(depth) = agenda.suggested {
            agenda.queue.push_back(Command::Read(depth));
        } else if is_update_due {
            self.queue_update();
        }
    }

    /// The next command of the round. Its outcome must be handled before the next call.
    pub(crate) fn poll_command(&mut self) -> Option<Command> {
        let command = self.agenda.queue.pop_front()?;
        if let Command::Read(depth) = command {
            self.agenda.links_read = self.complete_links();
            let agenda = &mut self.agenda;
            agenda.suggested = agenda.suggested.filter(|suggested| *suggested > depth);
            if depth == Depth::Host {
                agenda.round.is_awaited |= std::mem::take(&mut agenda.needs_host);
                agenda.read_version = self.version;
            }
        }
        Some(command)
    }

    pub(crate) fn handle_outcome(&mut self, command: Command, outcome: Outcome, now: Instant) {
        match (command, outcome) {
            (_, Outcome::Read(reading)) => self.handle_reading(*reading, now),
            (_, Outcome::Policies(in_force)) => self.queue_steps(&in_force, now),
            (Command::Restore { object, .. } | Command::Remove(object), outcome) => {
                self.handle_attempt(&object, outcome, now);
            }
            (Command::Read(_), Outcome::Failed(error)) => {
                self.agenda.unreadable_until = Some(now + MAX_RETRY);
                let since = self.agenda.blindness.as_ref().map_or(now, |earlier| earlier.since);
                let lasting_error = (now >= since + MIN_BLINDNESS).then(|| error.clone());
                self.agenda.blindness = Some(Blindness { since, lasting_error });
                self.agenda.expect_changes();
                if self.agenda.round.is_awaited {
                    self.fail(error, now);
                }
            }
            (Command::SetMtu { container, .. }, Outcome::Failed(_)) => {
                let runs = self.local.get(&container).is_some_and(|endpoint| endpoint.serving);
                self.agenda.has_outdated_mtus |= runs;
            }
            (Command::WriteRecord { container }, Outcome::Failed(_)) => {
                self.agenda.outdated_records.insert(container);
            }
            (Command::WriteRecord { container }, _) => {
                self.agenda.outdated_records.remove(&container);
            }
            (_, Outcome::Failed(error)) => self.fail(error, now),
            (Command::AttachXdp { uplink, address }, _) => {
                self.agenda.xdp = Some(XdpPlace { uplink, address });
            }
            (Command::SetMtu { container, mtu }, _) => {
                if let Some(endpoint) = self.local.get_mut(&container) {
                    endpoint.mtu = mtu;
                    self.agenda.queue.push_front(Command::WriteRecord { container });
                }
            }
            (Command::Apply(step, update), _) => self.handle_step(step, &update, now),
            (Command::Read(_) | Command::ReadPolicies, _) => {}
        }
    }

    fn handle_reading(&mut self, Reading { host, inventory }: Reading, now: Instant) {
        self.agenda.blindness = None;
        let is_of_host = host.is_some();
        if is_of_host {
            self.agenda.host = host;
        }
        let shared = inventory.links.iter().filter(|(ifname, _)| !is_of_container(ifname));
        self.agenda.host_links = shared.map(|(_, link)| link.ifindex).collect();
        let outdated = self.agenda.outdated_records.iter().cloned();
        self.agenda.queue.extend(outdated.map(|container| Command::WriteRecord { container }));
        let compared = self.compare(&inventory);
        let due = self.repairs.handle_comparison(compared, now);
        if !due.is_empty() {
            self.agenda.queue.extend(due);
            self.agenda.queue.push_back(Command::Read(Depth::Host));
            return;
        }
        let never_set_up =
            self.repairs.failing().find(|one| one.object.is_essential() && !one.was_intact);
        if let Some(error) = never_set_up.map(|one| format!("{}: {}", one.object, one.error)) {
            return self.fail(error, now);
        }
        let lacks_host = self.agenda.round.is_awaited && !is_of_host;
        let Some(host) = self.agenda.host.take_if(|_| !lacks_host) else {
            return self.fail(format!("{} is missing", Object::HostVeth), now);
        };
        if is_of_host {
            self.adopt(&host);
        } else if inventory.local_ports != (host.masquerade.first_port, host.masquerade.ports) {
            self.agenda.suggest(Depth::Host);
        }
        self.agenda.host = Some(host);
        if self.agenda.round.is_awaited {
            self.agenda.expect_changes();
            self.queue_update();
        } else if self.agenda.has_outdated_mtus {
            self.queue_mtus();
        }
    }

    /// Makes the tables follow a reading of the host.
    fn adopt(&mut self, host: &HostReading) {
        let mut node = self.node.clone();
        let has_rules = |set| self.wants_rules(set) && self.rule_error(set).is_none();
        node.masquerade = Some(MasqueradeSettings {
            asks_firewall: has_rules(RuleSet::PublishedPorts),
            // Also after an error, since no packet may leave unasked.
            asks_firewall_egress: self.wants_rules(RuleSet::Egress),
            ..host.masquerade.clone()
        });
        node.gateways = &host.free_gateways & &host.own.gateways;
        node.overlay_ifindex = self.net.ifindex;
        node.label_key = self.net.label_key;
        node.uplink_ifindex = host.own_ifindex;
        node.outer_ifindex = host.uplink.ifindex;
        node.overlay_mtu = overlay_mtu(host.uplink.mtu);
        node.addresses.clone_from(&host.addresses);
        node.uplink_mtu = host.uplink.mtu;
        if self.node.uplink_mtu != host.uplink.mtu {
            tracing::debug!(
                mtu = node.overlay_mtu,
                uplink = host.uplink.ifname,
                uplink_mtu = host.uplink.mtu,
                "derived the overlay's MTU from the uplink"
            );
        }
        let is_same = self.node == node
            && self.uplink.as_ref() == Some(&host.uplink.ifname)
            && self.uplink_address == Some(host.address);
        let was_lost = self.has_lost_address();
        self.node = node;
        self.uplink = Some(host.uplink.ifname.clone());
        self.uplink_address = Some(host.address);
        if !is_same && !self.agenda.round.is_awaited {
            self.request_tables();
            self.agenda.round.is_awaited = true;
        }
        // Some drivers reset the link when the program is attached, and a link that is down may
        // lose its address. So the program stays where it is until the address is back.
        let place = XdpPlace { uplink: host.uplink.clone(), address: host.address };
        if self.has_lost_address() {
            self.agenda.xdp = None;
            if !was_lost {
                tracing::warn!(
                    used = %host.address,
                    "this host has lost the address by which the other nodes know it"
                );
            }
        } else if self.agenda.xdp.as_ref() != Some(&place) {
            let XdpPlace { uplink, address } = place;
            self.agenda.queue.push_back(Command::AttachXdp { uplink, address });
        }
    }

    fn handle_attempt(&mut self, object: &Object, outcome: Outcome, now: Instant) {
        if let Outcome::Failed(error) = outcome {
            return self.repairs.handle_attempt(object, Some(error), now);
        }
        self.repairs.handle_attempt(object, None, now);
        if let (Object::Veth { container }, Outcome::VethCreated { ifindex }) = (object, outcome)
            && let Some(endpoint) = self.local.get_mut(container)
        {
            endpoint.ifindex = ifindex;
            self.agenda.queue.push_front(Command::WriteRecord { container: container.clone() });
            self.request_update();
        }
    }

    fn queue_update(&mut self) {
        self.queue_mtus();
        self.agenda.queue.push_back(Command::ReadPolicies);
    }

    fn queue_mtus(&mut self) {
        self.agenda.has_outdated_mtus = false;
        for (container, endpoint) in &self.local {
            let mtu = veth_mtu(self.node.overlay_mtu, endpoint.max_mtu);
            if endpoint.mtu != mtu {
                self.agenda.queue.push_back(Command::SetMtu { container: container.clone(), mtu });
            }
        }
    }

    fn queue_steps(&mut self, in_force: &BTreeMap<u32, EgressPolicy>, now: Instant) {
        self.update_silence(now);
        let mut policies = self.policies.tables(&self.local, in_force);
        let exits = self.exit_tables();
        policies.kernel.exits = exits.kernel;
        let next = Input {
            generation: self.generation,
            table: self.table_with_unlisted(),
            node: Arc::new(self.node.clone()),
            local: Arc::new(self.local.clone()),
            address: self.public_address.or_else(|| self.host_address()),
            policies: Arc::new(policies.names.clone()),
            exit_users: Arc::new(exits.users),
        };
        let update = Arc::new(Update {
            next,
            // An update that failed may have changed some of the tables.
            last: self.applied.clone().filter(|_| self.last_error.is_none()),
            clients: self.client_rules(),
            policies,
            // A change that needs the host was not seen by the last reading.
            version: if self.agenda.needs_host { self.agenda.read_version } else { self.version },
        });
        let steps = Step::ORDER.into_iter();
        let steps = steps.filter(|step| self.generation != 0 || !step.needs_table());
        self.agenda.queue.extend(steps.map(|step| Command::Apply(step, Arc::clone(&update))));
    }

    fn handle_step(&mut self, step: Step, update: &Update, now: Instant) {
        let next = &update.next;
        match step {
            Step::Net => {
                let address = next.table.overlay.map(IpAddr::V4);
                self.agenda.overlay = Some(OverlaySettings { mtu: next.node.overlay_mtu, address });
            }
            Step::Balance => self.applied = Some(next.clone()),
            _ => {}
        }
        if !self.agenda.queue.is_empty() {
            return;
        }
        self.applied_generation = next.generation;
        self.completed = self.completed.max(update.version);
        self.last_error = None;
        let agenda = &mut self.agenda;
        agenda.retry_at = None;
        agenda.backoff.reset();
        // Reading the host takes long on any node.
        if let Some(began) = agenda.round.began.filter(|_| !agenda.round.is_awaited) {
            agenda.paused_until = Some(now + pause_after(now.duration_since(began)));
        }
    }

    fn fail(&mut self, error: String, now: Instant) {
        self.last_error = Some(error);
        self.request_update();
        let agenda = &mut self.agenda;
        agenda.queue.clear();
        agenda.overlay = None;
        agenda.retry_at = Some(now + agenda.backoff.advance());
    }

    /// Why a set of rules cannot be added.
    pub(crate) fn rule_error(&self, set: RuleSet) -> Option<String> {
        let failing = self.repairs.failing().find(|one| *one.object == Object::Rules(set))?;
        Some(failing.error.to_owned())
    }

    /// The objects that are beyond repair. The firewall's rules have findings of their own.
    pub(crate) fn unrepaired(&self) -> impl Iterator<Item = UnrepairedObject> {
        let all = self.repairs.failing().filter(|one| one.is_beyond_repair);
        let objects = all.filter(|one| !matches!(one.object, Object::Rules(_))).map(|one| {
            UnrepairedObject { object: one.object.to_string(), error: one.error.to_owned() }
        });
        let net = self.net_failure.iter().filter(|failure| failure.times >= MAX_FAILURES);
        let net = net.map(|failure| UnrepairedObject {
            object: crate::supervisor::NAME.to_owned(),
            error: failure.error.clone(),
        });
        let unreadable = self.agenda.blindness.iter().filter_map(|blindness| {
            let error = format!("they cannot be read: {}", blindness.lasting_error.as_ref()?);
            Some(UnrepairedObject { object: "its interfaces and routes".to_owned(), error })
        });
        net.chain(unreadable).chain(objects)
    }

    /// Why a container's interface is beyond repair, if it is.
    pub(crate) fn why_cut_off(&self, id: &str) -> Option<String> {
        let endpoint = self.local.get(id)?;
        let mut all = self.repairs.failing().filter(|one| one.is_beyond_repair);
        all.find(|one| one.object.connects(id, endpoint)).map(|one| one.error.to_owned())
    }

    /// The containers whose interfaces are beyond repair, each with the reason.
    pub(crate) fn cut_off(&self) -> BTreeMap<String, String> {
        if !self.repairs.failing().any(|one| one.is_beyond_repair) {
            return BTreeMap::new();
        }
        self.local.keys().filter_map(|id| Some((id.clone(), self.why_cut_off(id)?))).collect()
    }
}

fn is_of_container(ifname: &str) -> bool {
    ifname.starts_with(shoal_links::VETH_PREFIX)
}
