//! The maps that send a task's outbound packets through an exit, and those of the exit itself.
//!
//! They change together with the [other maps for outbound traffic](crate::DestinationMaps). So a task's exit
//! is written before its endpoint, and removed after it.
use crate::{
    LbError, Subnet,
    maps::{all, entries, failed, missing_is_fine, put, take},
};
use aya::{
    Ebpf,
    maps::{HashMap, LpmTrie, MapData},
};
use shoal_maps::{
    ALL_DESTINATIONS, Address, ClientBits, ClientKey, Exit, ExitCaller, Flow, FlowKey,
    MAX_EXIT_CALLERS, THROUGH_EXIT, exit_way, id,
};
use std::collections::{BTreeMap, BTreeSet};

const EXITS: &str = "EXITS";
const CALLERS: &str = "EXIT_CALLERS";
const PREFIXES: &str = "EXIT_PREFIXES";

/// The exits that a node wants. Tasks are named by their [`crate::id`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExitTable {
    /// The local tasks whose labels are known, each with its exit if it has one.
    pub tasks: BTreeMap<u64, Option<Exit>>,
    /// The other local containers. They keep what the maps have.
    pub unknown: BTreeSet<u64>,
    /// Other nodes' tasks that leave through this node, by their ingress keys.
    pub callers: BTreeMap<u32, ExitCaller>,
    /// Set while a restarted daemon has no table from the leader. It then changes no entry, and only adds
    /// the missing ones of `tasks`.
    pub is_provisional: bool,
    prefixes: BTreeSet<ClientKey>,
}

impl ExitTable {
    /// Adds a list of prefixes, and returns its id for [`Exit::prefixes`]. An empty list stands for all
    /// destinations. The id follows from the content, so an entry switches to a changed list at once.
    pub fn add_prefixes(&mut self, prefixes: &[Subnet]) -> u64 {
        if prefixes.is_empty() {
            return ALL_DESTINATIONS;
        }
        let list = id(&format!("{prefixes:?}"));
        self.prefixes.extend(prefixes.iter().map(|prefix| ClientKey::of_prefix(list, *prefix)));
        list
    }

    /// Whether packets pass between this node and another one, which needs further programs.
    pub(crate) fn crosses_nodes(&self) -> bool {
        let is_remote = |exit: &Exit| matches!(exit.way, exit_way::REMOTE | exit_way::SILENT);
        !self.callers.is_empty() || self.tasks.values().flatten().any(is_remote)
    }
}

/// What the maps contain.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExitLists {
    /// `EXITS`.
    pub tasks: BTreeMap<u64, Exit>,
    /// `EXIT_CALLERS`.
    pub callers: BTreeMap<u32, ExitCaller>,
    /// `EXIT_PREFIXES`.
    pub prefixes: BTreeSet<ClientKey>,
}

impl ExitLists {
    /// Whether a list of prefixes has an address.
    pub fn lists(&self, list: u64, address: Address) -> bool {
        let key = ClientKey::of_client(list, address);
        list == ALL_DESTINATIONS || self.prefixes.iter().any(|prefix| prefix.contains(&key))
    }

    /// Whether a local task's flow to another host leaves where the task's exit says.
    pub(crate) fn allow(&self, key: &FlowKey, flow: &Flow) -> bool {
        let exit = self.tasks.get(&flow.task);
        match exit.filter(|exit| self.lists(exit.prefixes, key.destination)) {
            Some(exit) => exit.carries(flow),
            None => flow.ingress_task != THROUGH_EXIT,
        }
    }
}

/// Reads and writes these maps.
pub(crate) struct ExitMaps {
    tasks: HashMap<MapData, u64, Exit>,
    callers: HashMap<MapData, u32, ExitCaller>,
    prefixes: LpmTrie<MapData, ClientBits, u32>,
}

impl ExitMaps {
    pub(crate) fn take(ebpf: &Ebpf) -> Result<ExitMaps, LbError> {
        Ok(ExitMaps {
            tasks: take(ebpf, EXITS)?,
            callers: take(ebpf, CALLERS)?,
            prefixes: take(ebpf, PREFIXES)?,
        })
    }

    pub(crate) fn read(&self) -> Result<ExitLists, LbError> {
        let prefixes = self.prefixes.keys().map(|key| Ok(ClientKey::from_trie(&key?)));
        Ok(ExitLists {
            tasks: entries(&self.tasks, EXITS)?,
            callers: entries(&self.callers, CALLERS)?,
            prefixes: all(prefixes).map_err(failed("read", PREFIXES))?,
        })
    }

    /// Writes the table, but keeps the entries of containers that it lacks. `written` is what the maps
    /// contain. Returns the tasks whose exit has changed.
    pub(crate) fn write(
        &mut self,
        written: &mut ExitLists,
        table: &ExitTable,
    ) -> Result<BTreeSet<u64>, LbError> {
        for key in table.prefixes.iter().filter(|key| written.prefixes.insert(**key)) {
            self.prefixes.insert(&key.to_trie(), &1, 0).map_err(failed("write", PREFIXES))?;
        }
        let mut changed = BTreeSet::new();
        for (task, exit) in &table.tasks {
            let before = written.tasks.get(task).copied();
            if before == *exit || table.is_provisional && before.is_some() {
                continue;
            }
            tracing::debug!(task, ?before, ?exit, "a task's exit changes");
            put(&mut self.tasks, EXITS, *task, *exit)?;
            match exit {
                Some(exit) => written.tasks.insert(*task, *exit),
                None => written.tasks.remove(task),
            };
            changed.insert(*task);
        }
        if !table.is_provisional {
            self.write_callers(&mut written.callers, &table.callers)?;
        }
        Ok(changed)
    }

    fn write_callers(
        &mut self,
        written: &mut BTreeMap<u32, ExitCaller>,
        wanted: &BTreeMap<u32, ExitCaller>,
    ) -> Result<(), LbError> {
        for (key, _) in written.extract_if(.., |key, _| !wanted.contains_key(key)) {
            put(&mut self.callers, CALLERS, key, None)?;
        }
        if wanted.len() > MAX_EXIT_CALLERS as usize {
            tracing::warn!(
                "an exit serves at most {MAX_EXIT_CALLERS} tasks, and rejects the others"
            );
        }
        for (key, caller) in wanted {
            if written.len() >= MAX_EXIT_CALLERS as usize && !written.contains_key(key) {
                continue;
            }
            if written.insert(*key, *caller) != Some(*caller) {
                put(&mut self.callers, CALLERS, *key, Some(*caller))?;
            }
        }
        Ok(())
    }

    /// Removes the entries of containers that are gone, and the lists that no entry uses.
    pub(crate) fn retain(
        &mut self,
        written: &mut ExitLists,
        table: &ExitTable,
    ) -> Result<(), LbError> {
        let is_local = |task: &u64| table.tasks.contains_key(task) || table.unknown.contains(task);
        for (task, _) in written.tasks.extract_if(.., |task, _| !is_local(task)) {
            put(&mut self.tasks, EXITS, task, None)?;
        }
        let of_tasks = written.tasks.values().map(|exit| exit.prefixes);
        let of_callers = written.callers.values().map(|caller| caller.prefixes);
        let used: BTreeSet<u64> = of_tasks.chain(of_callers).collect();
        for key in written.prefixes.extract_if(.., |key| !used.contains(&key.list)) {
            let removed = missing_is_fine(self.prefixes.remove(&key.to_trie()));
            removed.map_err(failed("write", PREFIXES))?;
        }
        Ok(())
    }
}
