//! The choice of a published port's task, the same on every node.
//!
//! It is rendezvous hashing (Thaler and Ravishankar, "Using name-based mappings to increase hit
//! rates", 1998): each task has a score for a flow, and the highest score wins. So without any
//! state, a task that is removed moves only its own flows.
//!
//! Of many tasks only some are compared. The tasks are sorted by their keys, and the flow selects
//! the first of [`CANDIDATES`] successive ones. When a task is added or removed, such a selection
//! changes by one task at each end. On average that moves less than 2 % of the other tasks' flows.
use crate::{MAX_ENDPOINTS, MAX_SUBSETS, MAX_VIPS};

/// Maximum number of tasks that are compared for a flow.
pub const CANDIDATES: u32 = 64;
/// Entries of map `PORT_TASKS`: one for each service with published ports, and further ones for
/// those with more than [`CANDIDATES`] tasks or with canaries.
pub const MAX_PORT_TASKS: u32 = MAX_VIPS + 2 * MAX_ENDPOINTS / CANDIDATES;

/// Key of map `PORT_TASKS` (hash): serving tasks of a service with published ports.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct PortTasksKey {
    /// The service that publishes the ports.
    pub service: u64,
    /// Index in [`crate::PublishedPort::subsets`].
    pub subset: u32,
    /// Position of the first task among those of the subset, divided by [`CANDIDATES`].
    pub group: u32,
}

/// Value of map `PORT_TASKS`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortTasks {
    /// The service again. A program compares it after it has read the tasks: the entry may have
    /// been replaced meanwhile, and its memory may belong to another service.
    pub service: u64,
    /// Keys of `INGRESS_TASKS` in order. After the last task of a subset follows the first. The
    /// second half repeats the next group, so that any [`CANDIDATES`] successive tasks are in one
    /// entry.
    pub tasks: [u32; 2 * CANDIDATES as usize],
}

/// The tasks of one service among those behind a published port.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PortSubset {
    /// The upper 31 bits of a flow's hash (below [`crate::SUBSET_RANGE`]) select the first subset
    /// whose `until` is larger.
    pub until: u32,
    /// Number of tasks.
    pub count: u32,
}

/// The tasks that are compared for a flow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortCandidates {
    /// Index of their subset.
    pub subset: u32,
    /// Position of the first one.
    pub first: u32,
    /// Their number; 0: no task gets the flow.
    pub count: u32,
}

/// Selects the candidates for a flow with this hash.
#[inline(always)]
pub const fn port_candidates(subsets: &[PortSubset; MAX_SUBSETS], hash: u64) -> PortCandidates {
    let share = (hash >> 33) as u32;
    let mut subset = 0;
    while subset < MAX_SUBSETS - 1 && share >= subsets[subset].until {
        subset += 1;
    }
    let count = subsets[subset].count;
    if count <= CANDIDATES {
        return PortCandidates { subset: subset as u32, first: 0, count };
    }
    let first = ((hash as u32 as u64 * count as u64) >> 32) as u32;
    PortCandidates { subset: subset as u32, first, count: CANDIDATES }
}

/// Returns the candidate with the highest score, 0 if there is none. `tasks` is the entry of
/// `PORT_TASKS` with the candidates.
#[inline(always)]
pub fn best_port_task(tasks: &PortTasks, first: u32, count: u32, hash: u64) -> u32 {
    // The upper half is the score, the lower half the key. The comparison needs both only if two
    // scores are equal.
    let scored = |key: u32| port_task_score(hash, key) & !0xffff_ffff | u64::from(key);
    let (mut best, mut at) = (0, 0);
    // With `<` the compiler would drop the loop's first bound, which Linux 6.1's verifier needs.
    if count != CANDIDATES {
        while at < CANDIDATES && at < count {
            best = best.max(scored(tasks.tasks[((first + at) % (2 * CANDIDATES)) as usize]));
            at += 1;
        }
        return best as u32;
    }
    let candidates = &tasks.tasks[(first % CANDIDATES) as usize..][..CANDIDATES as usize];
    // Among many, few scores are as high as the best so far. The others cost only a comparison.
    for four in candidates.as_chunks::<4>().0 {
        let least = best & !0xffff_ffff;
        if four.iter().any(|key| port_task_score(hash, *key) >= least) {
            best = four.iter().fold(best, |best, key| best.max(scored(*key)));
        }
    }
    best as u32
}

/// The score of a task for a flow, in the upper half. It takes only two multiplications, since it
/// is computed for each candidate. The factor is 2⁶⁴ divided by the golden ratio.
#[inline(always)]
const fn port_task_score(hash: u64, key: u32) -> u64 {
    let x = hash ^ (key as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x.wrapping_mul(hash | 1)
}
