//! What the tasks of a service with a list may reach outside the cluster. Checked for each packet
//! that would make a flow.
//!
//! ```text
//! the container has no policy ─> it leaves
//! its service is watched ─> recorded, and it leaves
//! a name server has told it the address, which is not the host's, link-local or metadata ─> it leaves
//! a listed prefix has the address ─> it leaves
//! else ─> refused
//! ```
use aya_ebpf::{
    macros::map,
    maps::{HashMap, LpmTrie, PerCpuArray},
};
use shoal_maps::{
    ANY_PORT, Address, ClientBits, ClientKey, DropReason, EgressPolicy, Endpoint, EventHook,
    EventVerdict, MAX_ALLOWED_PREFIXES, MAX_CALLERS, MAX_RESOLVED, RESOLVED_LIFETIME, Resolved,
    ResolvedKey, SeenKey, SeenKind, is_link_local_or_metadata, prefix_list,
};

use crate::{
    Refusal, client_lists::for_trie, egress, events, flows, maps::SPARSE, packet::Packet, watch,
};

/// Minimum interval between two writes of an entry's end, ns, so that CPUs do not contend for it.
const TOUCH_INTERVAL: u64 = 60_000_000_000;

/// Results of [`shoal_check_destination`].
const REFUSED: u32 = 0;
const ALLOWED: u32 = 1;
const UNCHECKED: u32 = 2;

/// Keys, for which the stack has no room.
#[repr(C)]
struct Keys {
    resolved: ResolvedKey,
    prefix: ClientKey,
    seen: SeenKey,
}

#[map]
static EGRESS_POLICIES: HashMap<u32, EgressPolicy> = HashMap::with_max_entries(MAX_CALLERS, SPARSE);
#[map]
static ALLOWED_PREFIXES: LpmTrie<ClientBits, u32> =
    LpmTrie::with_max_entries(2 * MAX_ALLOWED_PREFIXES, 0);
#[map]
static RESOLVED: HashMap<ResolvedKey, Resolved> = HashMap::with_max_entries(MAX_RESOLVED, SPARSE);
/// Working memory, like that of [`crate::flows`].
#[map]
static DESTINATION_KEYS: PerCpuArray<Keys> = PerCpuArray::with_max_entries(1, 0);

/// Whether the container at a veth has a policy.
#[inline(always)]
pub(crate) fn has_policy(ifindex: &u32) -> bool {
    EGRESS_POLICIES.get_ptr(ifindex).is_some()
}

/// Checks the first packet of a flow.
#[inline(always)]
pub(crate) fn check(packet: &Packet<'_>, sender: &Endpoint, to_host: bool) -> Result<(), Refusal> {
    let [first, second] = packet.destination.halves();
    let port = if packet.has_ports() { packet.destination_port } else { ANY_PORT };
    let port = u16::from_ne_bytes(port).into();
    match shoal_check_destination(sender.ifindex, first, second, port, to_host.into()) {
        REFUSED => return Err(DropReason::NotAllowed.into()),
        ALLOWED => events::packet(packet, EventHook::Container, EventVerdict::Forwarded, 0),
        _ => {}
    }
    Ok(())
}

/// Takes the [`Address::halves`] of the destination. Global, so that the verifier checks it once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_check_destination(
    ifindex: u32,
    first: u64,
    second: u64,
    port: u32,
    to_host: u32,
) -> u32 {
    let Some(keys) = DESTINATION_KEYS.get_ptr_mut(0) else { return REFUSED };
    // SAFETY: this CPU's own entry, which no other program uses during this run.
    let keys = unsafe { &mut *keys };
    let port = (port as u16).to_ne_bytes();
    keys.resolved = ResolvedKey::at(0, Address::of_halves([first, second]), port);
    // SAFETY: plain integers: any bytes are a valid value.
    let Some(policy) = (unsafe { EGRESS_POLICIES.get(&ifindex) }) else { return UNCHECKED };
    if to_host == 0 && !egress::is_forwarded(&keys.resolved.address) {
        // The caller refuses it for that reason.
        return UNCHECKED;
    }
    keys.resolved.service = policy.service;
    // Whoever owns a listed name could point it at the host, or at a cloud's metadata.
    let by_name = to_host == 0 && !is_link_local_or_metadata(&keys.resolved.address);
    if policy.watches != 0 {
        record(keys, by_name);
        return ALLOWED;
    }
    if is_open(keys, by_name) {
        return ALLOWED;
    }
    keys.resolved.port = ANY_PORT;
    if is_open(keys, by_name) { ALLOWED } else { REFUSED }
}

/// Whether a name or a prefix opens [`Keys::resolved`].
#[inline(always)]
fn is_open(keys: &mut Keys, by_name: bool) -> bool {
    if by_name && prolong(&keys.resolved).is_some() {
        return true;
    }
    let list = prefix_list(keys.resolved.service, keys.resolved.port);
    keys.prefix = ClientKey::of_client(list, keys.resolved.address);
    ALLOWED_PREFIXES.get(for_trie(&keys.prefix)).is_some()
}

/// Records [`Keys::resolved`] by its name, since the addresses of a name may be countless.
#[inline(always)]
fn record(keys: &mut Keys, by_name: bool) {
    let ResolvedKey { service, address, port, .. } = keys.resolved;
    let kind = if by_name { SeenKind::Address } else { SeenKind::Local };
    keys.seen = SeenKey::of_address(service, kind, address, port);
    (keys.resolved.opens, keys.resolved.port) = (0, ANY_PORT);
    if by_name && let Some(name) = prolong(&keys.resolved) {
        (keys.seen.kind, keys.seen.address) = (SeenKind::Name as u8, Address::NONE);
        keys.seen.peer = name;
    }
    watch::record(&keys.seen);
}

/// Marks an entry as used, and returns its name. `None` if there is none, or it has ended.
#[inline(always)]
fn prolong(key: &ResolvedKey) -> Option<u64> {
    // SAFETY: plain integers. Writing to an entry that is removed meanwhile is harmless.
    let resolved = unsafe { &mut *RESOLVED.get_ptr_mut(key)? };
    let now = flows::now();
    if resolved.until <= now {
        return None;
    }
    if resolved.until + TOUCH_INTERVAL < now + RESOLVED_LIFETIME {
        resolved.until = now + RESOLVED_LIFETIME;
    }
    Some(resolved.name)
}
