//! An operator who moves, chooses and prunes copies, and backs up and restores the cluster's state.
use super::{NAMES, Place, VolumeEvent};
use crate::{
    event::Event,
    log::{Author, Disk, Op, Then},
    manager::Waiter,
    node::ContainerState,
    stats::Count,
    time::SEC,
    world::World,
};
use shoal_decisions::{choose_copy, moves};
use shoal_model::{Change, MoveRequest, Object};
use std::rc::Rc;

impl World {
    pub(super) fn operate_volumes(&mut self) {
        let next = self.rng.spread(SEC / 2, self.config.fault_gap.max(10 * SEC));
        self.after(next, Event::Volume(VolumeEvent::Operator));
        let is_there = |m: &usize| self.serves(*m) && self.hosts[*m].paused_until <= self.now;
        let Some(m) = (0..self.config.managers).find(is_there) else { return };
        let (host, volume) =
            (self.rng.index(self.config.hosts), NAMES[self.rng.index(NAMES.len())]);
        if self.calm.is_some() {
            return self.follow_advice(m, volume);
        }
        match self.rng.weighted(&[30, 5, 3, 1, 20, 8, 4, 3]) {
            0 => self.begin_move(m, (host, volume)),
            1 => self.cancel_move(m, volume),
            2 => self.choose(m, volume, Some(host)),
            3 => self.choose(m, volume, None),
            4 => self.follow_advice(m, volume),
            5 => self.prune(m, (host, volume)),
            6 => self.volumes.backup = Some(self.peers[m].applied),
            _ => self.restore(),
        }
    }

    fn begin_move(&mut self, m: usize, (host, volume): Place) {
        let (to, bandwidth) = (Some(self.agents[host].node_id.clone()), self.rng.below(2) << 20);
        let request = MoveRequest { volume: volume.to_owned(), from: None, to, bandwidth };
        let changes =
            moves::begin(&self.peers[m].state, &request, self.wall(m)).unwrap_or_default();
        if !changes.is_empty() {
            self.propose(m, Author::Mover, changes, Waiter::Ignored);
        }
    }

    fn cancel_move(&mut self, m: usize, volume: &str) {
        let from = self.peers[m].state.nodes.values().find(|node| node.move_of(volume).is_some());
        let Some(mut node) = from.cloned() else { return };
        node.volume_moves.retain(|one| !one.has(volume));
        let changes = vec![Change::Put(Object::Node(Box::new(node)))];
        self.propose(m, Author::Mover, changes, Waiter::Ignored);
    }

    /// `volume use`, or without a host `volume start-empty`.
    fn choose(&mut self, m: usize, volume: &'static str, host: Option<usize>) {
        let state = &self.peers[m].state;
        let node = host.map(|host| &state.nodes[&self.agents[host].node_id]);
        let Ok((changes, node)) = choose_copy(state, volume, node, self.wall(m)) else { return };
        let author = Author::Choice((self.host_of_node(&node.id), volume));
        self.propose(m, author, changes, Waiter::Ignored);
    }

    /// Runs the first command in the error of a waiting task. A node that is away is waited for.
    fn follow_advice(&mut self, m: usize, volume: &'static str) {
        let command = format!("`shoal volume use {volume} ");
        let waiting = self.peers[m].state.tasks.values().filter(|task| task.awaits_scheduling());
        let advice = waiting.map(|task| &task.status.err).find(|err| {
            err.contains(&command) && !err.contains("cannot take the task")
                || err.contains(&format!("there: `shoal volume start-empty {volume}"))
        });
        let Some(advice) =
            advice.filter(|err| self.calm.is_some() || !err.contains("bring that node back"))
        else {
            return;
        };
        let host = advice.split_once(&command).map(|(_, rest)| {
            let named = rest.strip_prefix("host-").and_then(|rest| rest[..1].parse().ok());
            named.unwrap_or_else(|| self.rng.index(self.config.hosts))
        });
        self.choose(m, volume, host);
    }

    fn prune(&mut self, m: usize, place @ (host, volume): Place) {
        let (peer, agent) = (&self.peers[m], &self.agents[host]);
        let is_settled =
            peer.applied == peer.log.last() && peer.state.version == self.checks.state().version;
        let is_old = moves::is_old_copy(&peer.state, &peer.state.nodes[&agent.node_id], volume);
        let is_used = agent.containers.values().any(|container| {
            container.volume == Some(volume)
                && !matches!(container.state, ContainerState::Exited(_))
        });
        let mark = self.volumes.copies.get(&place).map(|copy| copy.mark);
        let node_agrees = mark.is_some_and(|mark| mark.superseded || mark.generation == 0);
        if is_settled && is_old && !is_used && node_agrees && self.reaches(m, host) {
            self.trace.say(self.now, || format!("{place:?} is pruned"));
            self.stats.add(Count::CopiesPruned);
            self.check_pruned(place);
            self.volumes.copies.remove(&place);
            self.report_volumes(host);
        }
    }

    /// All managers end, and start again from the backup. Containers and workers go on.
    fn restore(&mut self) {
        let Some(index) = self.volumes.backup else { return };
        self.trace.say(self.now, || format!("the state of entry {index} is restored"));
        self.stats.add(Count::Restores);
        for m in 0..self.config.managers {
            let lasts = self.rng.spread(SEC, 10 * SEC);
            self.crash_for(m, lasts);
        }
        // Messages that are still on their way are of earlier terms.
        let term = self.peers.iter().map(|peer| peer.term).fold(0, u64::max) + 1;
        let snapshot = Rc::new(self.checks.turn_back(&self.config, index, self.now));
        for peer in &mut self.peers {
            peer.disk = Disk::default();
            peer.disk.write(Op::Vote { term, voted: None }, Then::Nothing);
            peer.disk
                .write(Op::Snapshot { snapshot: snapshot.clone(), compact: index }, Then::Nothing);
            while peer.disk.flushed().1 {}
        }
        self.clients.iter_mut().for_each(crate::client::Client::give_up);
        self.volumes.was_restored = true;
        self.note_restore();
    }
}
