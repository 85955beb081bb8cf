//! Choice of the task for a flow to a published port.
//!
//! ```text
//! the hash's first choice ─ avoided ─────────────▶ the second choice, or further ones
//!                         ─ clearly more loaded ─▶ the second choice
//!                         ─ else ────────────────▶ it stays
//! ```
//!
//! All nodes compute the same two choices. So a node that gets a connection from another one finds
//! its task: if the first choice resets the connection, it tries the second ([`crate::strays`]).
use shoal_maps::{
    CANDIDATES, EjectedKey, FULL_SHARE, IngressTask, PortCandidates, PortTasksKey, PublishedPort,
    best_port_task, client_hash, mix, port_candidates,
};

use crate::{
    balance::{self, EXTRA_CANDIDATES, Load},
    counters, health,
    maps::found,
    packet::{Packet, TCP, UDP},
};

/// Further hashes that are tried for a second choice other than the first.
const SECOND_TRIES: u64 = 4;
/// A task with fewer open connections is never left for its load. Otherwise it is left if it has
/// over a quarter more than the second choice.
const MIN_LOAD: i64 = 2;
/// Flag above a key.
const AVOIDED: u64 = 1 << 32;

/// Why a task is chosen. Stored as `u64`, because functions that are not inlined take numbers.
#[repr(u64)]
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Connection = 0,
    Datagram = 1,
    /// A segment of an unknown connection.
    Stray = 2,
    /// The same, after the first choice has reset it.
    StrayAgain = 3,
}

/// Chooses the task for a client's flow to a published port. Returns it with its key in
/// `INGRESS_TASKS`. The hash omits the node's own address, so that a flow reaches the same task
/// through every node. Returns `None` if there is none, or while the tasks are being replaced.
#[inline(always)]
pub(crate) fn task(
    port: &PublishedPort,
    packet: &Packet<'_>,
    was_reset: bool,
) -> Option<(u32, &'static IngressTask)> {
    if port.backends == 0 {
        return None;
    }
    let key = if port.host_task != 0 {
        port.host_task
    } else {
        // With affinity the hash omits the client's port.
        let hash =
            if port.affinity != 0 { client_hash(&packet.source) } else { balance::flow(packet) };
        let purpose = match packet.protocol {
            TCP if packet.opens() => Purpose::Connection,
            TCP if was_reset => Purpose::StrayAgain,
            TCP => Purpose::Stray,
            _ => Purpose::Datagram,
        };
        choose(port, hash, purpose) as u32
    };
    Some((key, found!(INGRESS_TASKS, &key)?))
}

/// Returns the key of the task. Its parts are not inlined, since `from_uplink` has no stack left for
/// them.
#[inline(always)]
fn choose(port: &PublishedPort, hash: u64, purpose: Purpose) -> u64 {
    let PortCandidates { subset, first, count } = port_candidates(&port.subsets, hash);
    let candidates = u64::from(first) << 32 | u64::from(subset) << 16 | u64::from(count);
    let how = u64::from(port.ignores_load) << 8 | purpose as u64;
    match shoal_port_choice(port.service, candidates, hash, turn(port, hash, purpose), how) {
        key if key & AVOIDED == 0 => key,
        key => further(port, hash, purpose, key & !AVOIDED),
    }
}

/// The arguments of [`shoal_is_port_task_avoided`]. The lot comes from the hash, so that a client
/// with affinity always draws the same.
#[inline(always)]
fn turn(port: &PublishedPort, hash: u64, purpose: Purpose) -> u64 {
    let protocol = if purpose == Purpose::Datagram { UDP } else { TCP };
    u64::from(u16::from_ne_bytes(port.target_port))
        | u64::from(protocol) << 16
        | (hash % u64::from(FULL_SHARE)) << 24
}

/// Returns any task that is not avoided, even of another subset, or else `own`.
#[inline(never)]
fn further(port: &PublishedPort, hash: u64, purpose: Purpose, own: u64) -> u64 {
    for step in 1..=u64::from(EXTRA_CANDIDATES) {
        let other_hash = mix(hash.wrapping_add(step));
        let other = selected(port, other_hash);
        if shoal_is_port_task_avoided(other, turn(port, hash, purpose)) == 0 {
            return other;
        }
    }
    own
}

/// The best task among the candidates of `hash`.
#[inline(always)]
fn selected(port: &PublishedPort, hash: u64) -> u64 {
    let PortCandidates { subset, first, count } = port_candidates(&port.subsets, hash);
    shoal_port_task(port.service, subset, first, count, hash)
}

// The following functions are global, so that the verifier checks each of them once.

/// Returns the first or the second choice, or the first with [`AVOIDED`] if both are avoided.
/// `candidates` has the fields of [`PortCandidates`], and `how` has the port's `ignores_load` above the
/// [`Purpose`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_port_choice(
    service: u64,
    candidates: u64,
    hash: u64,
    turn: u64,
    how: u64,
) -> u64 {
    let purpose = match how as u8 {
        0 => Purpose::Connection,
        1 => Purpose::Datagram,
        2 => Purpose::Stray,
        _ => Purpose::StrayAgain,
    };
    let ignores_load = how >> 8 != 0;
    let best = |scored: u64| {
        let subset = u32::from((candidates >> 16) as u16);
        let count = u32::from(candidates as u16);
        shoal_port_task(service, subset, (candidates >> 32) as u32, count, scored)
    };
    let own = best(hash);
    if purpose == Purpose::Stray {
        return own;
    }
    let is_avoided = shoal_is_port_task_avoided(own, turn) != 0;
    let mut load = 0;
    if purpose != Purpose::StrayAgain && !is_avoided {
        if purpose == Purpose::Datagram || ignores_load {
            return own;
        }
        load = shoal_port_task_load(own) as i64;
        if load < MIN_LOAD {
            return own;
        }
    }
    let mut second = own;
    for step in 1..=SECOND_TRIES {
        second = best(mix(hash.wrapping_sub(step)));
        if second != own {
            break;
        }
    }
    if second == 0 {
        return own;
    }
    if purpose == Purpose::StrayAgain {
        return second;
    }
    if is_avoided {
        return if shoal_is_port_task_avoided(second, turn) == 0 { second } else { own | AVOIDED };
    }
    // With the highest lot, any verdict keeps the second choice from winning by its load.
    let turn = turn | u64::from(FULL_SHARE - 1) << 24 | 1 << 32;
    let is_better = second != own
        && shoal_is_port_task_avoided(second, turn) == 0
        && 4 * load > 5 * shoal_port_task_load(second) as i64;
    if is_better { second } else { own }
}

/// Returns the key of the candidate with the highest score, or 0.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_port_task(service: u64, subset: u32, first: u32, count: u32, hash: u64) -> u64 {
    let key = PortTasksKey { service, subset, group: first / CANDIDATES };
    let Some(tasks) = found!(PORT_TASKS, &key) else { return 0 };
    let best = best_port_task(tasks, first % CANDIDATES, count, hash);
    // SAFETY: a field of the entry.
    let of = unsafe { (&raw const tasks.service).read_volatile() };
    if of == service { best.into() } else { 0 }
}

/// `turn` has the further arguments of [`health::avoided`], from its lowest bits up.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_is_port_task_avoided(key: u64, turn: u64) -> u64 {
    if health::none_ejected() {
        return 0;
    }
    let Some(task) = found!(INGRESS_TASKS, &(key as u32)) else { return 0 };
    let port = (turn as u16).to_ne_bytes();
    let protocol = (turn >> 16) as u8;
    let lot = (turn >> 24) as u8;
    health::avoided(&mut EjectedKey::of_port(task.task, port), protocol, lot, turn >> 32 != 0)
}

/// The open connections of the task with this key.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_port_task_load(key: u64) -> u64 {
    let Some(task) = found!(INGRESS_TASKS, &(key as u32)) else { return 0 };
    counters::of(task.stats, task.task).map_or(0, |stats| Load::of(stats, true).open.max(0) as u64)
}
