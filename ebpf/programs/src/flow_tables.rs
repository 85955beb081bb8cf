//! Writes to `FLOWS` and `HALF_OPEN`.
//!
//! The kernel allocates each entry of `FLOWS` when it is inserted, so the table grows without the
//! daemon. The kernel does not evict from such a map, so the program that finds it full makes room.
//! Anyone can fill `HALF_OPEN`, so it is preallocated: a SYN flood causes no allocation and no scan.
//!
//! While the daemon replaces `FLOWS`, each write is repeated in a second map, the mirror. Programs
//! that read either map then see the same connections.
use core::{ffi::c_void, ptr};

use aya_ebpf::{
    helpers::generated::{bpf_for_each_map_elem, bpf_map_delete_elem, bpf_map_update_elem},
    macros::map,
    maps::{Array, HashMap, PerCpuArray},
};
use shoal_maps::{Flow, FlowKey, state_flags};

use crate::{
    flows::has_expired,
    maps::{FLOWS, HALF_OPEN, SPARSE},
};

/// `-E2BIG`: the map is full.
const FULL: i64 = -7;
/// Groups in the sample of an [`Eviction`].
const GROUPS: u32 = 4;
/// Entries of each group.
const GROUP_SIZE: u32 = 64;

/// Whether the mirror is in use. The loader sets this, and the verifier removes the code that it
/// rules out.
#[unsafe(no_mangle)]
static HAS_MIRROR: u32 = 0;
#[map]
static FLOWS_MIRROR: HashMap<FlowKey, Flow> = HashMap::with_max_entries(1, SPARSE);
#[map]
static EVICTION: PerCpuArray<Eviction> = PerCpuArray::with_max_entries(1, 0);
/// Whether a CPU is evicting from `FLOWS`. A second one would find no closed connections behind the
/// first, and evict open ones.
#[map]
static IS_EVICTING: Array<u32> = Array::with_max_entries(1, 0);

/// Eviction from a full table. Entries come in the order of their hash, so the first ones are a
/// random sample. It sets the rank up to which entries are evicted: on average two for each
/// [`GROUP_SIZE`] entries, and only closed connections if each group has one.
#[repr(C)]
struct Eviction {
    /// The highest among the lowest ranks of the groups.
    threshold: u64,
    /// Lowest rank in this group so far.
    lowest: u64,
    /// Entries of the sample so far.
    visited: u32,
}

/// The table of a flow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Table {
    Flows = 0,
    HalfOpen = 1,
}

impl Table {
    /// Inserts a flow, with the flags of `bpf_map_update_elem`. Returns whether it did.
    #[inline(always)]
    pub(crate) fn insert(self, key: &FlowKey, flow: &Flow, flags: u32) -> bool {
        if self == Table::HalfOpen {
            return HALF_OPEN.insert(key, flow, flags.into()).is_ok();
        }
        let mut result = update(&FLOWS, key, flow, flags);
        if result == FULL {
            make_room();
            result = update(&FLOWS, key, flow, flags);
        }
        if result == 0 {
            mirror(key, flow);
        }
        result == 0
    }

    /// Removes a flow, if it exists.
    #[inline(always)]
    pub(crate) fn remove(self, key: &FlowKey) {
        if self == Table::HalfOpen {
            let _ = HALF_OPEN.remove(key);
            return;
        }
        let _ = FLOWS.remove(key);
        if has_mirror() {
            let _ = FLOWS_MIRROR.remove(key);
        }
    }
}

/// Call this after changing an entry of `FLOWS` in place.
#[inline(always)]
pub(crate) fn mirror(key: &FlowKey, flow: &Flow) {
    if has_mirror() {
        update(&FLOWS_MIRROR, key, flow, 0);
    }
}

#[inline(always)]
fn make_room() {
    let Some(is_evicting) = IS_EVICTING.get_ptr_mut(0) else { return };
    let Some(pass) = EVICTION.get_ptr_mut(0) else { return };
    // SAFETY: the flag is a plain integer; if two CPUs pass the check together, both evict. `pass`
    // is this CPU's own entry. The callbacks have the signature that the helper requires.
    unsafe {
        if is_evicting.read_volatile() == 0 {
            is_evicting.write_volatile(1);
            *pass = Eviction { threshold: 0, lowest: u64::MAX, visited: 0 };
            bpf_for_each_map_elem(raw(&FLOWS), sample as *mut c_void, ptr::null_mut(), 0);
            bpf_for_each_map_elem(raw(&FLOWS), evict as *mut c_void, ptr::null_mut(), 0);
            is_evicting.write_volatile(0);
        }
    }
}

/// Adds an entry to the sample. Returns 0 to continue.
extern "C" fn sample(_: *mut c_void, key: &FlowKey, flow: &Flow, _: *mut c_void) -> i64 {
    let rank = rank(key, flow);
    let Some(pass) = EVICTION.get_ptr_mut(0) else { return 1 };
    // SAFETY: this CPU's own entry.
    let pass = unsafe { &mut *pass };
    pass.lowest = pass.lowest.min(rank);
    pass.visited += 1;
    if pass.visited.is_multiple_of(GROUP_SIZE) {
        pass.threshold = pass.threshold.max(pass.lowest);
        pass.lowest = u64::MAX;
    }
    (pass.visited >= GROUPS * GROUP_SIZE).into()
}

/// Removes an entry unless it ranks above the threshold. Returns 0 to continue.
extern "C" fn evict(map: *mut c_void, key: &FlowKey, flow: &Flow, _: *mut c_void) -> i64 {
    let Some(pass) = EVICTION.get(0) else { return 1 };
    if rank(key, flow) <= pass.threshold {
        // SAFETY: the kernel has passed this map and one of its keys.
        unsafe { bpf_map_delete_elem(map, ptr::from_ref(key).cast()) };
    }
    0
}

/// Closed and expired connections rank lowest, then the least recently used.
#[inline(always)]
fn rank(key: &FlowKey, flow: &Flow) -> u64 {
    let is_closed = flow.state_flags & state_flags::RESET != 0
        || flow.state_flags & state_flags::BOTH_FIN == state_flags::BOTH_FIN;
    if is_closed || has_expired(flow, key.protocol) {
        return 0;
    }
    // The ports order the flows of one timer tick, which would otherwise all be evicted together.
    flow.seen + u64::from(key.source_port[1] ^ key.destination_port[1])
}

#[inline(always)]
fn update(map: &HashMap<FlowKey, Flow>, key: &FlowKey, flow: &Flow, flags: u32) -> i64 {
    let key = ptr::from_ref(key).cast();
    // SAFETY: key and value have the map's types.
    let result =
        unsafe { bpf_map_update_elem(raw(map), key, ptr::from_ref(flow).cast(), flags.into()) };
    // Before Linux 6.4 only the lower half of the result is defined.
    i64::from(result as i32)
}

#[inline(always)]
fn raw(map: &HashMap<FlowKey, Flow>) -> *mut c_void {
    ptr::from_ref(map).cast_mut().cast()
}

#[inline(always)]
pub(crate) fn has_mirror() -> bool {
    // SAFETY: a constant. The read is volatile, so that the compiler does not assume its value.
    unsafe { (&raw const HAS_MIRROR).read_volatile() != 0 }
}
