//! The map `CALLERS` and its cache `CALLER_CACHE`.
use crate::{
    LbError,
    maps::{all, failed, put, take},
    table_memory::TableMemory,
};
use aya::{
    Ebpf,
    maps::{HashMap, Map, MapData, MapError},
};
use shoal_maps::{CachedCaller, Caller, CallerKey, MAX_CACHED_CALLERS, caller_cache_index};
use std::{
    collections::BTreeMap,
    os::fd::AsFd as _,
    sync::atomic::{Ordering, fence},
};

const ALL: &str = "CALLERS";
const CACHE: &str = "CALLER_CACHE";

pub(crate) struct Callers {
    all: HashMap<MapData, CallerKey, Caller>,
    cache: TableMemory<CachedCaller>,
}

impl Callers {
    /// Opens both maps in the loaded object. An earlier daemon may have died between the
    /// changes of the two, so the cache is emptied and filled again.
    pub(crate) fn take(ebpf: &Ebpf) -> Result<Callers, LbError> {
        let Some(Map::Array(map)) = ebpf.map(CACHE) else {
            return Err(LbError::Missing { kind: "map", name: CACHE });
        };
        let cache = TableMemory::new(map.fd().as_fd(), MAX_CACHED_CALLERS as usize);
        let cache = cache.map_err(MapError::IoError).map_err(failed("use", CACHE))?;
        let mut callers = Callers { all: take(ebpf, ALL)?, cache };
        (0..MAX_CACHED_CALLERS)
            .for_each(|index| callers.cache.replace(index, CachedCaller::default()));
        for (key, caller) in callers.read()? {
            callers.fill(key, caller);
        }
        Ok(callers)
    }

    pub(crate) fn read(&self) -> Result<BTreeMap<CallerKey, Caller>, LbError> {
        all(self.all.iter()).map_err(failed("read", ALL))
    }

    /// Changes an entry. The cached copy is removed first, so that no program finds an old value.
    pub(crate) fn put(&mut self, key: CallerKey, caller: Option<Caller>) -> Result<(), LbError> {
        let index = caller_cache_index(&key);
        if self.cache.copy(index).is_some_and(|cached| cached.key.sealed(&cached.caller) == key) {
            self.cache.replace(index, CachedCaller::default());
            fence(Ordering::Release);
        }
        put(&mut self.all, ALL, key, caller)?;
        if let Some(caller) = caller {
            self.fill(key, caller);
        }
        Ok(())
    }

    /// Caches an entry, unless its index is taken.
    fn fill(&mut self, key: CallerKey, caller: Caller) {
        let (index, no_caller) = (caller_cache_index(&key), CallerKey::default());
        if self.cache.copy(index).is_some_and(|cached| cached.key == no_caller) {
            self.cache.replace(index, CachedCaller { key: key.sealed(&caller), caller });
        }
    }
}
