//! The maps. Maps that the other programs use as well have the same names there.
use core::arch::asm;

use aya_ebpf::{
    bindings::{BPF_F_MMAPABLE, BPF_F_NO_PREALLOC},
    macros::map,
    maps::{Array, HashMap, PerCpuArray},
};
use shoal_maps::{
    Address, CountedTask, DropReason, Endpoint, Flow, FlowKey, MAX_BACKENDS, MAX_DROP_REASONS,
    MAX_ENDPOINTS, MAX_FLOWS, MAX_NODE_ADDRESSES, MAX_PORT_ENTRIES, MAX_PORT_TASKS, MAX_XDP_TASKS,
    PortKey, PortTasks, PortTasksKey, PublishedPort, XDP_FLOW_SETS, XDP_PORT_WORDS,
    XDP_SOURCE_WORDS, XdpConfig, XdpFlowSet, XdpTask,
};

const SPARSE: u32 = BPF_F_NO_PREALLOC;

#[map]
pub(crate) static XDP_CONFIG: Array<XdpConfig> = Array::with_max_entries(1, 0);
#[map]
pub(crate) static XDP_PORTS: Array<u64> = Array::with_max_entries(XDP_PORT_WORDS, 0);
#[map]
pub(crate) static XDP_SOURCES: Array<u64> = Array::with_max_entries(XDP_SOURCE_WORDS, 0);
#[map]
pub(crate) static XDP_TASKS: Array<XdpTask> = Array::with_max_entries(MAX_XDP_TASKS, 0);
/// Memory that can be mapped starts at a page, so that each set is one cache line.
#[map]
pub(crate) static XDP_FLOWS: Array<XdpFlowSet> =
    Array::with_max_entries(XDP_FLOW_SETS, BPF_F_MMAPABLE);

#[map]
static ENDPOINTS: HashMap<Address, Endpoint> = HashMap::with_max_entries(MAX_ENDPOINTS, SPARSE);
#[map]
static NODE_ADDRESSES: HashMap<Address, u8> = HashMap::with_max_entries(MAX_NODE_ADDRESSES, SPARSE);
#[map]
pub(crate) static PORTS: HashMap<PortKey, PublishedPort> =
    HashMap::with_max_entries(MAX_PORT_ENTRIES, SPARSE);
#[map]
pub(crate) static PORT_TASKS: HashMap<PortTasksKey, PortTasks> =
    HashMap::with_max_entries(MAX_PORT_TASKS, SPARSE);
#[map]
pub(crate) static FLOWS: HashMap<FlowKey, Flow> = HashMap::with_max_entries(MAX_FLOWS, SPARSE);
#[map]
static BACKEND_STATS: Array<CountedTask> = Array::with_max_entries(MAX_BACKENDS, BPF_F_MMAPABLE);
#[map]
static DROP_COUNTS: PerCpuArray<u64> = PerCpuArray::with_max_entries(MAX_DROP_REASONS, 0);

/// Whether this is one of the node's own addresses.
#[inline(always)]
pub(crate) fn is_own(address: &Address) -> bool {
    // SAFETY: only the existence of the entry is read.
    unsafe { NODE_ADDRESSES.get(address) }.is_some()
}

/// Whether this is an address of the overlay.
#[inline(always)]
pub(crate) fn is_endpoint(address: &Address) -> bool {
    // SAFETY: only the existence of the entry is read.
    unsafe { ENDPOINTS.get(address) }.is_some()
}

/// Counts a dropped packet.
#[inline(always)]
pub(crate) fn dropped(reason: DropReason) {
    if let Some(count) = DROP_COUNTS.get_ptr_mut(reason as u32) {
        // SAFETY: this CPU's own entry, and programs of one CPU do not interrupt each other.
        unsafe { *count += 1 }
    }
}

/// Counts a connection sent to a backend, by its index in `BACKEND_STATS`.
#[inline(always)]
pub(crate) fn connection(index: u32) {
    if let Some(counted) = BACKEND_STATS.get_ptr_mut(index) {
        // SAFETY: a field of a live entry; the instruction changes nothing else.
        // `core::sync::atomic` has no addition for this target, which is declared without
        // compare-and-swap.
        unsafe {
            let at = &raw mut (*counted).stats.connections;
            asm!("lock *(u64 *)({at} + 0) += {one}", at = in(reg) at, one = in(reg) 1_u64);
        }
    }
}
