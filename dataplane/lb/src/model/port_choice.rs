//! Choice of the task for a flow to a published port.
use super::{
    Packet, Refusal,
    balance::{EXTRA_CANDIDATES, client, flow, mix},
    health::Turn,
    names::{ip, port},
    packet::{TCP, dropped},
    run::Run,
};
use shoal_maps::{
    Attempt, DropReason, FULL_SHARE, IngressTask, PortTasksKey, PublishedPort, TCP_ACK, TCP_RST,
    TCP_SYN, stray,
};

/// Maximum number of a published port's tasks that are compared for a flow.
const COMPARED: u32 = 64;
/// Further hashes that are tried for a second choice other than the first.
const SECOND_TRIES: u64 = 4;
/// A task with fewer open connections is never left for its load.
const MIN_LOAD: i64 = 2;
/// A later reset is no response to the segment of an unknown connection, ns.
const RESET_TIMEOUT: u64 = 2_000_000_000;

impl<'a> Run<'a> {
    /// Chooses the task for a client's flow to a published port. Returns its key, too.
    /// `was_reset`: the first choice does not have this connection.
    pub(crate) fn port_task(
        &mut self,
        published: &PublishedPort,
        packet: &Packet,
        was_reset: bool,
    ) -> Option<(u32, &'a IngressTask)> {
        if published.backends == 0 {
            return None;
        }
        let key = published.host_task;
        if key != 0 {
            self.step("the port is published on this node only");
            return Some((key, self.contents.ingress_tasks.get(&key)?));
        }
        // With affinity the hash omits the client's port.
        let hash = if published.affinity != 0 { client(packet) } else { flow(packet) };
        let own = self.selected(published, hash, hash)?;
        let second = (1..=SECOND_TRIES)
            .filter_map(|step| self.selected(published, hash, mix(hash.wrapping_sub(step))))
            .find(|other| *other != own);
        let key = if packet.protocol != TCP || packet.opens() {
            self.choose_for_new_flow(published, packet.protocol, hash, own, second)
        } else if was_reset {
            self.step("the hash's first choice does not have this connection");
            second.unwrap_or(own)
        } else {
            own
        };
        let task = self.contents.ingress_tasks.get(&key)?;
        let name = self.context.names.of_task(task.task);
        let count = published.backends;
        let client = ip(packet.source);
        let from = port(packet.source_port);
        self.step(format!("{name} chosen of {count} by the hash of client {client} port {from}"));
        Some((key, task))
    }

    fn choose_for_new_flow(
        &mut self,
        published: &PublishedPort,
        protocol: u8,
        hash: u64,
        own: u32,
        second: Option<u32>,
    ) -> u32 {
        let contents = self.contents;
        let task = |key: u32| contents.ingress_tasks.get(&key).map_or(0, |task| task.task);
        let lot = (hash % u64::from(FULL_SHARE)) as u8;
        let turn = Turn { port: published.target_port, protocol, lot, compares_loads: false };
        if self.is_avoided(task(own), turn) {
            self.explain_avoided(task(own));
            let further = (1..=u64::from(EXTRA_CANDIDATES)).filter_map(|step| {
                let hash = mix(hash.wrapping_add(step));
                self.selected(published, hash, hash)
            });
            let mut others = second.into_iter().chain(further);
            return others.find(|key| !self.is_avoided(task(*key), turn)).unwrap_or(own);
        }
        if protocol != TCP || published.ignores_load != 0 {
            return own;
        }
        let load = self.compared_load(task(own));
        let by_load = Turn { lot: FULL_SHARE - 1, compares_loads: true, ..turn };
        let is_rival = |key: &u32| load >= MIN_LOAD && !self.is_avoided(task(*key), by_load);
        let Some(second) = second.filter(is_rival) else { return own };
        let other_load = self.compared_load(task(second));
        if 4 * load <= 5 * other_load {
            return own;
        }
        let name = self.context.names.of_task(task(own));
        self.step(format!(
            "the hash's first choice, {name}, has {load} open connections, and its second \
             {other_load}"
        ));
        second
    }

    fn compared_load(&mut self, task: u64) -> i64 {
        let (open, _) = self.load(task);
        self.discount_load(task);
        open.max(0)
    }

    /// The key of the best task for `scored` among the candidates of `hash`.
    fn selected(&self, published: &PublishedPort, hash: u64, scored: u64) -> Option<u32> {
        let subsets = published.subsets.iter().take(3);
        let subset = subsets.take_while(|subset| hash >> 33 >= u64::from(subset.until)).count();
        let count = published.subsets.get(subset)?.count;
        // Of many tasks only successive ones are compared. After the last task follows the first.
        let first = match count {
            0..=COMPARED => 0,
            _ => (u64::from(hash as u32) * u64::from(count)) >> 32,
        };
        let task = |position: u64| {
            let position = position as u32 % count;
            let service = published.service;
            let subset = subset as u32;
            let key = PortTasksKey { service, subset, group: position / COMPARED };
            let tasks = self.contents.port_tasks.get(&key)?;
            tasks.tasks.get((position % COMPARED) as usize).copied()
        };
        let compared = (first..first + u64::from(count.min(COMPARED))).filter_map(task);
        compared.max_by_key(|key| (score(scored, *key), *key))
    }

    /// Records that the segment of an unknown connection goes to the first choice.
    pub(crate) fn record_stray(&mut self, packet: &Packet, published: &PublishedPort, task: u64) {
        let is_stray = packet.protocol == TCP && packet.flags & (TCP_SYN | TCP_RST) == 0;
        if is_stray && published.backends > 1 {
            let since = self.context.now;
            let attempt = Attempt { task, since, stray: stray::SENT, ..Attempt::default() };
            self.memory.record_attempt(packet.key(), attempt);
        }
    }

    /// Whether this task has reset the packet's connection, because it does not have it.
    pub(crate) fn has_reset_stray(&self, packet: &Packet, task: u64) -> bool {
        let attempt = self.memory.attempts.get(&packet.key());
        attempt.is_some_and(|attempt| attempt.stray == stray::RESET && attempt.task == task)
    }

    /// Drops the reset by which the first choice says that it does not have a connection.
    pub(crate) fn handle_stray_reset(&mut self, packet: &Packet, from: u64) -> Result<(), Refusal> {
        if packet.flags & (TCP_RST | TCP_ACK | TCP_SYN) == TCP_RST
            && let Some(attempt) = self.memory.attempts.get_mut(&packet.answering())
            && attempt.stray != 0
            && attempt.task == from
            && self.context.now <= attempt.since + RESET_TIMEOUT
        {
            attempt.stray = stray::RESET;
            return dropped(DropReason::Retried, "the connection may be the second choice's");
        }
        Ok(())
    }
}

/// The score of a task for a flow. The flow goes to the task with the highest one.
fn score(hash: u64, task: u32) -> u64 {
    let task = u64::from(task).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (hash ^ task).wrapping_mul(hash | 1) >> 32
}
