//! Retries at another backend, for connections that their backend refuses or does not answer.
//!
//! When a task's process ends, nodes still choose the task until their tables are updated. Until
//! then the kernel of the task's node answers each SYN by a reset, which is withheld from the
//! client. If a process hangs, its queue is full, a firewall drops the SYN or the node has no
//! power, there is no answer. Then the client retransmits its SYN.
//!
//! ```text
//! SYN to a backend ─> recorded in ATTEMPTS, until it is accepted
//! reset that answers it ─> the backend is ejected, another one chosen; the client gets a reset that it must
//!                          ignore, and retransmits its SYN
//! SYN retransmitted after half a second or more ─> the backend is ejected, another one chosen
//! refusal by the next backend ─> passed on: the connection is refused
//! ```
//!
//! A socket connected through a VIP always sends to the address of its first backend. So after a
//! move, two flows translate both directions. If packets to the VIP or published port are
//! translated anyway, only their flow changes.
//!
//! RFC 9293 (3.10.7.3) requires a client to ignore a reset that acknowledges data it has not sent.
//! Linux then assumes a loss and retransmits its SYN two timer ticks later. Other systems do so
//! after their initial timeout of one second (RFC 6298, 2.1).
use core::ptr::null_mut;

use shoal_maps::{
    Address, Attempt, AttemptEntry, Backend, DropReason, EventHook, EventVerdict, Flow, FlowAction,
    FlowKey, PortKey, SocketVip, attempt_index,
};

use crate::{
    Refusal,
    balance::{self, Wanted},
    counters, events,
    flows::{self, Entry},
    health::{self, Failure},
    maps::{ATTEMPTS, LAST_ATTEMPT, found, wrap},
    packet::{Packet, Syn, TCP, TCP_SEQUENCE, Verdict},
    random, records,
    rewrite::{self, End},
    tail_calls, waiting,
};

/// How long a backend may take to answer a SYN, ns. Clients wait for a second before they
/// retransmit a SYN (RFC 6298, 2.1). So a copy that arrives earlier does not prove that the answer
/// is missing.
const ANSWER_TIMEOUT: u64 = 500_000_000;
/// Maximum number of bytes in a SYN, which its answer acknowledges too.
const MAX_SYN_DATA: u32 = 65_535;
/// First of the source ports of retried connections: above those that Linux assigns
/// (`net.ipv4.ip_local_port_range`), so that the client's own connections use none of them.
const FIRST_PORT: u16 = 61_000;
const PORTS: u32 = 65_536 - FIRST_PORT as u32;
/// Ports tried before the connection stays with its backend.
const PORT_TRIES: u32 = 4;

/// Records the SYN of a socket that is connected through a VIP. If the SYN is a retransmission
/// because the first backend does not answer, moves the connection and returns its flow to another
/// backend.
#[inline(always)]
pub(crate) fn record_attempt(packet: &Packet<'_>) -> Result<Option<&'static Flow>, Refusal> {
    let Some(record) = socket(packet) else { return Ok(None) };
    // SAFETY: a live entry: plain integers.
    let record = unsafe { &*record };
    if record.task == 0
        || record.backend != packet.destination
        || record.port != packet.destination_port
    {
        return Ok(None);
    }
    let attempt = Attempt {
        vip: record.vip,
        task: record.task,
        since: flows::now(),
        sequence: sequence(packet)?,
        port: record.port,
        ..Attempt::default()
    };
    if insert_attempt(&Entry::of(packet)?.key, &attempt) != 0 {
        return Ok(None);
    }
    // The socket's backend is gone, and the connection may wait for its successor.
    if found!(VIPS, &record.vip).is_some_and(|vip| vip.count == 0 && vip.choice.wait_seconds != 0) {
        return Err(tail_calls::reset(packet, DropReason::NoBackend));
    }
    retry_unanswered(packet)
}

/// If the packet is a SYN that was retransmitted because its backend does not answer, moves the
/// connection and returns its flow to another backend.
#[inline(always)]
pub(crate) fn retry_unanswered(packet: &Packet<'_>) -> Result<Option<&'static Flow>, Refusal> {
    if packet.syn()? != Some(Syn::Request) || !has_failed(packet)? || move_connection(packet) == 0 {
        return Ok(None);
    }
    Ok(Entry::of(packet)?.find())
}

/// Records that a SYN was sent to a task. `vip` is [`Address::NONE`] for a published port.
#[inline(always)]
pub(crate) fn record_assignment(
    packet: &Packet<'_>,
    vip: &Address,
    task: u64,
    port: [u8; 2],
) -> Result<(), Refusal> {
    let (since, sequence) = (flows::now(), sequence(packet)?);
    let attempt = Attempt { vip: *vip, task, since, sequence, port, ..Attempt::default() };
    let entry = Entry::of(packet)?;
    if insert_attempt(&entry.key, &attempt) == 0 {
        reassign_attempt(&entry.key, task);
    }
    Ok(())
}

/// Status of a SYN. Stored as `u64`, because functions that are not inlined return at most that.
#[repr(u64)]
#[derive(Clone, Copy, PartialEq, Eq)]
enum SynStatus {
    /// It opens a connection.
    New = 0,
    /// A retransmission. Its task has answered, or may still answer.
    Pending = 1,
    /// A retransmission because its task refused it or did not answer.
    Failed = 2,
}

/// Whether a SYN is retransmitted because its task refused it or did not answer. Ejects a task that
/// did not answer.
#[inline(always)]
pub(crate) fn has_failed(packet: &Packet<'_>) -> Result<bool, Refusal> {
    let sequence = sequence(packet)?;
    Ok(classify_syn(&Entry::of(packet)?.key, sequence) == SynStatus::Failed as u64)
}

/// Whether a SYN is a retransmission that has not [failed](has_failed).
#[inline(always)]
pub(crate) fn is_pending(packet: &Packet<'_>) -> Result<bool, Refusal> {
    let sequence = sequence(packet)?;
    Ok(classify_syn(&Entry::of(packet)?.key, sequence) == SynStatus::Pending as u64)
}

/// Handles a task's answer to a SYN before the client gets it. If there is another backend, a
/// refusal is changed so that the client ignores it. `from` is the answering task, or 0 if it is
/// unknown.
#[inline(always)]
pub(crate) fn handle_syn_answer(packet: &Packet<'_>, from: u64) -> Result<(), Refusal> {
    let Some((verdict, acknowledged)) = packet.verdict()? else { return Ok(()) };
    let Some(attempt) = attempt(&Entry::answering(packet)?.key) else {
        return Ok(());
    };
    // SAFETY: a value of the map: plain integers.
    let attempt = unsafe { &mut *attempt };
    let sequence = attempt.sequence;
    let is_open = attempt.task != 0 && attempt.stray == 0;
    if !is_open || acknowledged.wrapping_sub(sequence).wrapping_sub(1) > MAX_SYN_DATA {
        return Ok(());
    }
    if from != 0 && from != attempt.task {
        // The answer is too late. The connection was moved to another backend.
        return Err(DropReason::Retried.into());
    }
    if verdict == Verdict::Accepted {
        health::accepted(attempt.task, attempt.port, attempt.since);
        attempt.task = 0;
        return Ok(());
    }
    health::eject(attempt.task, attempt.port, attempt.since, Failure::Refused);
    let refuser = attempt.task;
    let hook = if packet.base == 0 { EventHook::Overlay } else { EventHook::Container };
    events::packet(packet, hook, EventVerdict::Ejected, refuser);
    let was_retried = attempt.refused != 0;
    attempt.refused = 1;
    if was_retried || prepare_retry(packet, attempt) == 0 {
        return waiting::hold_refusal(packet);
    }
    // If the other backend is chosen only at the next SYN, it is not known yet.
    let other = if attempt.task == refuser { 0 } else { attempt.task };
    events::packet(packet, hook, EventVerdict::Retried, other);
    counters::dropped(DropReason::Retried);
    rewrite::acknowledgement(packet, acknowledged, sequence)
}

/// Arranges that the retransmitted SYN goes to another backend than the one that refused. Returns 0
/// if there is none.
#[inline(never)]
fn prepare_retry(packet: &Packet<'_>, attempt: &mut Attempt) -> u64 {
    if attempt.vip == Address::NONE {
        let key = PortKey::new(packet.source_port, TCP);
        if found!(PORTS, &key).is_none_or(|port| port.backends < 2) {
            return 0;
        }
    } else {
        let Some(other) = other_backend(attempt, &packet.destination) else { return 0 };
        // If packets to the VIP are translated here anyway, the next SYN gets another backend.
        if attempt.vip != packet.source {
            if add_retry_flows(packet, other, attempt.sequence, 0) == 0 {
                return 0;
            }
            attempt.task = other.task;
            counters::connection(other);
        }
    }
    attempt.since = 0;
    1
}

/// Moves the connection of a retransmitted SYN to another backend. Returns 0 if there is none.
#[inline(never)]
fn move_connection(packet: &Packet<'_>) -> u64 {
    let Ok(entry) = Entry::of(packet) else { return 0 };
    let Some(attempt) = attempt(&entry.key) else { return 0 };
    // SAFETY: a value of the map: plain integers.
    let attempt = unsafe { &mut *attempt };
    let Some(other) = other_backend(attempt, &packet.source) else { return 0 };
    if add_retry_flows(packet, other, attempt.sequence, 1) == 0 {
        return 0;
    }
    attempt.task = other.task;
    attempt.since = flows::now();
    counters::connection(other);
    recount(packet, other.stats, other.task);
    1
}

/// Chooses another backend of the VIP than the one that failed.
#[inline(always)]
fn other_backend(attempt: &Attempt, client: &Address) -> Option<&'static Backend> {
    let wanted = Wanted {
        protocol: TCP,
        port: attempt.port,
        excluded: attempt.task,
        client: found!(ENDPOINTS, client).map_or(0, |client| client.task),
        flow: u64::from(attempt.sequence),
        closed_subsets: 0,
    };
    balance::choose_for_packet(&attempt.vip, &wanted)
}

/// Adds the flows of a connection that is moved away from its socket's backend. `packet` is the
/// first backend's refusal if `sent` is 0, else the client's SYN. Returns 0 if all source ports
/// tried are taken.
#[inline(never)]
fn add_retry_flows(packet: &Packet<'_>, other: &Backend, sequence: u32, sent: u32) -> u64 {
    let answers = if sent != 0 { Entry::answering(packet) } else { Entry::of(packet) };
    let Ok(entry) = answers else { return 0 };
    let Some(port) = translate_answers(entry, &other.address, other.task) else { return 0 };
    let client = if sent != 0 { Entry::of(packet) } else { Entry::answering(packet) };
    let Ok(entry) = client else { return 0 };
    entry.flow = Flow {
        address: other.address,
        task: other.task,
        action: FlowAction::Retried as u32,
        port,
        sequence,
        established: sent as u8,
        ..Flow::default()
    };
    entry.put();
    1
}

/// Adds the flow from the other backend to the client. `entry` has the key of the flow from the
/// first backend. Returns the source port that the other backend sees, or `None` if all ports tried
/// are taken.
#[inline(always)]
fn translate_answers(entry: &mut Entry, other: &Address, task: u64) -> Option<[u8; 2]> {
    let (first, client) = (entry.key.source, entry.key.destination);
    let (port, client_port) = (entry.key.source_port, entry.key.destination_port);
    entry.key.source = *other;
    entry.flow = Flow { task, established: 1, ..Flow::default() };
    if *other == client {
        // The client itself is the other backend. The connection reaches it from the first
        // backend's address, so it answers to that address. The flow that is added here translates
        // the answer, as that of the client's direction does.
        entry.key.destination = first;
        entry.flow.address = *other;
        entry.flow.action = FlowAction::Retried as u32;
        entry.flow.port = port;
        entry.put();
        return Some(client_port);
    }
    entry.flow.address = first;
    entry.flow.action = FlowAction::VipReply as u32;
    entry.flow.port = client_port;
    for _ in 0..PORT_TRIES {
        let port = (FIRST_PORT + random::below(PORTS) as u16).to_be_bytes();
        entry.key.destination_port = port;
        if entry.put_new() {
            return Some(port);
        }
    }
    None
}

/// Whether a packet to the first backend belongs to the moved connection. A SYN with another
/// sequence number opens a new connection to the first backend.
#[inline(always)]
pub(crate) fn is_retried(packet: &Packet<'_>, flow: &Flow) -> Result<bool, Refusal> {
    if packet.syn()? != Some(Syn::Request) {
        return Ok(flow.established != 0);
    }
    let entry = Entry::of(packet)?;
    let sequence = sequence(packet)?;
    let Some(backend) = found!(ENDPOINTS, &flow.address).filter(|_| sequence == flow.sequence)
    else {
        entry.remove();
        return Ok(false);
    };
    if flow.established == 0 {
        entry.establish();
        reassign_attempt(&entry.key, flow.task);
        recount(packet, backend.stats, flow.task);
    }
    Ok(true)
}

/// Translates an answer to a connection through a VIP.
#[inline(always)]
pub(crate) fn reply(packet: &mut Packet<'_>, flow: &Flow) -> Result<(), Refusal> {
    let (address, port) = (flow.address, flow.port);
    if port != [0; 2] {
        if matches!(packet.verdict()?, Some((Verdict::Refused, _))) {
            // The connection has ended: its port is free.
            Entry::of(packet)?.remove();
        }
        rewrite::port(packet, End::Destination, port)?;
    }
    rewrite::address(packet, End::Source, &address)
}

/// Adds an attempt to the table. Returns 0 if the table has it already: then the SYN is a
/// retransmission.
#[inline(never)]
fn insert_attempt(key: &FlowKey, attempt: &Attempt) -> u64 {
    let Some(entry) = attempt_entry(key) else { return 1 };
    // SAFETY: plain integers of an array's entry. If two CPUs write it at once, the result may be a
    // mixture of two flows. Its sequence number then belongs to neither.
    let known = unsafe { &mut *entry };
    if known.key == *key && known.attempt.sequence == attempt.sequence && known.attempt.stray == 0 {
        return 0;
    }
    *known = AttemptEntry { key: *key, attempt: *attempt };
    1
}

/// The entry at a flow's index, whichever flow has it.
#[inline(always)]
pub(crate) fn attempt_entry(key: &FlowKey) -> Option<*mut AttemptEntry> {
    ATTEMPTS.get_ptr_mut(wrap(attempt_index(key), &LAST_ATTEMPT))
}

/// The attempt of a flow, unless another flow has replaced it.
#[inline(always)]
pub(crate) fn attempt(key: &FlowKey) -> Option<*mut Attempt> {
    let found = find_attempt(key);
    if found.is_null() { None } else { Some(found) }
}

/// Not inlined, so that its callers need less stack. Linux 6.1 counts the stack in steps of 32
/// bytes.
#[inline(never)]
fn find_attempt(key: &FlowKey) -> *mut Attempt {
    let Some(entry) = attempt_entry(key) else { return null_mut() };
    // SAFETY: plain integers of an array's entry.
    unsafe { if (*entry).key == *key { &raw mut (*entry).attempt } else { null_mut() } }
}

/// Records that a SYN, which failed at another task, is now sent to this one.
#[inline(never)]
fn reassign_attempt(key: &FlowKey, task: u64) -> u64 {
    let Some(attempt) = attempt(key) else { return 0 };
    // SAFETY: plain integers of a live value.
    unsafe {
        (*attempt).task = task;
        (*attempt).since = flows::now();
    }
    1
}

/// Compares a SYN with the recorded attempt, and returns its [`SynStatus`]. Ejects a task that did
/// not answer.
#[inline(never)]
fn classify_syn(key: &FlowKey, sequence: u32) -> u64 {
    let Some(attempt) = attempt(key) else { return SynStatus::New as u64 };
    // SAFETY: plain integers of an array's entry.
    let attempt = unsafe { *attempt };
    if attempt.sequence != sequence || attempt.stray != 0 {
        return SynStatus::New as u64;
    }
    if attempt.task == 0 {
        return SynStatus::Pending as u64;
    }
    if attempt.since != 0 {
        if flows::now().saturating_sub(attempt.since) < ANSWER_TIMEOUT {
            return SynStatus::Pending as u64;
        }
        health::eject(attempt.task, attempt.port, attempt.since, Failure::Unanswered);
    }
    SynStatus::Failed as u64
}

/// Returns the record of the socket that sent a packet. The kernel knows the socket until the
/// packet leaves the host. `None` if the socket is not connected through a VIP.
#[inline(always)]
pub(crate) fn socket(packet: &Packet<'_>) -> Option<*mut SocketVip> {
    // SAFETY: a field of the context, read whole; the kernel checks the pointer.
    let socket = unsafe { (&raw const (*packet.skb()).__bindgen_anon_2.sk).read_volatile() };
    records::find(packet.skb().cast(), socket.cast())
}

/// Moves the socket's open connection to the counters of its actual backend.
#[inline(always)]
fn recount(packet: &Packet<'_>, stats: u32, task: u64) {
    let Some(record) = socket(packet) else { return };
    // SAFETY: a live entry. If the socket is closed at this very moment, one connection is counted
    // wrongly.
    let record = unsafe { &mut *record };
    if record.task != 0 && record.task != task {
        counters::active(record.stats, record.task, -1);
        (record.stats, record.task) = (stats, task);
        counters::active(stats, task, 1);
    }
}

#[inline(always)]
pub(crate) fn sequence(packet: &Packet<'_>) -> Result<u32, Refusal> {
    packet.load(packet.transport + TCP_SEQUENCE).map(u32::from_be_bytes)
}
