//! Compares the claims on a volume with the marks that its copies have on their disks.
//!
//! A move or a choice gives the claim a higher generation, and the leader passes that on to the
//! copies. So a copy that is ahead of the claims shows that the state was turned back. The volume is
//! then *disputed*: no task starts with it and no copy is removed, until an operator chooses one.
use super::{
    claims::{self, Claim},
    losses, mounts,
    placement::{Volumes, Wait},
};
use shoal_model::{
    Change, CopyStanding, Node, NodeState, Object, State, Task, TaskState, Timestamp, VolumeClaim,
    bugs::{self, Bug},
    data::DataId,
};
use std::collections::{BTreeMap, BTreeSet};

/// The generation of a copy that was neither moved nor chosen.
pub(super) const FIRST: u64 = 1;
/// No report of a node raises a claim further, so that there is always a next generation.
const MAX_REPORTED: u64 = 1 << 62;

/// The claims on one volume, and the nodes that have a copy.
pub(crate) struct Copies<'a> {
    state: &'a State,
    volume: String,
    claims: Vec<Claim<'a>>,
    holders: Vec<&'a Node>,
}

/// Why tasks must not start on a node's copy.
pub(crate) struct Dispute {
    pub(crate) wait: Wait,
    /// Whether a move or a choice has surely passed it over, so that running tasks stop, too.
    is_certain: bool,
}

/// What the leader has to tell a node of its copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DueMark {
    /// Id of the node.
    pub node: String,
    /// Name of the volume.
    pub volume: String,
    /// What the copy is.
    pub standing: CopyStanding,
    /// Generation of the current copy.
    pub generation: u64,
}

impl<'a> Copies<'a> {
    /// Reads all nodes. For many volumes [`Volumes::compare`] is faster.
    pub(crate) fn of(state: &'a State, volume: &str) -> Copies<'a> {
        Copies::on(state, volume, state.nodes.values().filter(|n| n.has_volume(volume)).collect())
    }

    pub(super) fn on(state: &'a State, volume: &str, holders: Vec<&'a Node>) -> Copies<'a> {
        Copies { state, volume: volume.to_owned(), claims: claims::current(state, volume), holders }
    }

    /// A generation above all that are known.
    pub(super) fn next(&self) -> u64 {
        let reported = self.holders.iter().map(|node| node.mark_of(&self.volume).generation);
        let claimed = self.claims.iter().map(|(claim, _)| claim.generation);
        reported.map(|it| it.min(MAX_REPORTED)).chain(claimed).fold(FIRST, u64::max) + 1
    }

    /// The generation of an operator's choice. By the time it also outranks copies that nobody
    /// reports now.
    pub(super) fn chosen(&self, now: Timestamp) -> u64 {
        self.next().max(u64::try_from(now.0 / 1_000_000).unwrap_or(0))
    }

    /// The first dispute of a claimed copy.
    pub(crate) fn dispute(&self) -> Option<Dispute> {
        self.claimed().find_map(|node| self.dispute_of(node))
    }

    /// What speaks against the copy that a node has, or would make.
    pub(super) fn dispute_of(&self, node: &Node) -> Option<Dispute> {
        if bugs::active(Bug::IgnoreMarks) {
            return None;
        }
        let mark = |node: &Node| node.mark_of(&self.volume);
        let (own, newest) = (mark(node), self.newest().max(self.generation(node)));
        let others = || self.holders.iter().filter(|n| n.id != node.id && !self.is_claimed(n));
        let is_ahead = |other: &&&Node| match mark(other) {
            // The stored description of a node that has been down since 0.3.0 has no marks.
            mark if mark.superseded => mark.generation > newest && node.knows_marks(),
            mark => mark.generation > newest || mark.generation == newest && self.is_claimed(node),
        };
        let ahead =
            others().filter(is_ahead).max_by_key(|n| (mark(n).generation, !mark(n).superseded));
        let newer = ahead.filter(|n| !mark(n).superseded && mark(n).generation >= own.generation);
        // A copy without the note of a move has been used since.
        let written = |node: &&&Node| mark(node).copied.unwrap_or(u64::MAX);
        if self.is_superseded(node) {
            // The target of a move has no generation if it or its leader had an earlier version.
            let is_unmarked = |n: &&&Node| {
                mark(n).generation == 0 && (own.generation <= FIRST || !n.knows_marks())
            };
            let unmarked = others().filter(is_unmarked).max_by_key(written);
            let dispute = match (newer, unmarked) {
                (None, Some(other)) => self.describe(node, Some(other), false),
                _ => self.describe(node, newer.copied(), true),
            };
            return Some(Dispute { is_certain: true, ..dispute });
        }
        // Where services have a copy each, the newer one belongs to that which has lost its own.
        if let Some(ahead) = ahead.filter(|_| !self.claimed().any(|n| self.is_superseded(n))) {
            let ahead = mark(ahead);
            // An earlier version, after a way back to it, may have moved that copy here.
            let may_have_left = !ahead.superseded && ahead.copied.is_some();
            return Some(self.describe(
                node,
                newer.copied(),
                ahead.generation > newest && !may_have_left,
            ));
        }
        // A move by an earlier version leaves only the same note on both nodes, the source's first.
        let copied =
            own.copied.filter(|_| of_claims(node, &self.volume) == 0 && own.generation <= FIRST)?;
        let later =
            others().filter(|n| !mark(n).superseded && written(n) >= copied).max_by_key(written);
        let is_unheard = |other: &Node| other.status.state != NodeState::Ready;
        (later.is_some() || self.state.nodes.values().any(is_unheard))
            .then(|| self.describe(node, later.copied(), false))
    }

    fn describe(&self, node: &Node, newer: Option<&Node>, is_certain: bool) -> Dispute {
        let (volume, host) = (&self.volume, node.hostname());
        let has = if is_certain { "has" } else { "may have" };
        let (place, way) = match newer.map(Node::hostname) {
            Some(other) => (other, format!("use that copy: `shoal volume use {volume} {other}`")),
            None => ("another node", "bring that node back".to_owned()),
        };
        let what = format!(
            "{place} {has} a newer copy of volume {volume} than {host}, which the cluster's state \
             does not know of, as after a restore"
        );
        let without = match node.has_volume(volume) {
            true => format!("`shoal volume use {volume} {host}`"),
            false => format!("`shoal volume start-empty {volume}`"),
        };
        let remedy = format!("{way}, or discard what was written there: {without}");
        Dispute { wait: Wait { what, remedy }, is_certain }
    }

    fn claimed(&self) -> impl Iterator<Item = &'a Node> {
        self.claims.iter().filter_map(|(_, node)| *node)
    }

    fn is_claimed(&self, node: &Node) -> bool {
        self.claimed().any(|other| other.id == node.id)
    }

    fn is_superseded(&self, node: &Node) -> bool {
        let mark = node.mark_of(&self.volume);
        mark.superseded && mark.generation >= of_claims(node, &self.volume)
    }

    /// A copy that is ahead of its own claim has moved away and back.
    fn generation(&self, node: &Node) -> u64 {
        let mark = node.mark_of(&self.volume);
        let own = if mark.superseded { 0 } else { mark.generation };
        own.max(of_claims(node, &self.volume)).max(FIRST)
    }

    /// The highest generation of a claimed copy.
    fn newest(&self) -> u64 {
        let of_claim =
            |(claim, node): &Claim<'_>| node.map_or(claim.generation, |n| self.generation(n));
        self.claims.iter().map(of_claim).fold(FIRST, u64::max)
    }

    fn due_marks(&self) -> Vec<DueMark> {
        let is_disputed = self.dispute().is_some();
        let newest = self.newest();
        let reached =
            self.holders.iter().filter(|n| n.knows_marks() && n.status.state == NodeState::Ready);
        let due = reached.filter_map(|node| {
            let mark = node.mark_of(&self.volume);
            let is_kept = mark.standing == Some(CopyStanding::Disputed);
            let (standing, generation, is_due) = if self.is_claimed(node)
                && self.dispute_of(node).is_none()
            {
                let generation = self.generation(node);
                let is_unconfirmed = is_kept || generation > FIRST && mark.standing.is_none();
                (CopyStanding::Current, generation, mark.generation < generation || is_unconfirmed)
            } else if is_disputed {
                (CopyStanding::Disputed, newest, !is_kept)
            } else {
                // A copy that no task has owned may be meant for another service.
                let was_current =
                    !mark.superseded && (mark.generation > 0 || mark.copied.is_some());
                (
                    CopyStanding::Superseded,
                    newest,
                    is_kept || was_current && mark.generation < newest,
                )
            };
            is_due.then(|| DueMark {
                node: node.id.clone(),
                volume: self.volume.clone(),
                standing,
                generation,
            })
        });
        due.collect()
    }
}

/// The generation of the node's claims on a volume.
pub(super) fn of_claims(node: &Node, volume: &str) -> u64 {
    VolumeClaim::on(&node.volume_claims, volume).iter().map(|c| c.generation).fold(0, u64::max)
}

/// The names of the volumes with a claim on some node.
pub fn claimed_volumes(state: &State) -> BTreeSet<&str> {
    state.nodes.values().flat_map(|node| &node.volume_claims).map(|c| c.volume.as_str()).collect()
}

/// The marks that ready nodes lack for these volumes.
pub fn due_marks<'a>(state: &State, names: impl IntoIterator<Item = &'a str>) -> Vec<DueMark> {
    let volumes = Volumes::of(state);
    // Shoal writes nothing beside a host path, so it has no mark.
    let names = names.into_iter().filter(|name| DataId::parse(name).abilities().has_generations);
    let all = names.map(|name| volumes.compare(name));
    all.filter(|copies| !copies.claims.is_empty()).flat_map(|copies| copies.due_marks()).collect()
}

/// The generation that the target of a move records as another node's, until the move is complete.
pub fn of_arrival(state: &State, volume: &str) -> u64 {
    Copies::of(state, volume).newest()
}

/// Stops the tasks that were placed on an outdated or deleted copy before that was known. Their
/// successors wait. `None` if no such copy is claimed, which holds until a node changes.
pub fn stop_outdated(state: &State, now: Timestamp) -> Option<Vec<Change>> {
    let (volumes, mut found) = (Volumes::of(state), None);
    for name in claimed_volumes(state) {
        let copies = volumes.compare(name);
        // What the state has of a node that has not registered may itself be from the backup.
        let heard = copies.claimed().filter(|node| node.status.state == NodeState::Ready);
        for node in heard.filter(|node| copies.dispute_of(node).is_some_and(|it| it.is_certain)) {
            let mounts = |task: &&Task| {
                state.services.get(&task.service_id).is_some_and(|service| {
                    let mounted = mounts::of_task(state, service, task).remove(name);
                    mounted.is_some_and(|it| volumes.home(service, task, name, it).is_some())
                })
            };
            let tasks = state.tasks_of_node(&node.id).filter(|t| claims::is_live(t)).filter(mounts);
            found.get_or_insert_with(BTreeMap::new).extend(tasks.map(|task| (&task.id, task)));
        }
    }
    for held in losses::all_held(state).filter(|held| held.is_misplaced(state, &volumes)) {
        found.get_or_insert_with(BTreeMap::new).insert(&held.task.id, held.task);
    }
    let stopped = found?.into_values().map(|task: &Task| {
        let mut task = Task { desired: TaskState::Shutdown, ..task.clone() };
        (task.times.stop_requested, task.times.stopped_for_move) = (Some(now), true);
        Change::Put(Object::Task(task.into()))
    });
    Some(stopped.collect())
}
