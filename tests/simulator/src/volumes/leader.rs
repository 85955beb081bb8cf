//! The loop around the cores for volumes, like `control/manager/leader/src/leader/moves.rs`.
use super::{
    Marks, VolumeEvent, describe, name_of,
    transfers::{Call, Step, Transfer},
};
use crate::{
    event::Event,
    log::Author,
    manager::Waiter,
    stats::Count,
    time::{MS, Ns},
    world::World,
};
use shoal_decisions::{
    course::{Course, Ending, MoveKey, Now, Order, Outcome},
    generations,
};
use shoal_model::{Change, Object, VolumeMove};
use std::collections::BTreeMap;

const INTERVAL: Ns = 500 * MS;

/// The moves of one term, by a number that no other has.
pub(crate) type Movers = BTreeMap<u64, Mover>;

pub(crate) struct Mover {
    key: MoveKey,
    course: Course,
    transfer: Option<Transfer>,
    waits: bool,
}

impl World {
    pub(crate) fn look_at_volumes(&mut self, m: usize, leadership: u64) {
        let (now, wanted) = (self.uptime(), MoveKey::under_way(&self.peers[m].state));
        let Some(term) = self.leaderships[m].as_mut().filter(|l| l.id == leadership) else {
            return;
        };
        term.movers.retain(|_, mover| wanted.contains(&mover.key));
        for key in wanted {
            if term.movers.values().all(|mover| mover.key != key) {
                self.serial += 1;
                let course = Course::new(key.clone(), now);
                term.movers.insert(self.serial, Mover { key, course, transfer: None, waits: true });
            }
        }
        self.wake_movers(m);
        let stops = generations::stop_outdated(&self.peers[m].state, self.wall(m));
        if let Some(stops) = stops.filter(|stops| !stops.is_empty()) {
            self.propose(m, Author::Mover, stops, Waiter::Ignored);
        }
        self.send_marks(m);
        self.after(INTERVAL, Event::Volume(VolumeEvent::Look { m, leadership }));
    }

    pub(crate) fn wake_movers(&mut self, m: usize) {
        let all = self.leaderships[m].iter().flat_map(|term| &term.movers);
        let waiting: Vec<u64> = all.filter(|(_, mover)| mover.waits).map(|(id, _)| *id).collect();
        for id in waiting {
            self.mover_answered(m, id, Outcome::Done);
        }
    }

    fn mover(&mut self, m: usize, id: u64) -> Option<&mut Mover> {
        self.leaderships[m].as_mut()?.movers.get_mut(&id)
    }

    pub(crate) fn mover_answered(&mut self, m: usize, id: u64, outcome: Outcome) {
        let now = Now { monotonic: self.uptime(), wall: self.wall(m) };
        let Some(term) = &mut self.leaderships[m] else { return };
        let Some(mover) = term.movers.get_mut(&id) else { return };
        let order = mover.course.handle_outcome(&self.peers[m].state, outcome, now);
        mover.waits = matches!(order, Order::Wait(_));
        match order {
            Order::Write(changes) => self.propose(m, Author::Mover, changes, Waiter::Mover(id)),
            Order::Open(one) => {
                let from = mover.key.from.clone();
                self.open_transfer(m, id, &from, &one);
            }
            Order::Pass { last } => {
                mover.course.handle_progress(now.monotonic);
                let transfer = mover.transfer.expect("a course opens its transfer first");
                self.order_step(transfer, if last { Step::LastPass } else { Step::LivePass });
            }
            // The next look ends the wait.
            Order::Wait(_) => {}
            Order::Close(_) => {
                mover.transfer = None;
                self.stats.add(Count::MovesBroken);
                self.mover_answered(m, id, Outcome::Done);
            }
            Order::End(ending) => {
                term.movers.remove(&id);
                if let Ending::Moved(_) = ending {
                    self.stats.add(Count::MovesCompleted);
                    self.send_marks(m);
                }
            }
        }
    }

    fn open_transfer(&mut self, m: usize, mover: u64, from: &str, one: &VolumeMove) {
        self.send_marks(m);
        let volume = name_of(&one.volumes[0]);
        let hosts = [from, one.to.as_str()].map(|node| self.host_of_node(node));
        let transfer = Transfer {
            id: self.next_serial(),
            m,
            mover,
            source: (hosts[0], volume),
            target: (hosts[1], volume),
            boots: hosts.map(|host| self.hosts[host].boot),
            generation: generations::of_arrival(&self.peers[m].state, volume),
        };
        if let Some(mover) = self.mover(m, mover) {
            mover.transfer = Some(transfer);
        }
        self.order_step(transfer, Step::Offer);
    }

    fn order_step(&mut self, transfer: Transfer, step: Step) {
        let Transfer { m, mover, target, .. } = transfer;
        match self.reaches(m, target.0) {
            true => self.next_step(transfer, step),
            false => self.mover_answered(m, mover, Outcome::Broken("no answer".to_owned())),
        }
    }

    /// They arrive in any order, as the real leader does not wait long for a former copy's node.
    fn send_marks(&mut self, m: usize) {
        let state = &self.peers[m].state;
        for due in generations::due_marks(state, generations::claimed_volumes(state)) {
            let host = self.host_of_node(&due.node);
            if self.reaches(m, host) {
                self.call(m, host, Call::Mark(due), 0);
            }
        }
    }

    /// Writes a node's volumes into the state. Its session reads nothing else meanwhile.
    pub(crate) fn record_volumes(&mut self, id: u64, marks: Marks) {
        let Some(conn) = self.conns.get_mut(&id).filter(|conn| conn.manager_open) else { return };
        let m = conn.manager;
        let present = &self.peers[m].state.nodes[&self.agents[conn.agent].node_id];
        let mut node = present.clone();
        describe(node.description.get_or_insert_default(), &marks);
        if node != *present {
            conn.unread.get_or_insert_default();
            let changes = vec![Change::Put(Object::Node(Box::new(node)))];
            return self.propose(m, Author::Manager, changes, Waiter::Volumes(id, marks));
        }
        for message in conn.unread.take().unwrap_or_default() {
            self.handle_agent_message(id, message);
        }
    }
}
