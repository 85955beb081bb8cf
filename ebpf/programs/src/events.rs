//! Events of single connections, written to a ring buffer while there is a listener. Their cost is
//! bounded. Without a listener the cost is one check of a flag, and only where a connection starts
//! or a packet is dropped. With a listener each CPU has an allowance, and events beyond it are only
//! counted. The programs never wait for room in the buffer. They never wake the reader, which
//! polls.
use core::arch::asm;

use aya_ebpf::{
    EbpfContext,
    bindings::{__sk_buff, BPF_RB_NO_WAKEUP, bpf_sock_addr},
    helpers::{
        bpf_ktime_get_ns,
        generated::{bpf_get_netns_cookie, bpf_skb_load_bytes},
    },
    macros::map,
    maps::{Array, PerCpuArray, RingBuf},
    programs::{SockAddrContext, TcContext},
};
use shoal_maps::{
    Address, DropReason, EVENT_BURST, EVENT_COST, EVENT_HEADERS, EVENTS_BYTES, EventAllowance,
    EventHeader, EventHook, EventSettings, EventVerdict, PacketEvent, SocketEvent,
};

use crate::{
    packet::Packet,
    random,
    sockets::{self, Unreachable},
};

#[map]
static EVENTS: RingBuf = RingBuf::with_byte_size(EVENTS_BYTES, 0);
#[map]
static EVENT_SETTINGS: Array<EventSettings> = Array::with_max_entries(1, 0);
#[map]
static EVENT_ALLOWANCE: PerCpuArray<EventAllowance> = PerCpuArray::with_max_entries(1, 0);

/// Reports a dropped packet.
#[inline(always)]
pub(crate) fn dropped(ctx: &TcContext, hook: EventHook, reason: DropReason) {
    if is_enabled() {
        report_packet(ctx.skb.skb, 0, code(hook, EventVerdict::Dropped, reason as u32));
    }
}

/// Reports what happened to a packet's connection, and the task concerned.
#[inline(always)]
pub(crate) fn packet(packet: &Packet<'_>, hook: EventHook, verdict: EventVerdict, task: u64) {
    if is_enabled() {
        report_packet(packet.skb(), task, code(hook, verdict, 0));
    }
}

/// Reports that a socket's connection to a VIP was assigned to a task.
#[inline(always)]
pub(crate) fn connected(ctx: &SockAddrContext, vip: &Address, protocol: u8, task: u64) {
    if is_enabled() {
        of_socket(ctx, vip, task, socket_code(EventVerdict::Forwarded, 0, protocol));
    }
}

/// Reports a refused socket call.
#[inline(always)]
pub(crate) fn refused(ctx: &SockAddrContext, vip: &Address, protocol: u8, why: Unreachable) {
    if is_enabled() {
        let reason = match why {
            Unreachable::NotAttached => DropReason::OtherNetwork,
            Unreachable::NoBackend => DropReason::NoBackend,
            Unreachable::Denied => DropReason::Denied,
        };
        let code = socket_code(EventVerdict::Refused, reason as u32, protocol);
        of_socket(ctx, vip, 0, code);
    }
}

/// Whether there is a listener, or was one recently.
#[inline(always)]
fn is_enabled() -> bool {
    EVENT_SETTINGS.get(0).is_some_and(|settings| settings.until != 0)
}

/// Packs verdict, reason and hook into one number, since the functions below take few arguments.
#[inline(always)]
fn code(hook: EventHook, verdict: EventVerdict, reason: u32) -> u32 {
    verdict as u32 | reason << 8 | (hook as u32) << 16
}

#[inline(always)]
fn socket_code(verdict: EventVerdict, reason: u32, protocol: u8) -> u32 {
    code(EventHook::Socket, verdict, reason) | u32::from(protocol) << 24
}

#[inline(always)]
fn head(time: u64, task: u64, code: u32) -> EventHeader {
    let [verdict, reason, hook, protocol] = code.to_le_bytes();
    EventHeader { time, task, verdict, reason, hook, protocol, port: [0; 2], headers: 0 }
}

/// Writes a packet event. It writes into the buffer directly, since the programs have no stack to
/// spare.
#[inline(never)]
fn report_packet(skb: *mut __sk_buff, task: u64, code: u32) {
    let time @ 1.. = shoal_event_time() else { return };
    let Some(mut entry) = EVENTS.reserve::<PacketEvent>(0) else { return count_lost() };
    let event = entry.as_mut_ptr();
    // SAFETY: the entry has the event's size; the context is valid for the run of the program.
    unsafe {
        (&raw mut (*event).head).write(head(time, task, code));
        // From 1 to EVENT_HEADERS. The verifier of Linux 6.1 derives no lower bound from a
        // comparison with zero, but it does from this addition. The addition is in assembly, so
        // that the compiler keeps it. For an empty packet one byte is requested, which fails.
        let length = (&raw const (*skb).len).read_volatile().wrapping_sub(1);
        let mut length = u64::from(length.min(EVENT_HEADERS as u32 - 1));
        asm!("{length} += 1", length = inout(reg) length, options(nomem, nostack));
        let start = (&raw mut (*event).start).cast();
        if bpf_skb_load_bytes(skb.cast(), 0, start, length as u32) == 0 {
            (*event).head.headers = length as u16;
        }
    }
    entry.submit(u64::from(BPF_RB_NO_WAKEUP));
}

/// Writes a socket event; `first` and `second` are the halves of the destination address.
#[inline(never)]
fn report_socket(call: *mut bpf_sock_addr, first: u64, second: u64, task: u64, code: u32) {
    let time @ 1.. = shoal_event_time() else { return };
    let Some(mut entry) = EVENTS.reserve::<SocketEvent>(0) else { return count_lost() };
    let event = entry.as_mut_ptr();
    let ctx = SockAddrContext::new(call);
    // SAFETY: the entry has the event's size; the context is valid for the run of the program.
    unsafe {
        (&raw mut (*event).head).write(head(time, task, code));
        (*event).head.port = sockets::port(&ctx);
        (&raw mut (*event).destination).cast::<[u64; 2]>().write([first, second]);
        (*event).netns_cookie = bpf_get_netns_cookie(ctx.as_ptr());
    }
    entry.submit(u64::from(BPF_RB_NO_WAKEUP));
}

#[inline(always)]
fn of_socket(ctx: &SockAddrContext, to: &Address, task: u64, code: u32) {
    let [first, second] = to.halves();
    report_socket(ctx.sock_addr, first, second, task, code);
}

/// [`take_allowance`] as a global function, which the verifier checks once for all callers. 0
/// stands for `None`.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_event_time() -> u64 {
    take_allowance().unwrap_or(0)
}

/// Takes an event from the allowance; returns the time if it may be reported.
#[inline(always)]
fn take_allowance() -> Option<u64> {
    let settings = EVENT_SETTINGS.get(0)?;
    // SAFETY: no arguments, no effects.
    let now = unsafe { bpf_ktime_get_ns() };
    if now >= settings.until || settings.one_in > 1 && random::below(settings.one_in) != 0 {
        return None;
    }
    let allowance = EVENT_ALLOWANCE.get_ptr_mut(0)?;
    // SAFETY: this CPU's own entry. A packet program can interrupt a socket program. Then one event
    // too many is reported, or a lost event is not counted.
    unsafe {
        let saved = now.saturating_sub(EVENT_BURST);
        let spent = if (*allowance).spent > saved { (*allowance).spent } else { saved };
        if spent > now {
            (*allowance).lost += 1;
            return None;
        }
        (*allowance).spent = spent + EVENT_COST;
    }
    Some(now)
}

#[inline(always)]
fn count_lost() {
    if let Some(allowance) = EVENT_ALLOWANCE.get_ptr_mut(0) {
        // SAFETY: as above.
        unsafe { (*allowance).lost += 1 }
    }
}
