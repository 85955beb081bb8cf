//! Replaces `FLOWS` by a map of another size or type, without losing a connection.
//!
//! Each [`Step`] loads the programs again. They read one map and repeat each write in a mirror, so
//! the programs of two successive steps can run side by side.
//!
//! ```text
//! step      programs read   mirror        before they are attached
//! Fill      the old map     the new map
//! Switch    the new map     the old map   the daemon copies what is missing, and renames the pins
//! Settled   the new map     none
//! ```
//!
//! The map that is pinned as `FLOWS` is always complete. So after a crash the next daemon removes
//! `FLOWS-next` and starts again.
use super::{FLOWS, open, visit};
use crate::{
    LbError, bpffs,
    maps::{NO_EXIST, existing_is_fine, failed, put},
    raw_map::{Definition, RawMap, next_pin},
};
use aya::{
    EbpfLoader,
    maps::{MapError, MapType},
};
use shoal_maps::{Flow, FlowKey};
use std::{cmp::Reverse, path::Path};

/// Largest table that allocates entries on demand. A program that finds such a table full scans all
/// of it, which would block a CPU for too long in a larger one. That is an LRU map instead.
const MAX_SPARSE: u32 = 1 << 20;
/// `BPF_F_NO_PREALLOC`.
const SPARSE: u32 = 1;
/// The programs' name for the mirror.
const MIRROR: &str = "FLOWS_MIRROR";

/// How the programs use the connection table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Settled,
    Fill,
    Switch,
}

impl Step {
    /// Returns the next step towards a table of this size, and creates the map that it needs.
    pub(crate) fn prepare_next(self, dir: &Path, size: u32) -> Result<Step, LbError> {
        match self {
            Step::Settled if must_move(dir, size)? => {
                // An earlier plan may be loading its programs with this map.
                if !next_pin(dir, FLOWS).exists() {
                    RawMap::create(FLOWS, definition(size))?.pin(&next_pin(dir, FLOWS))?;
                }
                Ok(Step::Fill)
            }
            Step::Fill => Ok(Step::Switch),
            Step::Settled | Step::Switch => Ok(Step::Settled),
        }
    }

    /// Tells the loader which maps the programs of this step use.
    pub(crate) fn configure(self, loader: &mut EbpfLoader<'_>, dir: &Path) {
        let (for_old, for_new) = match self {
            Step::Settled => return,
            Step::Fill => (FLOWS, MIRROR),
            Step::Switch => (MIRROR, FLOWS),
        };
        loader.map_pin_path(for_old, dir.join(FLOWS));
        loader.map_pin_path(for_new, next_pin(dir, FLOWS));
    }

    /// Call this before the programs of this step are attached.
    pub(crate) fn begin(self, dir: &Path) -> Result<(), LbError> {
        if self == Step::Switch {
            let table = dir.join(FLOWS);
            let next = next_pin(dir, FLOWS);
            copy(&table, &next)?;
            remove_surplus(&table, &next)?;
            bpffs::rename(&next, &table)?;
        }
        Ok(())
    }
}

/// Creates the table if it is missing, and cleans up after an interrupted move. A table that is not
/// `in_use` by any attached program gets its size immediately.
pub(crate) fn provide(dir: &Path, size: u32, in_use: bool) -> Result<(), LbError> {
    bpffs::unpin(&next_pin(dir, FLOWS))?;
    if !dir.join(FLOWS).exists() {
        RawMap::create(FLOWS, definition(size))?.pin(&dir.join(FLOWS))?;
    }
    if !in_use && Step::Settled.prepare_next(dir, size)? == Step::Fill {
        Step::Switch.begin(dir)?;
    }
    Ok(())
}

fn definition(size: u32) -> Definition {
    let sparse = Definition {
        kind: MapType::Hash as u32,
        key_bytes: size_of::<FlowKey>() as u32,
        value_bytes: size_of::<Flow>() as u32,
        entries: size,
        flags: SPARSE,
    };
    if sparse.entries > MAX_SPARSE {
        return Definition { kind: MapType::LruHash as u32, flags: 0, ..sparse };
    }
    sparse
}

fn must_move(dir: &Path, size: u32) -> Result<bool, LbError> {
    Ok(RawMap::open(&dir.join(FLOWS), FLOWS)?.definition() != definition(size))
}

/// Copies the entries that the target lacks. A smaller one gets the most recently used.
fn copy(from: &Path, to: &Path) -> Result<(), LbError> {
    let mut all: Vec<(FlowKey, Flow)> = Vec::new();
    visit(from, FLOWS, |key, flow| all.push((*key, *flow)))?;
    all.sort_unstable_by_key(|(_, flow)| Reverse(flow.seen));
    all.truncate(RawMap::open(to, FLOWS)?.definition().entries as usize);
    let mut target = open(to, FLOWS)?;
    for (key, flow) in all {
        match existing_is_fine(target.insert(&key, &flow, NO_EXIST)) {
            Err(MapError::SyscallError(e)) if e.io_error.raw_os_error() == Some(libc::E2BIG) => {
                break;
            }
            other => other.map_err(failed("write", FLOWS))?,
        }
    }
    Ok(())
}

/// Removes what only the mirror has: evictions and the daemon's removals are not mirrored.
fn remove_surplus(table: &Path, mirror: &Path) -> Result<(), LbError> {
    let table = open(table, FLOWS)?;
    let mut keys = Vec::new();
    visit(mirror, FLOWS, |key, _| keys.push(*key))?;
    let mut mirror = open(mirror, FLOWS)?;
    for key in keys.into_iter().filter(|key| table.get(key, 0).is_err()) {
        put(&mut mirror, FLOWS, key, None)?;
        // A connection may have begun meanwhile. This fails if a program has written it again.
        if let Ok(flow) = table.get(&key, 0) {
            let _ = mirror.insert(&key, &flow, NO_EXIST);
        }
    }
    Ok(())
}
