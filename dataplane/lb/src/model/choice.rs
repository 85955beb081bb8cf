//! Candidates for a new connection to a VIP whose service has options: canaries, other algorithms,
//! affinity, tasks of this node first.
use super::{
    balance::{Slots, Wanted, mix},
    run::Run,
};
use shoal_maps::{
    Affinity, AffinityKey, Algorithm, AllowedKey, Backend, RoundRobinKey, SUBSET_RANGE, SlotKey,
    Vip,
};

const SECOND: u64 = 1_000_000_000;

impl<'a> Run<'a> {
    /// The canaries whose policies reject the service `from` at a port, one bit for each subset.
    pub(crate) fn closed_subsets(&self, vip: &'a Vip, from: u64, port: [u8; 2]) -> u8 {
        let mut closed = 0;
        for (index, subset) in vip.choice.subsets.iter().enumerate().skip(1) {
            if subset.count != 0
                && let Some(backend) = self.backend(vip, subset.first)
                && let Some(canary) = self.endpoint(backend.address)
                && canary.has_policy != 0
                && !self.allows(canary.service, from, Some(port))
                && !self.contents.allowed.contains(&AllowedKey::watched(canary.service))
            {
                closed |= 1 << index;
            }
        }
        closed
    }

    /// Selects the candidates; `None` when no backend may get the connection.
    pub(crate) fn candidates(&mut self, vip: &Vip, wanted: &Wanted) -> Option<Slots> {
        let choice = &vip.choice;
        if choice.affinity != 0
            && let Some(slot) = self.affinity_slot(vip, wanted.client)
            && (wanted.closed_subsets == 0 || slot < choice.subsets[0].count)
        {
            self.step("affinity: the client keeps its last task");
            let next = self.below(vip.count);
            return Some(Slots { first: slot, second: slot, next });
        }
        let by = |algorithm: Algorithm| choice.algorithm == algorithm as u8;
        let hash = by(Algorithm::Hash).then(|| mix(wanted.flow));
        let share = match hash {
            Some(hash) => (hash >> 33) as u32,
            None => self.below(SUBSET_RANGE),
        };
        let mut index = choice.subsets.iter().position(|subset| share < subset.until)?;
        if wanted.closed_subsets & 1 << index != 0 {
            self.step(format!("the policy of canary {index} rejects the caller: no share for it"));
            index = 0;
        } else if index > 0 {
            self.step(format!("this connection belongs to the share of canary {index}"));
        }
        let subset = &choice.subsets[index];
        let local = choice.prefer_local != 0 && subset.local != 0;
        if local {
            self.step("local or near tasks are preferred");
        }
        let (from, count) = (subset.first, if local { subset.local } else { subset.count });
        if count == 0 {
            return None;
        }
        let after = |slot: u32| if local { from } else { from + slot + 1 };
        if by(Algorithm::LeastOfTwo) {
            let (first, second) = self.two_of(count);
            return Some(Slots { first: from + first, second: from + second, next: after(second) });
        }
        let slot = if by(Algorithm::RoundRobin) {
            self.step("chosen by round robin");
            self.earlier_connections(vip, from) as u32 % count
        } else if let Some(hash) = hash {
            self.step("chosen by a hash of the connection");
            ((u64::from(hash as u32) * u64::from(count)) >> 32) as u32
        } else {
            self.step("chosen at random");
            self.below(count)
        };
        Some(Slots { first: from + slot, second: from + slot, next: after(slot) })
    }

    /// The slot of the client's stored backend, unless the affinity has expired or the backend no
    /// longer serves.
    fn affinity_slot(&self, vip: &Vip, client: u64) -> Option<u32> {
        let (service, network) = (vip.service, vip.network);
        let affinity = self.memory.affinities.get(&AffinityKey { client, service, network })?;
        let idle = self.context.now.saturating_sub(affinity.seen);
        if idle > u64::from(vip.choice.affinity) * SECOND {
            return None;
        }
        self.contents.slots.get(&SlotKey { service, network, task: affinity.task }).copied()
    }

    /// Stores the client's backend if the VIP has affinity.
    pub(crate) fn store_affinity(&mut self, vip: &Vip, wanted: &Wanted, backend: &Backend) {
        if vip.choice.affinity != 0 {
            let (client, service, network) = (wanted.client, vip.service, vip.network);
            let affinity = Affinity { task: backend.task, seen: self.context.now };
            self.memory.affinities.insert(AffinityKey { client, service, network }, affinity);
        }
    }

    /// Number of earlier connections of a subset, for round robin. Adds the present one.
    fn earlier_connections(&mut self, vip: &Vip, first: u32) -> u64 {
        let (service, network) = (vip.service, vip.network);
        let key = RoundRobinKey { service, network, first: u64::from(first) };
        let connections = self.memory.round_robin.entry(key).or_default();
        *connections += 1;
        *connections - 1
    }
}
