//! Counts the TCP connections of some containers by destination (`ebpf/programs/src/calls`).
//!
//! The programs are not pinned, and run only while a [`CallCounter`] exists.
mod progress;

use crate::{
    LbError, bpffs,
    heap::load_and_trim,
    maps::{failed, take},
};
use aya::{
    Ebpf,
    maps::{HashMap, MapData},
    programs::{CgroupAttachMode, Program, ProgramError},
};
pub use progress::ConnectionCounts;
use progress::Progress;
use shoal_maps::{CallKey, CallStats, MAX_CALL_DESTINATIONS, MAX_CALL_WATCHES};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    net::{IpAddr, SocketAddr},
    path::Path,
};

const BUDGETS: &str = "CALL_BUDGETS";
const CALLS: &str = "CALLS";

/// One container's connections to one destination since the last reading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CountedConnections {
    /// Cookie of the container's network namespace.
    pub netns_cookie: u64,
    /// The destination after load balancing.
    pub destination: SocketAddr,
    /// Their results.
    pub counts: ConnectionCounts,
}

/// The attached programs and their maps.
#[derive(Debug)]
pub struct CallCounter {
    _programs: Ebpf,
    budgets: HashMap<MapData, u64, u32>,
    calls: HashMap<MapData, CallKey, CallStats>,
    progress: BTreeMap<CallKey, Progress>,
}

impl CallCounter {
    /// Attaches the programs to the cgroup of an open [`crate::Lb`], so that they see its decisions.
    /// It must have loaded [`crate::ProgramGroup::Containers`].
    ///
    /// # Errors
    /// When the kernel rejects a program.
    pub fn attach(cgroup: &Path) -> Result<CallCounter, LbError> {
        let cgroup = bpffs::open_cgroup(cgroup)?;
        let mut ebpf = load_and_trim(aya::EbpfLoader::new(), shoal_objects::CALLS)?;
        for name in ["call_handshakes", "call_rejected4", "call_rejected6"] {
            let program =
                ebpf.program_mut(name).ok_or(LbError::Missing { kind: "program", name })?;
            load_and_attach(program, &cgroup)
                .map_err(|error| LbError::Program { program: name, source: Box::new(error) })?;
        }
        Ok(CallCounter {
            budgets: take(&ebpf, BUDGETS)?,
            calls: take(&ebpf, CALLS)?,
            _programs: ebpf,
            progress: BTreeMap::new(),
        })
    }

    /// Returns what has happened since the last reading, and watches the network namespaces with
    /// these cookies from now on. Call it once a second.
    ///
    /// # Errors
    /// When a map cannot be read or written.
    pub fn read(&mut self, watched: &BTreeSet<u64>) -> Result<Vec<CountedConnections>, LbError> {
        let watched = watched.iter().take(MAX_CALL_WATCHES as usize);
        let mut budgets =
            BTreeMap::from_iter(watched.map(|cookie| (*cookie, MAX_CALL_DESTINATIONS)));
        let entries: Result<Vec<_>, _> = self.calls.iter().collect();
        let mut counted = Vec::new();
        for (key, stats) in entries.map_err(failed("read", CALLS))? {
            let progress = self.progress.entry(key).or_default();
            let counts = progress.advance(stats);
            match budgets.get_mut(&key.netns_cookie) {
                Some(budget) if !progress.is_idle() => *budget = budget.saturating_sub(1),
                _ => {
                    self.calls.remove(&key).map_err(failed("write", CALLS))?;
                    self.progress.remove(&key);
                }
            }
            if counts != ConnectionCounts::default() {
                let address = IpAddr::from(key.address);
                counted.push(CountedConnections {
                    netns_cookie: key.netns_cookie,
                    destination: SocketAddr::new(address, u16::from_be_bytes(key.port)),
                    counts,
                });
            }
        }
        self.set_budgets(&budgets)?;
        Ok(counted)
    }

    fn set_budgets(&mut self, budgets: &BTreeMap<u64, u32>) -> Result<(), LbError> {
        let present: Result<Vec<u64>, _> = self.budgets.keys().collect();
        for cookie in present.map_err(failed("read", BUDGETS))? {
            if !budgets.contains_key(&cookie) {
                self.budgets.remove(&cookie).map_err(failed("write", BUDGETS))?;
            }
        }
        for (cookie, budget) in budgets {
            self.budgets.insert(cookie, budget, 0).map_err(failed("write", BUDGETS))?;
        }
        Ok(())
    }
}

fn load_and_attach(program: &mut Program, cgroup: &File) -> Result<(), ProgramError> {
    // A link always allows other programs, and the kernel accepts no flag for that.
    let mode = CgroupAttachMode::Single;
    match program {
        Program::SockOps(program) => {
            shoal_common::without_signals(|| program.load())?;
            program.attach(cgroup, mode).map(drop)
        }
        Program::CgroupSockAddr(program) => {
            shoal_common::without_signals(|| program.load())?;
            program.attach(cgroup, mode).map(drop)
        }
        _ => Err(ProgramError::UnexpectedProgramType),
    }
}
