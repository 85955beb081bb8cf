//! Candidates for a new connection to a VIP whose service has options: canaries, other algorithms,
//! affinity, tasks of this node first.
//!
//! ```text
//! the client has a backend that still serves ─> that one
//! else a subset (the service's own, a canary's) ─> its backends on this node, else all ─> by the algorithm
//! ```
//!
//! This module selects slots. `balance` checks whether their backends are healthy.
use aya_ebpf::bindings::BPF_ANY;
use shoal_maps::{
    Affinity, AffinityKey, Algorithm, Backend, Choice, MAX_SUBSETS, RoundRobinKey, SUBSET_RANGE,
    SlotKey, Subset, Vip,
};

use crate::{
    balance::{self, Slots, Wanted},
    counters, flows,
    maps::{AFFINITIES, ROUND_ROBIN, found},
    random,
};

const SECOND: u64 = 1_000_000_000;

/// Keys and values for look-ups.
#[repr(C)]
pub(crate) struct Keys {
    client: AffinityKey,
    affinity: Affinity,
    slot: SlotKey,
    round_robin: RoundRobinKey,
}

impl Keys {
    pub(crate) const EMPTY: Keys = Keys {
        client: AffinityKey { client: 0, service: 0, network: 0 },
        affinity: Affinity { task: 0, seen: 0 },
        slot: SlotKey { service: 0, network: 0, task: 0 },
        round_robin: RoundRobinKey { service: 0, network: 0, first: 0 },
    };
}

/// Fails to compile if an algorithm is not listed here. A new algorithm also needs a branch in
/// [`candidates`], which treats an unknown number as [`Algorithm::Random`]. This check runs at
/// compile time only and adds no instruction to the program.
const _: () = {
    const fn is_handled(algorithm: Algorithm) -> bool {
        match algorithm {
            Algorithm::LeastOfTwo | Algorithm::RoundRobin | Algorithm::Random | Algorithm::Hash => {
                true
            }
        }
    }
    assert!(is_handled(Algorithm::Random));
};

/// Selects the candidates; `None` when no backend may get the connection.
#[inline(always)]
pub(crate) fn candidates(vip: &Vip, wanted: &Wanted, keys: &mut Keys) -> Option<Slots> {
    if vip.choice.affinity != 0
        && let Some(slot) = affinity_slot(vip, wanted.client, keys)
        && (wanted.closed_subsets == 0 || slot < vip.choice.subsets[0].count)
    {
        let next = random::below(vip.count);
        return Some(Slots { first: slot, second: slot, next });
    }
    let algorithm = vip.choice.algorithm;
    // Subset and slot come from different bits of the hash.
    let hash = match algorithm == Algorithm::Hash as u8 {
        true => shoal_maps::mix(wanted.flow),
        false => 0,
    };
    let subset = select_subset(&vip.choice, hash, wanted.closed_subsets)?;
    let local = vip.choice.prefer_local != 0 && subset.local != 0;
    let (from, count) = (subset.first, if local { subset.local } else { subset.count });
    if count == 0 {
        return None;
    }
    // Among backends on this node the search starts at the first slot, so that it includes all of
    // them.
    let after = |slot: u32| if local { from } else { from + slot + 1 };
    if algorithm == Algorithm::LeastOfTwo as u8 {
        let (first, second) = balance::two_of(count);
        return Some(Slots { first: from + first, second: from + second, next: after(second) });
    }
    let slot = if algorithm == Algorithm::RoundRobin as u8 {
        earlier_connections(vip, from, keys) as u32 % count
    } else if hash != 0 {
        random::split(hash as u32, count).0
    } else {
        random::below(count)
    };
    Some(Slots { first: from + slot, second: from + slot, next: after(slot) })
}

/// The slot of the client's stored backend, unless the affinity has expired or the backend no
/// longer serves.
#[inline(always)]
fn affinity_slot(vip: &Vip, client: u64, keys: &mut Keys) -> Option<u32> {
    keys.client = AffinityKey { client, service: vip.service, network: vip.network };
    let affinity = found!(AFFINITIES, &keys.client)?;
    if flows::now().saturating_sub(affinity.seen) > u64::from(vip.choice.affinity) * SECOND {
        return None;
    }
    keys.slot = SlotKey { service: vip.service, network: vip.network, task: affinity.task };
    found!(SLOTS, &keys.slot).copied()
}

/// Stores the client's backend if the VIP has affinity.
#[inline(always)]
pub(crate) fn store_affinity(vip: &Vip, wanted: &Wanted, backend: &Backend, keys: &mut Keys) {
    if vip.choice.affinity == 0 {
        return;
    }
    let (service, network) = (vip.service, vip.network);
    keys.client = AffinityKey { client: wanted.client, service, network };
    keys.affinity = Affinity { task: backend.task, seen: flows::now() };
    // Fails only without memory. Then a new backend is chosen for the client's next connection.
    let _ = AFFINITIES.insert(&keys.client, &keys.affinity, u64::from(BPF_ANY));
}

/// Selects a subset by the weights: by a hash, or at random if it is 0. The service's own subset
/// gets the shares of the `closed` ones.
#[inline(always)]
fn select_subset(choice: &Choice, hash: u64, closed: u8) -> Option<&Subset> {
    let random = if hash == 0 { random::below(SUBSET_RANGE) } else { (hash >> 33) as u32 };
    for index in 0..MAX_SUBSETS {
        if random < choice.subsets[index].until {
            if closed & 1 << index != 0 {
                return Some(&choice.subsets[0]);
            }
            return Some(&choice.subsets[index]);
        }
    }
    None
}

/// Returns the number of connections of a subset so far. Two CPUs may get the same number at the
/// same moment.
#[inline(always)]
fn earlier_connections(vip: &Vip, first: u32, keys: &mut Keys) -> u64 {
    keys.round_robin =
        RoundRobinKey { service: vip.service, network: vip.network, first: u64::from(first) };
    if let Some(connections) = ROUND_ROBIN.get_ptr_mut(&keys.round_robin) {
        // SAFETY: a live entry's value; writing to one that is evicted meanwhile is harmless.
        return unsafe {
            let earlier = connections.read_volatile();
            counters::add(connections, 1);
            earlier
        };
    }
    // The initial value only needs memory, and this field is free here.
    keys.affinity.seen = 1;
    // Fails only without memory. Then the next connection goes to the first backend again.
    let _ = ROUND_ROBIN.insert(&keys.round_robin, &keys.affinity.seen, u64::from(BPF_ANY));
    0
}
