//! The index of each task in `BACKEND_STATS`. Pure.
use crate::sizes::SMALL_CLUSTER;
use shoal_maps::MAX_BACKENDS;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Tasks and their indexes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TaskIndexes {
    indexes: HashMap<u64, u32>,
    tasks: BTreeMap<u32, u64>,
}

impl TaskIndexes {
    /// Assigns an index to each task. A task that has one in `previous` keeps it. A new task gets
    /// an index that neither `previous` nor another task uses, if there is one. The search begins
    /// at a number derived from the task's id. So a freed index is rarely reused soon, and a change
    /// of few tasks concerns few indexes.
    ///
    /// At most [`MAX_BACKENDS`] tasks get an index. In a small cluster new indexes fit the small map.
    pub(crate) fn new(tasks: &BTreeSet<u64>, previous: &TaskIndexes) -> TaskIndexes {
        // Both maps are collected from lists, because a hundred thousand insertions take long.
        let mut counted = Vec::with_capacity(tasks.len());
        let mut taken = vec![false; MAX_BACKENDS as usize];
        let (known, new): (Vec<u64>, Vec<u64>) =
            tasks.iter().partition(|task| previous.index(**task).is_some());
        for task in &known {
            if let Some(index) = previous.index(*task)
                && let Some(taken) = taken.get_mut(index as usize)
            {
                *taken = true;
                counted.push((*task, index));
            }
        }
        let is_small = tasks.len().max(previous.len()) <= SMALL_CLUSTER as usize;
        let range = if is_small { 2 * SMALL_CLUSTER } else { MAX_BACKENDS };
        let room = previous.len() + new.len() <= taken.len();
        for task in new.into_iter().take(taken.len() - counted.len()) {
            let mut index = task as u32 % range;
            while taken[index as usize] || room && previous.tasks.contains_key(&index) {
                index = (index + 1) % range;
            }
            taken[index as usize] = true;
            counted.push((task, index));
        }
        let tasks = counted.iter().map(|(task, index)| (*index, *task)).collect();
        TaskIndexes { indexes: counted.into_iter().collect(), tasks }
    }

    /// The index of a task.
    pub fn index(&self, task: u64) -> Option<u32> {
        self.indexes.get(&task).copied()
    }

    /// All tasks by index.
    pub fn tasks(&self) -> &BTreeMap<u32, u64> {
        &self.tasks
    }

    /// Number of counted tasks.
    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Whether no task is counted.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Assigns an index to a task, unless it has another one.
    pub fn insert(&mut self, index: u32, task: u64) {
        if !self.indexes.contains_key(&task) {
            self.remove(index);
            self.indexes.insert(task, index);
            self.tasks.insert(index, task);
        }
    }

    /// Frees an index.
    pub fn remove(&mut self, index: u32) {
        if let Some(task) = self.tasks.remove(&index) {
            self.indexes.remove(&task);
        }
    }
}

impl FromIterator<(u32, u64)> for TaskIndexes {
    fn from_iter<T: IntoIterator<Item = (u32, u64)>>(tasks: T) -> TaskIndexes {
        let mut counted = TaskIndexes::default();
        tasks.into_iter().for_each(|(index, task)| counted.insert(index, task));
        counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_keeps_its_index_and_a_new_one_gets_none_that_is_being_freed() {
        let first = TaskIndexes::new(&BTreeSet::from([7, 8]), &TaskIndexes::default());
        assert_eq!((first.index(7), first.index(8)), (Some(7), Some(8)));
        let same = 7 + u64::from(MAX_BACKENDS);
        let second = TaskIndexes::new(&BTreeSet::from([8, same]), &first);
        assert_eq!((second.index(8), second.index(same)), (Some(8), Some(9)));
        assert_eq!(second.index(7), None);
    }

    #[test]
    fn all_indexes_can_be_used_and_further_tasks_get_none() {
        let all: BTreeSet<u64> = (0..u64::from(MAX_BACKENDS)).collect();
        let full = TaskIndexes::new(&all, &TaskIndexes::default());
        assert_eq!(full.len(), all.len());
        // One task is removed and one is added: only the freed index is left.
        let others = all.range(1..).copied().chain([1 << 40]).collect();
        assert_eq!(TaskIndexes::new(&others, &full).index(1 << 40), Some(0));
        let more = all.iter().copied().chain([1 << 40]).collect();
        assert_eq!(TaskIndexes::new(&more, &full).index(1 << 40), None);
    }
}
