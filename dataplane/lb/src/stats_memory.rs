//! The map `BACKEND_STATS`, mapped into memory.
use crate::{LbError, TaskIndexes, maps::failed, table_memory::TableMemory};
use aya::{
    Ebpf,
    maps::{Map, MapError},
};
use shoal_maps::{BackendStats, CountedTask};
use std::{
    mem::{offset_of, size_of},
    os::fd::AsFd as _,
    sync::atomic::{AtomicU64, Ordering},
};

const NAME: &str = "BACKEND_STATS";
const WORD: usize = size_of::<u64>();
/// Words of a value, and the offset of each.
const WORDS: usize = size_of::<CountedTask>() / WORD;
const TASK: usize = offset_of!(CountedTask, task) / WORD;
const CONNECTIONS: usize = offset_of!(CountedTask, stats.connections) / WORD;
const ACTIVE: usize = offset_of!(CountedTask, stats.active) / WORD;
/// `accepted` and `others`.
const LOAD: usize = offset_of!(CountedTask, stats.accepted) / WORD;
/// Each time, [`StatsMemory::age`] reduces the load that other nodes put on a task by 1/n.
const DECAY: u32 = 4;

/// The counters of all tasks, shared with the programs.
pub(crate) struct StatsMemory(TableMemory<AtomicU64>);

impl StatsMemory {
    pub(crate) fn take(ebpf: &Ebpf) -> Result<StatsMemory, LbError> {
        let Some(Map::Array(map)) = ebpf.map(NAME) else {
            return Err(LbError::Missing { kind: "map", name: NAME });
        };
        let entries = map.info().map_err(failed("look at", NAME))?.max_entries();
        let memory = TableMemory::new(map.fd().as_fd(), entries as usize * WORDS);
        memory.map(StatsMemory).map_err(MapError::IoError).map_err(failed("use", NAME))
    }

    /// The index of each counted task.
    pub(crate) fn counted(&self) -> TaskIndexes {
        let tasks = self.0.all().iter().skip(TASK).step_by(WORDS);
        let tasks = (0..).zip(tasks).map(|(index, task)| (index, task.load(Ordering::Relaxed)));
        tasks.filter(|(_, task)| *task != 0).collect()
    }

    /// The counters at an index.
    pub(crate) fn read(&self, index: u32) -> BackendStats {
        let word = |word| self.word(index, word).map_or(0, |word| word.load(Ordering::Relaxed));
        let (accepted, others) = halves(word(LOAD));
        let (connections, active) = (word(CONNECTIONS), word(ACTIVE) as i64);
        BackendStats { connections, active, accepted, others }
    }

    /// Reduces the last known load that other nodes put on a task of another node. Otherwise this
    /// node would avoid a backend that was busy once, and would not learn that it is idle again.
    /// For a task of this node, computes the load from its counters.
    pub(crate) fn age(&self, index: u32) {
        let Some(load) = self.word(index, LOAD) else { return };
        let before = load.load(Ordering::Relaxed);
        let aged = aged(self.read(index));
        if aged != before {
            // Fails if a program changes it at this moment. Then it is new.
            let _ = load.compare_exchange(before, aged, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    /// Assigns an index to a task, or frees it if `task` is 0. Returns the previous task.
    pub(crate) fn write(&self, index: u32, task: u64) -> u64 {
        let set =
            |word, value, order| self.word(index, word).map_or(0, |word| word.swap(value, order));
        // The task is written last, so that a program that finds it there finds its counters at
        // zero.
        let before = set(TASK, 0, Ordering::AcqRel);
        set(CONNECTIONS, 0, Ordering::AcqRel);
        set(ACTIVE, 0, Ordering::AcqRel);
        set(LOAD, 0, Ordering::AcqRel);
        set(TASK, task, Ordering::AcqRel);
        before
    }

    fn word(&self, index: u32, word: usize) -> Option<&AtomicU64> {
        self.0.all().get(index as usize * WORDS + word)
    }
}

/// `accepted` and `others` of a word.
fn halves(load: u64) -> (i32, u32) {
    let [a, b, c, d, e, f, g, h] = load.to_ne_bytes();
    (i32::from_ne_bytes([a, b, c, d]), u32::from_ne_bytes([e, f, g, h]))
}

/// The word after [`StatsMemory::age`].
fn aged(BackendStats { active, accepted, others, .. }: BackendStats) -> u64 {
    let others = match accepted {
        1.. => u32::try_from(i64::from(accepted).saturating_sub(active)).unwrap_or(0),
        _ => others - others.div_ceil(DECAY),
    };
    let ([a, b, c, d], [e, f, g, h]) = (accepted.to_ne_bytes(), others.to_ne_bytes());
    u64::from_ne_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn others(active: i64, accepted: i32, others: u32) -> u32 {
        halves(aged(BackendStats { active, accepted, others, ..BackendStats::default() })).1
    }

    #[test]
    fn the_load_of_another_nodes_task_is_forgotten_step_by_step() {
        let mut load = 1_000;
        for _ in 0..6 {
            load = others(3, 0, load);
        }
        assert!((100..250).contains(&load), "after a minute: {load}");
        assert_eq!((others(0, 0, 1), others(0, 0, 0)), (0, 0));
    }

    #[test]
    fn the_load_of_a_local_task_is_known() {
        assert_eq!(others(3, 10, 99), 7);
        assert_eq!(others(11, 10, 99), 0);
    }
}
