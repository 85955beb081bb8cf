//! Choice of a backend.
use super::{
    Packet,
    health::Turn,
    names::{ip, port},
    packet::TCP,
    run::Run,
};
use shoal_maps::{Backend, BackendStats, FULL_SHARE, Vip};

/// Number of further slots that are searched if neither candidate is healthy, and of further
/// choices for a published port.
pub(crate) const EXTRA_CANDIDATES: u32 = 8;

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
    /// It refused a connection to the port, or did not answer one, or a verdict takes its turn.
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
        // A client with affinity keeps its task while that has any share.
        let draws = self.has_verdicts() && (vip.choice.affinity == 0 || first != second);
        let lot = if draws { self.below(FULL_SHARE.into()) as u8 } else { 0 };
        let further =
            Turn { port: wanted.port, protocol: wanted.protocol, lot, compares_loads: false };
        let turn = Turn { compares_loads: first != second, ..further };
        let rank = |backend: &Backend, turn| {
            (self.health(backend, wanted.excluded, turn), self.load(backend.task))
        };
        let is_better = |one: (Health, (i64, u64)), rival: (Health, (i64, u64))| {
            let (health, (open, total)) = one;
            let (rival_health, (rival_open, rival_total)) = rival;
            let is_near = total.abs_diff(rival_total) <= shoal_maps::MAX_CATCH_UP.unsigned_abs();
            (health, open, if is_near { total } else { rival_total })
                < (rival_health, rival_open, rival_total)
        };
        let (best, other) = if is_better(rank(b, turn), rank(a, turn)) { (b, a) } else { (a, b) };
        let health = self.health(best, wanted.excluded, turn);
        let more =
            (0..EXTRA_CANDIDATES).filter_map(|step| self.backend(vip, (next + step) % count));
        let healthier = match health {
            Health::Healthy => None,
            _ => more.filter(|b| rank(b, further).0 < health).reduce(|best, b| {
                if is_better(rank(b, further), rank(best, further)) { b } else { best }
            }),
        };
        let chosen = healthier.unwrap_or(best);
        if chosen.task == wanted.excluded {
            return None;
        }
        for candidate in [best, other] {
            if candidate.task != chosen.task && self.is_avoided(candidate.task, turn) {
                self.explain_avoided(candidate.task);
            }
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

    fn health(&self, backend: &Backend, excluded: u64, turn: Turn) -> Health {
        if backend.task == excluded {
            Health::Excluded
        } else if self.is_avoided(backend.task, turn) {
            Health::Ejected
        } else {
            Health::Healthy
        }
    }

    /// Open connections, those of other nodes included, and the total of this node's.
    pub(crate) fn load(&self, task: u64) -> (i64, u64) {
        let stats: BackendStats = self.memory.stats.get(&task).copied().unwrap_or_default();
        (stats.active + i64::from(stats.others), stats.connections)
    }

    /// What another node has reported of a task counts one less after each comparison.
    pub(crate) fn discount_load(&mut self, task: u64) {
        if let Some(stats) = self.memory.stats.get_mut(&task).filter(|stats| stats.accepted <= 0) {
            stats.others = stats.others.saturating_sub(1);
        }
    }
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
