//! Loads the programs with maps of other sizes. A map cannot be resized, and a program cannot be
//! given another map, so both are replaced:
//!
//! ```text
//! Lb::plan_resize ─▶ Resize::load (seconds, changes nothing) ─▶ Lb::finish_resize
//! ```
//!
//! A new map takes over the old one's pin only when it has all entries, so a daemon may end at any
//! point. The kernel frees the old map with the last program that uses it.
use crate::{
    LbError, bpffs,
    flows::Step,
    groups::{self, Groups},
    maps::{NO_EXIST, SHAPES},
    programs::private_maps,
    raw_map::{RawMap, next_pin},
    sizes::{Growth, Machine, SMALL_CLUSTER},
};
use aya::{Ebpf, maps::MapType};
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

/// New numbers of entries, by the names of the maps.
pub(crate) type Sizes = BTreeMap<&'static str, u32>;

/// A planned replacement of maps.
#[derive(Debug)]
pub struct Resize {
    pub(crate) dir: PathBuf,
    pub(crate) machine: Machine,
    pub(crate) sizes: Sizes,
    pub(crate) step: Step,
    /// Stamp of the programs that it replaces.
    pub(crate) replaces: u64,
    /// The programs to load.
    pub(crate) groups: Groups,
}

/// Verified programs with their new maps, not yet in use.
#[derive(Debug)]
pub struct LoadedResize {
    pub(crate) plan: Resize,
    pub(crate) ebpf: Ebpf,
}

/// How new programs relate to the pinned ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Replace,
    /// They run beside the pinned programs, and share all maps with them.
    Extend,
}

/// A replaced map and its replacement.
pub(crate) struct Replaced {
    old: RawMap,
    new: RawMap,
}

impl Resize {
    /// Creates the new maps and loads the programs. Takes seconds, and needs no [`crate::Lb`].
    ///
    /// # Errors
    /// When the kernel rejects a map or a program.
    pub fn load(self) -> Result<LoadedResize, LbError> {
        let mut ebpf = self.open_maps(Purpose::Replace)?;
        groups::load(&mut ebpf, &self.groups)?;
        Ok(LoadedResize { plan: self, ebpf })
    }

    /// Opens the object with the pinned maps. Missing maps are created and pinned.
    pub(crate) fn open_maps(&self, purpose: Purpose) -> Result<Ebpf, LbError> {
        let mut all = Sizes::new();
        for shape in SHAPES {
            let path = self.dir.join(shape.name);
            let entries = match self.sizes.get(shape.name) {
                Some(entries) => *entries,
                None if path.exists() => RawMap::open(&path, shape.name)?.definition().entries,
                None => self.machine.size(shape.name, shape.entries).first,
            };
            all.insert(shape.name, entries);
        }
        let last_attempt = all["ATTEMPTS"] - 1;
        let last_cached_socket = all["SOCKET_CACHE"] - 1;
        let has_mirror = u32::from(self.step != Step::Settled);
        let private = private_maps(&self.dir, self.replaces)?;
        let mut loader = aya::EbpfLoader::new();
        loader.override_global("HAS_MIRROR", &has_mirror, true);
        loader.override_global("LAST_ATTEMPT", &last_attempt, true);
        loader.override_global("LAST_CACHED_SOCKET", &last_cached_socket, true);
        for (name, entries) in all {
            loader.map_max_entries(name, entries);
            if !self.sizes.contains_key(name) {
                loader.map_pin_path(name, self.dir.join(name));
            }
        }
        match purpose {
            Purpose::Replace => self.step.configure(&mut loader, &self.dir),
            // Once a step has begun, its table is pinned as `FLOWS` and its mirror is private.
            Purpose::Extend => {
                for (name, path) in &private {
                    loader.map_pin_path(name, path.as_path());
                }
            }
        }
        crate::heap::load_and_trim(loader, shoal_objects::SHOAL)
    }

    /// Fills the new maps and pins them in place of the old ones.
    pub(crate) fn replace_pins(&self, ebpf: &Ebpf) -> Result<Vec<Replaced>, LbError> {
        self.step.begin(&self.dir)?;
        let mut replaced = Vec::new();
        for &name in self.sizes.keys() {
            let next = next_pin(&self.dir, name);
            bpffs::unpin(&next)?;
            let map = ebpf.map(name).ok_or(LbError::Missing { kind: "map", name })?;
            map.pin(&next)
                .map_err(io::Error::other)
                .map_err(bpffs::failed("pin a map at", &next))?;
            let old = RawMap::open(&self.dir.join(name), name)?;
            let new = RawMap::open(&next, name)?;
            old.copy_to(&new, 0)?;
            replaced.push(Replaced { old, new });
        }
        for name in self.sizes.keys() {
            bpffs::rename(&next_pin(&self.dir, name), &self.dir.join(name))?;
        }
        Ok(replaced)
    }
}

/// Copies what the old programs have added to the caches until they were replaced.
pub(crate) fn catch_up(replaced: &[Replaced]) -> Result<(), LbError> {
    let mut caches = replaced.iter().rev().filter(|map| map.old.is(MapType::LruHash));
    caches.try_for_each(|map| map.old.copy_to(&map.new, NO_EXIST))
}

/// Warns about each cache that filled up before it was replaced.
pub(crate) fn warn_of_evictions(replaced: &[Replaced]) {
    for Replaced { old, new } in replaced.iter().filter(|map| map.old.is(MapType::LruHash)) {
        let old_size = old.definition().entries;
        // The kernel counts no evictions, and starts them while other CPUs still hold free entries.
        let nearly_full = old_size - old_size / 4;
        if old.count().is_ok_and(|count| count >= nearly_full) {
            tracing::warn!(
                cache = old.name(),
                old_size,
                new_size = new.definition().entries,
                "a burst filled a cache before it grew, so older entries may have been evicted"
            );
        }
    }
}

/// The maps that need their full size.
pub(crate) fn outgrown(dir: &Path, machine: Machine, is_large: bool) -> Result<Sizes, LbError> {
    let mut sizes = Sizes::new();
    for shape in SHAPES {
        let size = machine.size(shape.name, shape.entries);
        let by_cluster = is_large && size.growth.follows_cluster();
        if by_cluster || size.growth.follows_use() {
            let map = RawMap::open(&dir.join(shape.name), shape.name)?;
            let entries = map.definition().entries;
            if entries < size.limit && (by_cluster || map.count()? >= entries / 2) {
                sizes.insert(shape.name, size.limit);
            }
        }
    }
    Ok(sizes)
}

/// The maps that can return to their first size. Arrays cannot, since their indexes are in use.
pub(crate) fn oversized(dir: &Path, machine: Machine) -> Result<Sizes, LbError> {
    let mut sizes = Sizes::new();
    let mut of_cluster = Sizes::new();
    let mut is_large = false;
    for shape in SHAPES {
        let size = machine.size(shape.name, shape.entries);
        let path = dir.join(shape.name);
        if size.growth == Growth::Never || !path.exists() {
            continue;
        }
        let map = RawMap::open(&path, shape.name)?;
        if map.definition().entries <= size.first || map.is(MapType::Array) {
            continue;
        }
        if size.growth.follows_cluster() {
            is_large = is_large || map.count()? > SMALL_CLUSTER / 2;
            of_cluster.insert(shape.name, size.first);
        } else if map.count()? < size.first / 4 {
            sizes.insert(shape.name, size.first);
        }
    }
    if !is_large {
        sizes.append(&mut of_cluster);
    }
    Ok(sizes)
}
