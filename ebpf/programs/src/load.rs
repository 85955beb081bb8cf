//! The load of a task, which other nodes read from its SYN-ACKs.
//!
//! ```text
//! a task's socket accepts a connection ─> the task's node counts it until it ends
//! SYN-ACK, into the tunnel ─> urgent pointer := that number, and one for the new connection
//! SYN-ACK, from the tunnel ─> stored for `balance`, without this node's own connections
//! ```
//!
//! So a node knows the load that others put on a backend as soon as it has connected to it. No
//! additional packets are sent, and the managers are not involved. TCP ignores the urgent pointer
//! unless the flag URG is set (RFC 9293, 3.1). Signed packets are not changed.
use aya_ebpf::{bindings::__sk_buff, programs::TcContext};
use shoal_maps::Endpoint;

use crate::{
    counters,
    maps::found,
    packet::{Packet, TCP_CHECKSUM, TCP_OPTIONS, TCP_URGENT},
    rewrite,
};

/// First options of signed packets. Linux writes "no operation" before a digest (RFC 2385), and
/// nothing before the authentication option (RFC 5925). Other SYN-ACKs begin with the segment size.
const NO_OPERATION: u8 = 1;
const DIGEST: u8 = 19;
const AUTHENTICATION: u8 = 29;

/// Writes the load of the sending task into its SYN-ACK.
#[inline(always)]
pub(crate) fn write_to_syn_ack(packet: &Packet<'_>, task: &Endpoint) {
    if packet.accepts() {
        write_load(packet.skb(), packet.transport, task.stats, task.task);
    }
}

/// Stores the load in a SYN-ACK of another node's task.
#[inline(always)]
pub(crate) fn read_from_syn_ack(packet: &Packet<'_>, task: &Endpoint) {
    if packet.accepts() {
        read_load(packet.skb(), packet.transport, task.stats, task.task);
    }
}

/// The same as [`write_to_syn_ack`] for a published port's task with this key.
#[inline(always)]
pub(crate) fn write_for_entry_node(packet: &Packet<'_>, key: u32) {
    if packet.accepts()
        && let Some(task) = found!(INGRESS_TASKS, &key)
    {
        write_load(packet.skb(), packet.transport, task.stats, task.task);
    }
}

/// Stores the load in the SYN-ACK of a published port's task, and removes it from the packet: the
/// client outside must not learn it.
#[inline(always)]
pub(crate) fn take_at_entry_node(packet: &Packet<'_>, key: u32) {
    if packet.accepts() {
        take_load(packet.skb(), packet.transport, key);
    }
}

/// Not inlined, as below.
#[inline(never)]
fn take_load(skb: *mut __sk_buff, transport: u32, key: u32) {
    let ctx = TcContext::new(skb);
    let packet = Packet::unread(&ctx);
    let at = transport + TCP_URGENT;
    let Ok(load) = packet.load::<[u8; 2]>(at) else { return };
    if load == [0; 2] {
        return;
    }
    if rewrite::word(&packet, transport + TCP_CHECKSUM, load, [0; 2], 0).is_ok() {
        let _ = packet.store(at, [0_u8; 2]);
    }
    if let Some(task) = found!(INGRESS_TASKS, &key) {
        shoal_store_load(task.stats, task.task, u16::from_be_bytes(load).into());
    }
}

/// Not inlined, so that its callers need no stack for it. If the packet cannot be changed, it is
/// sent without the load.
#[inline(never)]
fn write_load(skb: *mut __sk_buff, transport: u32, index: u32, task: u64) {
    let ctx = TcContext::new(skb);
    let packet = Packet::unread(&ctx);
    // Without options this is the payload, or nothing.
    let first = packet.load::<u8>(transport + TCP_OPTIONS);
    if let Ok(NO_OPERATION | DIGEST | AUTHENTICATION) = first {
        return;
    }
    let load = shoal_load_of(index, task) as u16;
    if load == 0 {
        return;
    }
    let at = transport + TCP_URGENT;
    let Ok(old) = packet.load::<[u8; 2]>(at) else { return };
    let load = load.to_be_bytes();
    if rewrite::word(&packet, transport + TCP_CHECKSUM, old, load, 0).is_ok() {
        let _ = packet.store(at, load);
    }
}

/// Not inlined, as above.
#[inline(never)]
fn read_load(skb: *mut __sk_buff, transport: u32, index: u32, task: u64) {
    let ctx = TcContext::new(skb);
    let Ok(load) = Packet::unread(&ctx).load::<[u8; 2]>(transport + TCP_URGENT) else { return };
    shoal_store_load(index, task, u16::from_be_bytes(load).into());
}

/// The load to report for a task of this node, or 0 if it is unknown. This function and the next
/// are global, so that the verifier checks them once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_load_of(index: u32, task: u64) -> u64 {
    let Some(stats) = counters::of(index, task) else { return 0 };
    // SAFETY: a field of a live entry.
    let open = unsafe { (&raw const (*stats).accepted).read_volatile() };
    (i64::from(open) + 1).clamp(1, i64::from(u16::MAX)) as u64
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_store_load(index: u32, task: u64, load: u32) -> u64 {
    // 0: the task's node does not report the load.
    if load != 0
        && let Some(stats) = counters::of(index, task)
    {
        counters::set_open(stats, (load as u16).into());
    }
    0
}
