//! The map `ATTEMPTS`, mapped into memory.
use crate::{LbError, maps::failed, table_memory::TableMemory};
use aya::{
    Ebpf,
    maps::{Map, MapError},
};
use shoal_maps::{Attempt, AttemptEntry, FlowKey, attempt_index};
use std::{collections::BTreeMap, os::fd::AsFd as _};

const NAME: &str = "ATTEMPTS";

/// The recorded SYNs of connections through VIPs and published ports.
pub struct Attempts(TableMemory<AttemptEntry>);

impl Attempts {
    pub(crate) fn take(ebpf: &Ebpf) -> Result<Attempts, LbError> {
        let Some(Map::Array(map)) = ebpf.map(NAME) else {
            return Err(LbError::Missing { kind: "map", name: NAME });
        };
        let entries = map.info().map_err(failed("look at", NAME))?.max_entries();
        let memory = TableMemory::new(map.fd().as_fd(), entries as usize);
        memory.map(Attempts).map_err(MapError::IoError).map_err(failed("use", NAME))
    }

    /// Returns all recorded SYNs.
    pub fn read(&self) -> BTreeMap<FlowKey, Attempt> {
        let unused = FlowKey::default();
        let taken = self.0.copies().filter(|one| one.key != unused);
        taken.map(|one| (one.key, one.attempt)).collect()
    }

    /// Returns the recorded SYN of a flow.
    pub(crate) fn get(&self, key: &FlowKey) -> Option<Attempt> {
        let entry = self.0.copy(attempt_index(key) % self.0.entries())?;
        (entry.key == *key).then_some(entry.attempt)
    }

    /// Records a SYN at the same index as the programs.
    pub fn insert(&mut self, key: FlowKey, attempt: Attempt) {
        self.0.replace(attempt_index(&key) % self.0.entries(), AttemptEntry { key, attempt });
    }

    /// Removes all recorded SYNs.
    pub fn clear(&mut self) {
        let unused = AttemptEntry::default();
        (0..self.0.entries()).for_each(|index| self.0.replace(index, unused));
    }
}
