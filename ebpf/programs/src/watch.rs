//! Records the connections of watched services. Events would not do: they are sampled, and lost while
//! no daemon runs.
use aya_ebpf::{bindings::BPF_NOEXIST, macros::map, maps::HashMap};
use shoal_maps::{MAX_CALLERS, MAX_SEEN, MAX_SEEN_OF_SERVICE, SeenKey, Watch};

use crate::{counters, flows, maps::SPARSE};

#[map]
static WATCHES: HashMap<u64, Watch> = HashMap::with_max_entries(MAX_CALLERS, SPARSE);
#[map]
static SEEN: HashMap<SeenKey, u64> = HashMap::with_max_entries(MAX_SEEN, SPARSE);

/// Records a connection, if this node watches the service.
#[inline(always)]
pub(crate) fn record(key: &SeenKey) {
    let now = flows::now();
    if let Some(last) = SEEN.get_ptr_mut(key) {
        // SAFETY: a plain integer. Writing to an entry that is removed meanwhile is harmless.
        unsafe { *last = now };
        return;
    }
    let Some(watch) = WATCHES.get_ptr_mut(&key.service) else { return };
    // SAFETY: fields of a live entry.
    unsafe {
        if (*watch).entries < MAX_SEEN_OF_SERVICE
            && SEEN.insert(key, &now, BPF_NOEXIST.into()).is_ok()
        {
            counters::add(&raw mut (*watch).entries, 1);
        } else if SEEN.get_ptr(key).is_none() {
            // Otherwise another CPU has just recorded the same.
            counters::add(&raw mut (*watch).missed, 1);
        }
    }
}
