//! Lets new TCP connections wait for a backend. No packet is stored: the client retransmits its SYN.
//!
//! ```text
//! SYN, and there is no backend ─> dropped; if the policy admits the caller, the daemon may wake the service
//! refusal, and no other backend can be tried ─> dropped
//! either, after the service's time limit ─> the client gets a reset
//! ```
use aya_ebpf::{
    bindings::BPF_ANY,
    macros::map,
    maps::{LruHashMap, RingBuf},
};
use shoal_maps::{
    Address, AllowedKey, DropReason, FlowKey, PortKey,
    waiting::{
        MAX_WAITING, MAX_WOKEN, NO_TASK_YET, WAKE_INTERVAL, WAKES_BYTES, has_time_left, waiting_key,
    },
};

use crate::{
    Refusal,
    flows::{self, Entry},
    maps::found,
    packet::{Packet, TCP},
    retry,
};

#[map]
static WAITING: LruHashMap<u64, u64> = LruHashMap::with_max_entries(MAX_WAITING, 0);
#[map]
static LAST_WAKES: LruHashMap<u64, u64> = LruHashMap::with_max_entries(MAX_WOKEN, 0);
#[map]
static WAKES: RingBuf = RingBuf::with_byte_size(WAKES_BYTES, 0);

/// The VIP or published port that a client has called.
struct Called {
    service: u64,
    /// The key of a VIP's policy, or 0. A published port has checked its clients before.
    policy: u64,
    /// Whether a SYN is refused although there are tasks, because they have no IPv6 address.
    lacks_family: bool,
    wait_seconds: u8,
}

/// Drops a SYN that has no backend, if its connection may wait. `default_seconds` applies to a
/// service without a time limit of its own.
#[inline(always)]
pub(crate) fn hold_syn(packet: &Packet<'_>, default_seconds: u8) -> Result<(), Refusal> {
    if !packet.opens() {
        return Ok(());
    }
    Entry::of(packet)?;
    if shoal_holds_syn(retry::sequence(packet)?, default_seconds.into()) == 0 {
        Ok(())
    } else {
        Err(DropReason::Waiting.into())
    }
}

/// Drops a task's refusal, if its connection may wait.
#[inline(always)]
pub(crate) fn hold_refusal(packet: &Packet<'_>) -> Result<(), Refusal> {
    Entry::answering(packet)?;
    if shoal_holds_refusal() == 0 { Ok(()) } else { Err(DropReason::Waiting.into()) }
}

/// This function and the next are global, so that the verifier checks them once. The client's flow
/// is the key of the scratch entry.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_holds_syn(sequence: u32, default_seconds: u32) -> u64 {
    let Some(Entry { key, .. }) = flows::scratch() else { return 0 };
    // A socket whose backend is gone still sends to that backend's address.
    // SAFETY: plain integers of an array's entry.
    let vip = match retry::attempt(key).map(|attempt| unsafe { &*attempt }) {
        Some(attempt) if attempt.sequence == sequence => &attempt.vip,
        _ => &key.destination,
    };
    let Some(called) = called(vip, key) else { return 0 };
    let has_own_limit = called.wait_seconds != 0;
    let wait_seconds = if has_own_limit { called.wait_seconds } else { default_seconds as u8 };
    if called.lacks_family || !may_wait(key, sequence, wait_seconds) {
        return 0;
    }
    if has_own_limit && is_admitted(called.policy, key) {
        wake(called.service);
    }
    1
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_holds_refusal() -> u64 {
    let Some(Entry { key, .. }) = flows::scratch() else { return 0 };
    let Some(attempt) = retry::attempt(key) else { return 0 };
    // SAFETY: plain integers of an array's entry.
    let attempt = unsafe { &mut *attempt };
    let Some(called) = called(&attempt.vip, key) else { return 0 };
    if !may_wait(key, attempt.sequence, called.wait_seconds) {
        return 0;
    }
    attempt.task = NO_TASK_YET;
    attempt.since = 0;
    1
}

/// The VIP with this address, or else the flow's published port.
#[inline(always)]
fn called(vip: &Address, flow: &FlowKey) -> Option<Called> {
    if let Some(vip) = found!(VIPS, vip) {
        let wait_seconds = vip.choice.wait_seconds;
        return Some(Called {
            service: vip.service,
            policy: vip.policy,
            lacks_family: false,
            wait_seconds,
        });
    }
    let port = found!(PORTS, &PortKey::new(flow.destination_port, TCP))?;
    let lacks_family = port.backends != 0 && !flow.destination.is_v4();
    Some(Called { service: port.service, policy: 0, lacks_family, wait_seconds: port.wait_seconds })
}

/// Guests and namespaces within containers bypass the socket programs, and the packet programs
/// check a policy only once there is a backend.
#[inline(always)]
fn is_admitted(policy: u64, flow: &FlowKey) -> bool {
    if policy == 0 {
        return true;
    }
    let Some(sender) = found!(ENDPOINTS, &flow.source) else { return false };
    let key = AllowedKey { service: policy, from: sender.service };
    found!(ALLOWED, &key).is_some()
        || found!(ALLOWED, &key.at(flow.destination_port)).is_some()
        || found!(ALLOWED, &AllowedKey::watched(policy)).is_some()
}

#[inline(always)]
fn may_wait(flow: &FlowKey, sequence: u32, wait_seconds: u8) -> bool {
    if wait_seconds == 0 {
        return false;
    }
    let key = waiting_key(flow, sequence);
    let now = flows::now();
    // SAFETY: a plain integer.
    if let Some(since) = unsafe { WAITING.get(&key) } {
        return has_time_left(*since, now, wait_seconds);
    }
    // If this fails, the wait starts with the next SYN.
    let _ = WAITING.insert(&key, &now, u64::from(BPF_ANY));
    true
}

#[inline(always)]
fn wake(service: u64) {
    let now = flows::now();
    // SAFETY: a plain integer.
    if unsafe { LAST_WAKES.get(&service) }.is_some_and(|last| now < *last + WAKE_INTERVAL) {
        return;
    }
    // If this fails, the service is reported once more.
    let _ = LAST_WAKES.insert(&service, &now, u64::from(BPF_ANY));
    if let Some(mut entry) = WAKES.reserve::<u64>(0) {
        entry.write(service);
        entry.submit(0);
    }
}
