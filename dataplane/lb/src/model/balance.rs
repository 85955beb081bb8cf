//! Choice of a backend.
use super::{
    Packet, Syn,
    names::{ip, port},
    packet::TCP,
    run::Run,
};
use shoal_maps::{Backend, BackendStats, IngressTask, PortTasksKey, PublishedPort, Vip};

/// Number of further slots that are searched if neither candidate is healthy, and of further
/// choices for a published port.
const EXTRA_CANDIDATES: u32 = 8;
/// Maximum number of a published port's tasks that are compared for a flow.
const COMPARED: u32 = 64;

/// The connection that a backend is chosen for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    /// IP protocol.
    pub(crate) protocol: u8,
    /// Port of the service, network order.
    pub(crate) port: [u8; 2],
    /// A task that must not be chosen, or 0.
    pub(crate) excluded: u64,
    /// The task that connects, or 0. Used for affinity.
    pub(crate) client: u64,
    /// Identifies the connection for algorithms that hash.
    pub(crate) flow: u64,
    /// The subsets whose policies reject the caller, one bit for each.
    pub(crate) closed_subsets: u8,
}

/// The slots that a backend is chosen from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slots {
    /// The candidates. Both are the same slot when there is only one.
    pub(crate) first: u32,
    pub(crate) second: u32,
    /// Where the search continues when neither is healthy.
    pub(crate) next: u32,
}

/// Health of a backend, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Health {
    Healthy,
    /// It refused a connection to the port, or did not answer one.
    Ejected,
    Excluded,
}

impl<'a> Run<'a> {
    /// Chooses the backend for a new connection: by the service's options, or by default the less
    /// loaded of two random ones. An ejected backend is chosen only if there is no other, the
    /// excluded one never.
    pub(crate) fn choose_backend(&mut self, vip: &'a Vip, wanted: &Wanted) -> Option<&'a Backend> {
        let count = vip.count;
        if count == 0 {
            return None;
        }
        let Slots { first, second, next } = if vip.has_options == 0 {
            let (first, second) = self.two_of(count);
            Slots { first, second, next: second + 1 }
        } else {
            self.candidates(vip, wanted)?
        };
        let candidates = [first, second].map(|slot| self.backend(vip, slot));
        let [a, b] = match candidates {
            [None, None] => [self.backend(vip, 0)?; 2],
            [Some(one), None] | [None, Some(one)] => [one; 2],
            [Some(a), Some(b)] => [a, b],
        };
        let rank = |backend: &Backend| (self.health(backend, wanted), self.load(backend.task));
        let (best, other) = if rank(b) < rank(a) { (b, a) } else { (a, b) };
        let health = self.health(best, wanted);
        let more =
            (0..EXTRA_CANDIDATES).filter_map(|step| self.backend(vip, (next + step) % count));
        let healthier = match health {
            Health::Healthy => None,
            _ => more.filter(|b| self.health(b, wanted) < health).min_by_key(|b| rank(b)),
        };
        let chosen = healthier.unwrap_or(best);
        if self.health(chosen, wanted) == Health::Excluded {
            return None;
        }
        self.explain(chosen, other, count, healthier.is_some());
        if first != second && candidates.iter().all(Option::is_some) {
            let compared = [a.task, b.task].into_iter().filter(|task| *task != wanted.excluded);
            compared.for_each(|task| self.discount_load(task));
        }
        if vip.has_options != 0 {
            self.store_affinity(vip, wanted, chosen);
        }
        if wanted.protocol == TCP {
            self.record_connection(chosen.task, wanted.port);
        }
        Some(chosen)
    }

    /// Two random numbers below `count`, distinct if possible.
    pub(crate) fn two_of(&mut self, count: u32) -> (u32, u32) {
        let first = self.below(count);
        match count {
            1 => (first, first),
            _ => (first, (first + 1 + self.below(count - 1)) % count),
        }
    }

    fn explain(&mut self, chosen: &Backend, other: &Backend, count: u32, healthier: bool) {
        let task = self.context.names.of_task(chosen.task);
        let why = if healthier {
            "the first candidates are ejected".into()
        } else if chosen.task == other.task {
            "no other was a candidate".into()
        } else {
            let rival = self.context.names.of_task(other.task);
            let [(open, total), (rival_open, rival_total)] =
                [chosen, other].map(|backend| self.load(backend.task));
            match open == rival_open {
                true => format!(
                    "as many open connections as {rival} ({open}); {total} in all, {rival} {rival_total}"
                ),
                false => format!("{open} open connections, {rival} has {rival_open}"),
            }
        };
        self.step(format!("{task} at {} chosen of {count}: {why}", ip(chosen.address)));
    }

    pub(crate) fn backend(&self, vip: &'a Vip, slot: u32) -> Option<&'a Backend> {
        self.contents.backend(vip, slot)
    }

    fn health(&self, backend: &Backend, wanted: &Wanted) -> Health {
        if backend.task == wanted.excluded {
            Health::Excluded
        } else if wanted.protocol == TCP && self.is_ejected(backend.task, wanted.port) {
            Health::Ejected
        } else {
            Health::Healthy
        }
    }

    /// Open connections, those of other nodes included, and the total of this node's.
    fn load(&self, task: u64) -> (i64, u64) {
        let stats: BackendStats = self.memory.stats.get(&task).copied().unwrap_or_default();
        (stats.active + i64::from(stats.others), stats.connections)
    }

    /// What another node has reported of a task counts one less after each comparison.
    fn discount_load(&mut self, task: u64) {
        if let Some(stats) = self.memory.stats.get_mut(&task).filter(|stats| stats.accepted <= 0) {
            stats.others = stats.others.saturating_sub(1);
        }
    }

    /// Chooses the task for a client's flow to a published port. Returns its key, too.
    pub(crate) fn port_task(
        &mut self,
        published: &PublishedPort,
        packet: &Packet,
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
        let own = self.selected(published, hash)?;
        let contents = self.contents;
        let task = |key: &u32| contents.ingress_tasks.get(key);
        let healthy = |key: &u32| {
            task(key).is_none_or(|task| !self.is_ejected(task.task, published.target_port))
        };
        let mut more = (1..=u64::from(EXTRA_CANDIDATES))
            .filter_map(|step| self.selected(published, mix(hash.wrapping_add(step))));
        let key = match healthy(&own) || packet.syn() != Some(Syn::Request) {
            true => own,
            false => more.find(healthy).unwrap_or(own),
        };
        let task = task(&key)?;
        let (name, count) = (self.context.names.of_task(task.task), published.backends);
        let client = ip(packet.source);
        let from = port(packet.source_port);
        self.step(format!("{name} chosen of {count} by the hash of client {client} port {from}"));
        Some((key, task))
    }

    /// The key of the task that a hash selects.
    fn selected(&self, published: &PublishedPort, hash: u64) -> Option<u32> {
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
            let (service, subset) = (published.service, subset as u32);
            let key = PortTasksKey { service, subset, group: position / COMPARED };
            let tasks = self.contents.port_tasks.get(&key)?;
            tasks.tasks.get((position % COMPARED) as usize).copied()
        };
        let compared = (first..first + u64::from(count.min(COMPARED))).filter_map(task);
        compared.max_by_key(|key| (score(hash, *key), *key))
    }
}

/// The score of a task for a flow. The flow goes to the task with the highest one.
fn score(hash: u64, task: u32) -> u64 {
    let task = u64::from(task).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (hash ^ task).wrapping_mul(hash | 1) >> 32
}

/// Hash of the client's address.
pub(crate) fn client(packet: &Packet) -> u64 {
    let client = u128::from_be_bytes(packet.source.0);
    mix(mix((client >> 64) as u64) ^ client as u64)
}

/// Hash of the client's address, the ports and the protocol.
pub(crate) fn flow(packet: &Packet) -> u64 {
    let ports = u64::from(port(packet.source_port)) << 24
        | u64::from(port(packet.destination_port)) << 8
        | u64::from(packet.protocol);
    mix(client(packet) ^ ports)
}

/// The finalizer of SplitMix64 (Steele, Lea, Flood, 2014).
pub(crate) fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
