//! Outbound traffic through an exit, which is the node that a service's label names.
//!
//! ```text
//!  task's node                            exit
//!  egress ─▶ to_exit ══ Geneve ══▶ mesh ─▶ at_exit ─ masqueraded ─▶ outside
//!                                             │ rejected               │
//!                                             ▼                        ▼
//!  task ◀─ from_exit ◀─ mesh ◀══ Geneve ══ to_caller ◀─ exit_reply ◀─ from_uplink
//! ```
//!
//! A task on the exit itself stays in `egress`. Only nodes that need these programs load them. While they
//! are missing, the tail calls fail and the packets are dropped.
pub(crate) mod at_caller;
pub(crate) mod at_exit;

use aya_ebpf::{
    helpers::generated::bpf_skb_cgroup_id,
    macros::map,
    maps::{HashMap, LpmTrie, PerCpuArray, ProgramArray},
};
use shoal_maps::{
    ALL_DESTINATIONS, Address, ClientBits, ClientKey, DropReason, Endpoint, Exit, ExitCaller,
    FROM_EXIT_VNI, MAX_CALLERS, MAX_EXIT_CALLERS, MAX_EXIT_PREFIXES, exit_program, exit_way,
};

use crate::{
    Refusal, client_lists::for_trie, egress, maps::SPARSE, overlay, packet::Packet,
    rewrite::last_word, route::Route, tail_calls,
};

/// A result of [`way`] beside those of [`exit_way`]: the packet takes no exit.
pub(crate) const DIRECT: u32 = u32::MAX;
/// Position of the inner packet's offset in a word that also has the VNI.
const BASE_SHIFT: u32 = 24;

#[map]
static EXITS: HashMap<u64, Exit> = HashMap::with_max_entries(MAX_CALLERS, SPARSE);
#[map]
static EXIT_CALLERS: HashMap<u32, ExitCaller> = HashMap::with_max_entries(MAX_EXIT_CALLERS, SPARSE);
#[map]
static EXIT_PREFIXES: LpmTrie<ClientBits, u32> = LpmTrie::with_max_entries(MAX_EXIT_PREFIXES, 0);
#[map]
static EXIT_PROGRAMS: ProgramArray = ProgramArray::with_max_entries(exit_program::COUNT, 0);
/// Working memory, like that of [`crate::flows`].
#[map]
static EXIT_PREFIX_KEY: PerCpuArray<ClientKey> = PerCpuArray::with_max_entries(1, 0);

/// How a container's packet to another host leaves: [`DIRECT`] or an [`exit_way`]. Also sets
/// [`Route::fixed_source`].
#[inline(always)]
pub(crate) fn way(packet: &Packet<'_>, sender: &Endpoint) -> u32 {
    let [first, second] = packet.destination.halves();
    shoal_exit_way(sender.task, first, second)
}

/// Takes the [`Address::halves`] of the destination. Global, so that the verifier checks it once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_exit_way(task: u64, first: u64, second: u64) -> u32 {
    let Ok(route) = Route::current() else { return exit_way::CLOSED };
    route.fixed_source = Address::NONE;
    let Some(exit) = exit_of(&task) else { return DIRECT };
    let Some(key) = prefix_key(exit.prefixes, first, second) else { return exit_way::CLOSED };
    // The caller rejects a destination that no router forwards.
    if !egress::is_forwarded(&key.address) || !is_listed(key) {
        return DIRECT;
    }
    // Any address of the other family would not be the one that the label names.
    if exit.source != Address::NONE && exit.source.is_v4() != key.address.is_v4() {
        return exit_way::CLOSED;
    }
    route.fixed_source = exit.source;
    exit.way
}

#[inline(always)]
fn prefix_key(list: u64, first: u64, second: u64) -> Option<&'static ClientKey> {
    // SAFETY: this CPU's own entry, which no other program uses during this run.
    let key = unsafe { &mut *EXIT_PREFIX_KEY.get_ptr_mut(0)? };
    *key = ClientKey::of_client(list, Address::of_halves([first, second]));
    Some(key)
}

#[inline(always)]
fn is_listed(key: &ClientKey) -> bool {
    key.list == ALL_DESTINATIONS || EXIT_PREFIXES.get(for_trie(key)).is_some()
}

#[inline(always)]
fn exit_of(task: &u64) -> Option<&'static Exit> {
    // SAFETY: plain integers: any bytes are a valid value.
    unsafe { EXITS.get(task) }
}

#[inline(always)]
fn caller_of(key: &u32) -> Option<&'static ExitCaller> {
    // SAFETY: as above.
    unsafe { EXIT_CALLERS.get(key) }
}

/// Whether the node's name server has sent the packet. A container could copy an address, a port or a
/// mark, but it cannot open a socket in that cgroup.
#[inline(never)]
pub(crate) fn is_from_name_server(packet: &Packet<'_>, sender: &Endpoint) -> bool {
    // SAFETY: the context is valid for the run of the program.
    let cgroup = unsafe { bpf_skb_cgroup_id(packet.skb()) };
    cgroup != 0 && exit_of(&sender.task).is_some_and(|exit| exit.name_server_cgroup == cgroup)
}

/// Passes a packet in Geneve to these programs if it is theirs, and returns `Ok` otherwise. The outer
/// source is the packet's, and `base` is the offset of the inner packet.
#[inline(always)]
pub(crate) fn take_from_node(packet: &Packet<'_>, vni: u32, base: u32) -> Result<(), Refusal> {
    let program = match vni {
        FROM_EXIT_VNI => exit_program::FROM_EXIT,
        _ if caller_of(&vni).is_some() => exit_program::AT_EXIT,
        _ => return Ok(()),
    };
    tail_calls::set_arguments(packet, last_word(&packet.source), vni | base << BASE_SHIFT);
    Err(tail_call(packet, program))
}

/// The outer headers of a packet that [`take_from_node`] has passed on.
struct Outer {
    /// Last word of the overlay address of the node that sent it.
    node: u32,
    vni: u32,
}

/// Reads such a packet, and removes its outer headers.
#[inline(always)]
fn unwrap(packet: &mut Packet<'_>) -> Result<Outer, Refusal> {
    let (node, vni_and_base) = tail_calls::arguments(packet.context());
    packet.read_ip(vni_and_base >> BASE_SHIFT)?;
    overlay::unwrap(packet)?;
    Ok(Outer { node, vni: vni_and_base & ((1 << BASE_SHIFT) - 1) })
}

/// Passes a reply from outside, still unchanged, to program `exit_reply`.
#[inline(always)]
pub(crate) fn take_reply(packet: &Packet<'_>) -> Refusal {
    tail_calls::set_arguments(packet, packet.base, 0);
    tail_call(packet, exit_program::EXIT_REPLY)
}

/// Passes the packet to an [`exit_program`]. Returns only if that is not loaded.
#[inline(always)]
pub(crate) fn tail_call(packet: &Packet<'_>, program: u32) -> Refusal {
    // SAFETY: no value here has a destructor, which would not run after the call.
    let _ = unsafe { EXIT_PROGRAMS.tail_call(packet.context(), program) };
    DropReason::NoExit.into()
}
