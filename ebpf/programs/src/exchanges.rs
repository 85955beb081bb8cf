//! Measures what becomes of the connections that this node's clients open to tasks. It changes no
//! packet. `shoal_maps::Exchange` has the rules.
//!
//! A flow is known by the addresses that its client sees, so requests are observed before they are
//! translated, and responses afterwards. If two CPUs change an entry at once, one connection may be
//! counted wrongly.
use aya_ebpf::{
    bindings::BPF_NOEXIST,
    helpers::generated::{bpf_get_socket_cookie, bpf_ktime_get_ns},
    macros::map,
    maps::{Array, HashMap},
};
use shoal_maps::{
    Exchange, Exchanges, HAS_DATA, LastClient, MAX_EXCHANGES, MAX_RESPONSES, MAX_VIPS, Observed,
    RESPONSE_BUCKETS, Reach, ResponseKey, ResponseStats, TCP_EVENTS, TCP_FIN, TCP_RST, TCP_SYN,
    UdpReverseKey, client_hash, exchange_hash, response_bucket, stage,
};

use crate::{
    counters, flows,
    maps::{SPARSE, found},
    packet::{Packet, TCP},
    retry,
};

#[map]
static EXCHANGES: Array<Exchanges> = Array::with_max_entries(MAX_EXCHANGES, 0);
#[map]
static RESPONSES: HashMap<ResponseKey, ResponseStats> =
    HashMap::with_max_entries(MAX_RESPONSES, SPARSE);
/// Initial value of an entry, which is too large for the stack.
#[map]
static RESPONSES_NEW: Array<ResponseStats> = Array::with_max_entries(1, 0);
/// Connections that were refused because a VIP had no backend, by service.
#[map]
static REFUSALS: HashMap<u64, u64> = HashMap::with_max_entries(MAX_VIPS, SPARSE);

/// Begins to follow a SYN or a datagram that the load balancer sends to a task's port.
#[inline(always)]
pub(crate) fn begin(packet: &Packet<'_>, task: u64, port: [u8; 2]) {
    let reach = if packet.protocol == TCP { Reach::Balanced } else { Reach::Datagrams };
    begin_with(packet, task, port, reach);
}

/// The same for a container's packet that is addressed to the task itself. Its socket may have
/// called a VIP. Other datagrams are left out, since they may be responses.
#[inline(never)]
pub(crate) fn begin_at_socket(packet: &Packet<'_>) -> u64 {
    let is_tcp = packet.protocol == TCP;
    if !is_tcp && entry(requests_of(packet)).is_none_or(|of| of.first.flow == requests_of(packet)) {
        return 0;
    }
    // SAFETY: a live entry: plain integers.
    let is_connected = retry::socket(packet).is_some_and(|record| unsafe { (*record).task != 0 });
    let reach = match is_tcp {
        true if is_connected => Reach::Balanced,
        true => Reach::Direct,
        false if is_connected || has_sent_to_vip(packet) => Reach::Datagrams,
        false => return 0,
    };
    if let Some(receiver) = found!(ENDPOINTS, &packet.destination) {
        begin_with(packet, receiver.task, packet.destination_port, reach);
    }
    0
}

/// Whether the unconnected socket of a datagram got its destination from a VIP.
#[inline(always)]
fn has_sent_to_vip(packet: &Packet<'_>) -> bool {
    let key = UdpReverseKey {
        // SAFETY: the context is valid for the run of the program.
        socket: unsafe { bpf_get_socket_cookie(packet.skb().cast()) },
        backend: packet.destination,
        port: packet.destination_port,
        pad: [0; 6],
    };
    found!(UDP_REVERSE, &key).is_some()
}

#[inline(always)]
fn begin_with(packet: &Packet<'_>, task: u64, port: [u8; 2], reach: Reach) {
    let target = u32::from(u16::from_ne_bytes(port)) | (reach as u32) << 16;
    let client = client_hash(&packet.source) as u32 | 1;
    shoal_exchange_begin(requests_of(packet), task, target, client, packet.sequence);
}

/// Observes a packet that may be a client's.
#[inline(always)]
pub(crate) fn from_client(packet: &Packet<'_>) {
    if packet.protocol == TCP && (packet.has_data || packet.flags & (TCP_FIN | TCP_RST) != 0) {
        observe_client(packet);
    }
}

/// Not inlined, so that its callers need no stack for the hash.
#[inline(never)]
fn observe_client(packet: &Packet<'_>) -> u64 {
    shoal_exchange_client(requests_of(packet), flags_of(packet), packet.sequence)
}

/// Observes a packet that may be a response of this task; 0 if the task is unknown.
#[inline(always)]
pub(crate) fn from_task(packet: &Packet<'_>, task: u64) {
    if packet.has_data || packet.flags & TCP_EVENTS != 0 {
        observe_task(packet, task);
    }
}

/// Not inlined, as above.
#[inline(never)]
fn observe_task(packet: &Packet<'_>, task: u64) -> u64 {
    let ports = ports(packet.destination_port, packet.source_port);
    let flow = exchange_hash(&packet.destination, &packet.source, ports, packet.protocol);
    shoal_exchange_task(flow, flags_of(packet), task)
}

#[inline(always)]
fn requests_of(packet: &Packet<'_>) -> u64 {
    let ports = ports(packet.source_port, packet.destination_port);
    exchange_hash(&packet.source, &packet.destination, ports, packet.protocol)
}

#[inline(always)]
fn ports([a, b]: [u8; 2], [c, d]: [u8; 2]) -> u32 {
    u32::from_ne_bytes([a, b, c, d])
}

#[inline(always)]
fn flags_of(packet: &Packet<'_>) -> u32 {
    u32::from(packet.flags) | u32::from(packet.has_data) * HAS_DATA
}

#[inline(always)]
fn entry(flow: u64) -> Option<&'static mut Exchanges> {
    // SAFETY: plain integers of an array's entry.
    EXCHANGES.get_ptr_mut(flow as u32 % MAX_EXCHANGES).map(|entry| unsafe { &mut *entry })
}

/// Monotonic time, ns. A timer tick would be too coarse for response times.
#[inline(always)]
fn exact_now() -> u64 {
    // SAFETY: no arguments, no effects.
    unsafe { bpf_ktime_get_ns() }
}

#[inline(always)]
fn key_of(exchange: &Exchange) -> ResponseKey {
    ResponseKey { task: exchange.task, port: exchange.port, reach: exchange.reach(), pad: [0; 5] }
}

/// The counters of an exchange's port; added if missing.
#[inline(always)]
fn add_stats(exchange: &Exchange) -> Option<*mut ResponseStats> {
    let key = key_of(exchange);
    if let Some(stats) = RESPONSES.get_ptr_mut(&key) {
        return Some(stats);
    }
    // Fails if the table is full. Then the port's connections work but are not measured.
    let _ = RESPONSES.insert(&key, RESPONSES_NEW.get(0)?, BPF_NOEXIST.into());
    RESPONSES.get_ptr_mut(&key)
}

// The following functions are global, so that the verifier checks each of them once.

/// `target` has the port in its lower half, and above that the [`Reach`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_exchange_begin(
    flow: u64,
    task: u64,
    target: u32,
    client: u32,
    sequence: u32,
) -> u64 {
    let Some(Exchanges { first, later }) = entry(flow) else { return 0 };
    let reach = (target >> 16) as u8;
    let is_udp = reach == Reach::Datagrams as u8;
    let now = exact_now();
    if first.flow == flow && !is_udp && first.sequence == sequence {
        let observed = first.handle_repeated_syn(now);
        shoal_exchange_count(flow, observed as u32, 0);
        first.task = task;
        return 0;
    }
    if later.flow == flow {
        later.flow = 0;
    }
    if task == 0 || first.flow != flow && !first.gives_way(now) {
        return 0;
    }
    first.flow = flow;
    first.task = task;
    first.since = now;
    first.client = client;
    first.sequence = sequence;
    first.round_trip_us = 0;
    first.port = (target as u16).to_ne_bytes();
    first.flags = reach;
    first.stage = stage::OPENING;
    if !is_udp {
        return shoal_exchange_count(flow, Observed::Opened as u32, 0);
    }
    first.stage = stage::ASKED;
    add_stats(first);
    shoal_exchange_count(flow, Observed::Asked as u32, 0)
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_exchange_client(flow: u64, flags: u32, sequence: u32) -> u64 {
    let Some(Exchanges { first, later }) = entry(flow) else { return 0 };
    let ends = flags as u8 & (TCP_FIN | TCP_RST) != 0;
    if first.flow == flow {
        if first.stage != stage::ANSWERED {
            let observed = first.handle_client(flags, sequence, exact_now());
            return shoal_exchange_count(flow, observed as u32, 0);
        }
        if ends {
            first.flow = 0;
        } else if later.is_idle(flows::now()) {
            *later = *first;
            later.since = 0;
            first.flow = 0;
        }
    }
    if later.flow != flow {
        return 0;
    }
    if ends {
        later.flow = 0;
    } else if !later.is_resting(flows::now()) {
        later.handle_client(flags, sequence, exact_now());
    }
    0
}

#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_exchange_task(flow: u64, flags: u32, task: u64) -> u64 {
    let Some(Exchanges { first, later }) = entry(flow) else { return 0 };
    let ends = flags as u8 & (TCP_FIN | TCP_RST) != 0;
    if later.flow == flow {
        if later.stage == stage::ANSWERED && !ends {
            return 0;
        }
        let now = exact_now();
        let took_us = later.took_us(now);
        if later.handle_task(flags, now) == Observed::Answered {
            shoal_exchange_count(flow, Observed::AnsweredAgain as u32, took_us);
        }
        return 0;
    }
    if first.flow != flow || first.stage == stage::ANSWERED && !ends {
        return 0;
    }
    let now = exact_now();
    if first.is_accepted_by(flags) {
        if task != 0 && task != first.task {
            // The connection was moved to another task, at a time that is not known here.
            first.task = task;
            first.since = now;
        }
        // SAFETY: a field of a live entry.
        let speaks_first = add_stats(first).is_some_and(|of| unsafe { (*of).speaks_first != 0 });
        let observed = first.handle_accepted(speaks_first, now);
        return shoal_exchange_count(flow, observed as u32, 0);
    }
    let took_us = first.took_us(now);
    let was_unused = first.stage == stage::OPEN;
    let observed = first.handle_task(flags & !u32::from(TCP_SYN), now);
    if was_unused && observed != Observed::Nothing {
        shoal_exchange_count(flow, Observed::Asked as u32, 0);
    }
    shoal_exchange_count(flow, observed as u32, took_us)
}

/// Counts what was observed of a flow. Its entry still names the port, even if it was just freed.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_exchange_count(flow: u64, observed: u32, took_us: u64) -> u64 {
    if observed == Observed::Nothing as u32 {
        return 0;
    }
    let Some(Exchanges { first, later }) = entry(flow) else { return 0 };
    let is = |wanted: Observed| observed == wanted as u32;
    let exchange = if is(Observed::AnsweredAgain) { later } else { first };
    let Some(stats) = RESPONSES.get_ptr_mut(&key_of(exchange)) else { return 0 };
    // SAFETY: fields of a live entry. Counters are changed atomically.
    unsafe {
        let stats = &mut *stats;
        if is(Observed::Opened) {
            counters::add(&raw mut stats.opened, 1);
        } else if is(Observed::Retransmitted) {
            counters::add(&raw mut stats.retransmitted, 1);
        } else if is(Observed::Asked) {
            counters::add(&raw mut stats.asked, 1);
            note_client(&mut stats.asking, exchange.client);
        } else if is(Observed::NotGreeted) {
            stats.speaks_first = 0;
        } else if is(Observed::Abandoned) {
            counters::add(&raw mut stats.abandoned, 1);
        } else if is(Observed::Reset) || is(Observed::Closed) {
            let counter = if is(Observed::Reset) { &mut stats.reset } else { &mut stats.closed };
            counters::add(counter, 1);
            note_client(&mut stats.failing, exchange.client);
        } else if is(Observed::AnsweredAgain) {
            add_time(&mut stats.later, &mut stats.later_us, took_us);
        } else {
            if is(Observed::Greeted) {
                stats.speaks_first = 1;
            }
            add_time(&mut stats.first, &mut stats.first_us, took_us);
            note_client(&mut stats.answered, exchange.client);
        }
    }
    0
}

#[inline(always)]
fn add_time(buckets: &mut [u64; RESPONSE_BUCKETS], sum: &mut u64, took_us: u64) {
    let bucket = response_bucket(took_us);
    // SAFETY: the value is read back, so that the compiler keeps the check that the verifier needs.
    let bucket = unsafe { (&raw const bucket).read_volatile() };
    if let Some(count) = buckets.get_mut(bucket) {
        // SAFETY: both are aligned fields of a live entry.
        unsafe {
            counters::add(count, 1);
            counters::add(sum, took_us);
        }
    }
}

#[inline(always)]
fn note_client(last: &mut LastClient, client: u32) {
    if last.client != client {
        last.client = client;
        last.changes = last.changes.wrapping_add(1);
    }
}

/// Counts a connection that was refused because the VIP of a service has no backend.
#[unsafe(no_mangle)]
#[inline(never)]
pub(crate) extern "C" fn shoal_count_refusal(service: u64) -> u64 {
    match REFUSALS.get_ptr_mut(&service) {
        // SAFETY: a live entry.
        Some(count) => unsafe { counters::add(count, 1) },
        // Fails only if the table is full, or another CPU was faster.
        None => drop(REFUSALS.insert(&service, &1, BPF_NOEXIST.into())),
    }
    0
}
