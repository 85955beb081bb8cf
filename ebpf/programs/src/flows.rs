//! The flow tables.
//!
//! ```text
//! client's first packet ─▶ HALF_OPEN ── answer ─▶ its sequence number is recorded
//!                              │ the client acknowledges that number (UDP: sends again)
//!                              ▼
//!                            FLOWS ── FIN, RST ─▶ short-lived
//! ```
//!
//! So a flood of first packets evicts only entries of `HALF_OPEN`, whatever the packets' source.
//! The idle timeout depends on the state ([`shoal_maps::connection_state`]). Expired entries are
//! ignored.
use aya_ebpf::{
    bindings::{__sk_buff, BPF_NOEXIST},
    helpers::generated::{bpf_ktime_get_coarse_ns, bpf_skb_load_bytes},
    macros::map,
    maps::{Array, PerCpuArray},
};
use shoal_maps::{
    DropReason, Flow, FlowAction, FlowKey, TCP_ACK, TCP_EVENTS, TCP_RST, TCP_SYN, choose_mask,
    connection_state, masked_port, next_state_flags, rank_mask, reverse_key, state_flags,
};

use crate::{
    Refusal,
    flow_tables::{Table, has_mirror, mirror},
    maps::{FLOW_TIMEOUTS, FLOWS, HALF_OPEN},
    packet::{Packet, TCP, TCP_ACKNOWLEDGEMENT, TCP_SEQUENCE},
};

/// Minimum interval between two writes of a flow's time, ns, so that CPUs do not contend for its
/// cache line. Expiry is checked at the same interval, since no timeout is shorter.
const TOUCH_INTERVAL: u64 = 1_000_000_000;
/// Maximum distance of a client's first acknowledgement from the answer's sequence number: the
/// bytes of data that an answer may contain. One forged acknowledgement in 65,536 is within this
/// distance.
const MAX_ANSWER: u32 = 65_535;
/// Flag above an encoded mask: the flow is half-open, and the packet's acknowledgement number
/// decides whether it stays so.
const MAY_ACKNOWLEDGE: i32 = 1 << 16;

/// Working memory of the packet programs. They run with softirqs off, one at a time on a CPU, and
/// their stack of 512 bytes is too small for this. Its content is valid for one run.
#[map]
static SCRATCH: PerCpuArray<Entry> = PerCpuArray::with_max_entries(1, 0);
/// Key of the opposite direction's entry.
#[map]
static SCRATCH_REVERSE: PerCpuArray<FlowKey> = PerCpuArray::with_max_entries(1, 0);
/// Whether these programs have masked a client's port. Until then a SYN saves ten look-ups, each of
/// which misses the CPU's caches.
#[map]
static ANY_MASKED: Array<u32> = Array::with_max_entries(1, 0);

/// An entry of the tables, to be looked up or inserted.
#[repr(C)]
pub(crate) struct Entry {
    pub(crate) key: FlowKey,
    pub(crate) flow: Flow,
}

impl Entry {
    /// The entry of the packet's own direction. There is only one [`Entry`] at a time: this call
    /// replaces the key of the last one.
    #[inline(always)]
    pub(crate) fn of(packet: &Packet<'_>) -> Result<&'static mut Entry, Refusal> {
        let entry = Entry::scratch()?;
        entry.key = FlowKey {
            source: packet.source,
            destination: packet.destination,
            source_port: packet.source_port,
            destination_port: packet.destination_port,
            protocol: packet.protocol,
            pad: [0; 3],
        };
        Ok(entry)
    }

    /// The entry of the opposite direction. This call replaces the key of the last [`Entry`], too.
    #[inline(always)]
    pub(crate) fn answering(packet: &Packet<'_>) -> Result<&'static mut Entry, Refusal> {
        let entry = Entry::scratch()?;
        entry.key = FlowKey {
            source: packet.destination,
            destination: packet.source,
            source_port: packet.destination_port,
            destination_port: packet.source_port,
            protocol: packet.protocol,
            pad: [0; 3],
        };
        Ok(entry)
    }

    /// Looks up the flow and marks it as used; `None` if it has expired.
    #[inline(always)]
    pub(crate) fn find(&self) -> Option<&'static Flow> {
        unexpired(FLOWS.get_ptr_mut(&self.key)?, Table::Flows)
    }

    /// Looks up a flow that was not in `FLOWS`, for a packet with these flags of TCP, and marks it
    /// as used; `None` if it has expired. Another CPU may have promoted it since that look-up: the
    /// end of a handshake and the first data often travel side by side.
    #[inline(always)]
    pub(crate) fn find_half_open(&self, flags: u8) -> Option<&'static Flow> {
        match HALF_OPEN.get_ptr_mut(&self.key) {
            Some(slot) => unexpired(slot, Table::HalfOpen),
            None if flags & TCP_SYN == 0 => self.find(),
            None => None,
        }
    }

    /// Looks up the flow in `FLOWS` and then in `HALF_OPEN`, and marks it as used.
    #[inline(always)]
    pub(crate) fn find_anywhere(&self) -> Option<&'static Flow> {
        self.find().or_else(|| self.find_half_open(0))
    }

    /// Looks up the flow of a packet and updates its state. Only packets with SYN or RST are also
    /// looked up in `HALF_OPEN`. So an ordinary packet without a flow costs one look-up.
    #[inline(always)]
    pub(crate) fn track(&self, packet: &Packet<'_>) -> Result<Option<&'static Flow>, Refusal> {
        if let Some(flow) = self.find() {
            self.update_state(flow, packet.flags, !answers(flow));
            return Ok(Some(flow));
        }
        if packet.flags & (TCP_SYN | TCP_RST) == 0 {
            return Ok(None);
        }
        self.track_half_open(packet)
    }

    /// Looks up the flow of a packet in `HALF_OPEN` only, and records a backend's answer.
    #[inline(always)]
    pub(crate) fn track_half_open(
        &self,
        packet: &Packet<'_>,
    ) -> Result<Option<&'static Flow>, Refusal> {
        let Some(flow) = self.find_half_open(packet.flags) else { return Ok(None) };
        // If a task is its own backend, the flow of its answers has the same action as that of its
        // requests.
        if answers(flow) || packet.flags & (TCP_SYN | TCP_ACK) == TCP_SYN | TCP_ACK {
            let sequence = match packet.protocol {
                TCP if !packet.later => packet.load(packet.transport + TCP_SEQUENCE)?,
                _ => [0; 4],
            };
            shoal_flow_answered(u32::from_be_bytes(sequence), packet.flags.into());
        }
        Ok(Some(flow))
    }

    /// Updates the state of the flow, whose entry this is, for a packet. A client's SYN does not
    /// affect the existing connection.
    #[inline(always)]
    pub(crate) fn update_state(&self, flow: &Flow, flags: u8, client: bool) {
        let open = flow.state_flags & !state_flags::FIRST == state_flags::OPEN;
        if open && flags & TCP_EVENTS == 0 || client && flags & TCP_SYN != 0 {
            return;
        }
        if next_state_flags(flow.state_flags, client, flags) != flow.state_flags {
            shoal_flow_advance(flags.into(), client.into());
        }
    }

    /// Adds this entry, the flow of the answers to a client's packet, unless it exists. Returns the
    /// mask for the client's port on the way to the task ([`masked_port`]). Returns `None` if the
    /// task could not distinguish the connection from others of the client.
    #[inline(always)]
    pub(crate) fn expect_answers(&self, packet: &Packet<'_>) -> Option<u8> {
        let expected = shoal_flow_expect(packet.flags.into());
        if expected & MAY_ACKNOWLEDGE != 0 && !packet.later {
            read_acknowledgement(packet.skb(), packet.transport);
        }
        mask_of(expected & !MAY_ACKNOWLEDGE)
    }

    /// Returns the same mask as [`Entry::expect_answers`], and adds no flow. Only the key, and the
    /// published address and port, must be set.
    #[inline(always)]
    pub(crate) fn find_port_mask(&self) -> Option<u8> {
        mask_of(shoal_flow_port_mask(0))
    }

    /// Inserts or replaces the flow. A full table evicts others. An insertion can fail, as
    /// without memory. Then the flow's next packet causes another attempt. A flow
    /// without state flags counts as open.
    #[inline(always)]
    pub(crate) fn put(&mut self) {
        shoal_flow_put(0);
    }

    /// Inserts the flow unless there is one; returns whether it did.
    #[inline(always)]
    pub(crate) fn put_new(&mut self) -> bool {
        shoal_flow_put(BPF_NOEXIST) != 0
    }

    /// Inserts the flow into `HALF_OPEN`.
    #[inline(always)]
    pub(crate) fn put_half_open(&mut self) {
        shoal_flow_put_half_open(0);
    }

    /// Inserts a container's flow at its first packet. A UDP flow goes to `FLOWS` at once.
    /// Otherwise its answers could be in either table, and every datagram between containers would
    /// need a second look-up.
    #[inline(always)]
    pub(crate) fn begin(&mut self) {
        if self.key.protocol == TCP {
            self.remove();
            self.put_half_open();
        } else {
            self.flow.state_flags = state_flags::FIRST;
            self.put();
        }
    }

    /// Moves the flow from `HALF_OPEN` to `FLOWS`, with its opposite direction if the entry
    /// determines it.
    #[inline(always)]
    pub(crate) fn promote(&self) {
        shoal_flow_promote(0);
    }

    /// Removes the flow.
    #[inline(always)]
    pub(crate) fn remove(&self) {
        Table::Flows.remove(&self.key);
    }

    /// Removes the flow from both tables.
    #[inline(always)]
    pub(crate) fn remove_everywhere(&self) {
        self.remove();
        Table::HalfOpen.remove(&self.key);
    }

    /// Records that the client has retransmitted its SYN, for [`FlowAction::Retried`].
    #[inline(always)]
    pub(crate) fn establish(&self) {
        if let Some(slot) = FLOWS.get_ptr_mut(&self.key) {
            // SAFETY: one byte of a plain value; writing to an entry that is evicted meanwhile is
            // harmless.
            let flow = unsafe { &mut *slot };
            flow.established = 1;
            mirror(&self.key, flow);
        }
    }

    #[inline(always)]
    fn scratch() -> Result<&'static mut Entry, Refusal> {
        // An array's entry always exists, but the verifier requires the check.
        scratch().ok_or(Refusal::Drop(DropReason::Helper))
    }
}

#[inline(always)]
pub(crate) fn scratch() -> Option<&'static mut Entry> {
    // SAFETY: this CPU's own, and only one is in use at a time.
    SCRATCH.get_ptr_mut(0).map(|slot| unsafe { &mut *slot })
}

/// Whether a flow has expired. For flows that were looked up without marking them as used.
#[inline(always)]
pub(crate) fn has_expired(flow: &Flow, protocol: u8) -> bool {
    let limit = FLOW_TIMEOUTS.get(connection_state(protocol == TCP, flow.state_flags) as u32);
    limit.is_some_and(|limit| *limit != 0 && now().saturating_sub(flow.seen) > *limit)
}

/// Marks the flow that was found for the current entry as used, and returns it unless it has
/// expired.
#[inline(always)]
fn unexpired(slot: *mut Flow, table: Table) -> Option<&'static Flow> {
    // SAFETY: plain integers: any bytes are a valid value.
    let flow = unsafe { &*slot };
    if now().saturating_sub(flow.seen) > TOUCH_INTERVAL && shoal_flow_touch(table as u32) == 0 {
        return None;
    }
    Some(flow)
}

/// Whether a client's packet acknowledges the answer to a half-open flow.
#[inline(always)]
pub(crate) fn confirms(packet: &Packet<'_>, flow: &Flow) -> bool {
    follows_answer(packet.flags, flow)
        && (packet.protocol != TCP
            || !packet.later
                && acknowledgement(packet.skb(), packet.transport)
                    .is_some_and(|number| acknowledges(number, flow)))
}

/// Whether a client's packet with these flags of TCP can be one after the flow's answer.
#[inline(always)]
fn follows_answer(flags: u8, flow: &Flow) -> bool {
    flow.state_flags & state_flags::ANSWERED != 0 && flags & (TCP_SYN | TCP_RST) == 0
}

#[inline(always)]
fn acknowledges(number: u32, flow: &Flow) -> bool {
    number.wrapping_sub(flow.sequence) <= MAX_ANSWER
}

/// Reads the acknowledgement number of the TCP header at an offset.
#[inline(always)]
fn acknowledgement(skb: *mut __sk_buff, transport: u32) -> Option<u32> {
    let (at, mut number) = (transport + TCP_ACKNOWLEDGEMENT, [0_u8; 4]);
    // SAFETY: the helper checks the bounds of the packet and fills the value or fails.
    let refused = unsafe { bpf_skb_load_bytes(skb.cast(), at, number.as_mut_ptr().cast(), 4) };
    (refused == 0).then_some(u32::from_be_bytes(number))
}

/// The part of [`Entry::expect_answers`] that reads the packet, which a global function cannot. Not
/// inlined, so that its callers need no stack for it.
#[inline(never)]
fn read_acknowledgement(skb: *mut __sk_buff, transport: u32) {
    if let Some(number) = acknowledgement(skb, transport) {
        shoal_flow_acknowledged(number);
    }
}

/// Whether the flow has an action.
#[inline(always)]
pub(crate) fn is(flow: &Flow, action: FlowAction) -> bool {
    flow.action == action as u32
}

/// Whether the flow's packets come from a backend.
#[inline(always)]
fn answers(flow: &Flow) -> bool {
    is(flow, FlowAction::MeshReply)
        || is(flow, FlowAction::MeshReturn)
        || is(flow, FlowAction::VipReply)
        || is(flow, FlowAction::Unmasquerade)
}

/// Whether the packets of both flows are translated in the same way.
#[inline(always)]
fn has_same_target(flow: &Flow, wanted: &Flow) -> bool {
    flow.action == wanted.action
        && flow.ingress_task == wanted.ingress_task
        && flow.task == wanted.task
        && flow.port == wanted.port
        && flow.established == wanted.established
        && flow.node == wanted.node
        && flow.address == wanted.address
}

/// Looks up a flow in both tables without marking it as used. An expired entry in one table may hide
/// a newer one in the other. `HALF_OPEN` is read first, so that a promotion meanwhile hides nothing.
#[inline(always)]
fn holder(key: &FlowKey) -> Option<&'static Flow> {
    let live = |table| lookup(key, table).filter(|flow| !has_expired(flow, key.protocol));
    let half_open = live(Table::HalfOpen);
    Some(live(Table::Flows).or(half_open)?)
}

/// Decodes a mask returned by a global function: 0 is `None`, others are the mask plus 1.
#[inline(always)]
fn mask_of(number: i32) -> Option<u8> {
    if number == 0 { None } else { Some((number - 1) as u8) }
}

#[inline(always)]
fn lookup(key: &FlowKey, table: Table) -> Option<&'static mut Flow> {
    let slot = match table {
        Table::Flows => FLOWS.get_ptr_mut(key),
        Table::HalfOpen => HALF_OPEN.get_ptr_mut(key),
    };
    // SAFETY: plain integers: any bytes are a valid value. Writing to an entry that is evicted
    // meanwhile is harmless.
    slot.map(|slot| unsafe { &mut *slot })
}

/// The opposite direction of the current entry, in the same table.
#[inline(always)]
fn lookup_reverse(entry: &Entry, flow: &Flow, table: Table) -> Option<&'static mut Flow> {
    // SAFETY: this CPU's own, and only one is in use at a time.
    let key = unsafe { &mut *SCRATCH_REVERSE.get_ptr_mut(0)? };
    if reverse_key(&entry.key, flow, key) { lookup(key, table) } else { None }
}

/// Mirrors a change of the flow that [`lookup_reverse`] has returned.
#[inline(always)]
fn mirror_reverse(flow: &Flow) {
    if has_mirror()
        && let Some(key) = SCRATCH_REVERSE.get(0)
    {
        mirror(key, flow);
    }
}

// Work that is done once a second, or a few times for each connection, is in global functions. The
// verifier checks each of them once for all callers. They use the current entry and take only
// numbers. Linux 6.1 requires that they return a number.

/// Inserts the current entry into `FLOWS`. Returns 0 if it did not.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_put(flags: u32) -> i32 {
    let Some(Entry { key, flow }) = scratch() else { return 0 };
    flow.seen = now();
    if flow.state_flags == 0 {
        flow.state_flags = state_flags::OPEN;
    }
    Table::Flows.insert(key, flow, flags).into()
}

/// Inserts the current entry into `HALF_OPEN`. Returns 0 if it did not.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_put_half_open(flags: u32) -> i32 {
    let Some(Entry { key, flow }) = scratch() else { return 0 };
    flow.seen = now();
    flow.state_flags = state_flags::FIRST;
    Table::HalfOpen.insert(key, flow, flags).into()
}

/// Marks the flow as used, with its opposite direction. Returns 0 if it has expired.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_touch(table: u32) -> i32 {
    let table = if table == 0 { Table::Flows } else { Table::HalfOpen };
    let Some(entry) = scratch() else { return 0 };
    let Some(flow) = lookup(&entry.key, table) else { return 0 };
    let now = now();
    let state = connection_state(entry.key.protocol == TCP, flow.state_flags) as u32;
    if let Some(limit) = FLOW_TIMEOUTS.get(state)
        && *limit != 0
        && now.saturating_sub(flow.seen) > *limit
    {
        return 0;
    }
    flow.seen = now;
    if let Some(other) = lookup_reverse(entry, flow, table) {
        other.seen = now;
    }
    1
}

/// Updates the state flags of an open flow for a packet, in both directions.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_advance(flags: u32, client: u32) -> i32 {
    let Some(entry) = scratch() else { return 0 };
    let Some(flow) = lookup(&entry.key, Table::Flows) else { return 0 };
    flow.state_flags = next_state_flags(flow.state_flags, client != 0, flags as u8);
    if let Some(other) = lookup_reverse(entry, flow, Table::Flows) {
        other.state_flags = flow.state_flags;
        mirror_reverse(other);
    }
    mirror(&entry.key, flow);
    1
}

/// Records that the firewall has let a packet out of an interface. The current entry is that of its
/// answers.
#[unsafe(no_mangle)]
#[inline(never)]
pub(crate) extern "C" fn shoal_flow_admit(ifindex: u32) -> i32 {
    let Some(entry) = scratch() else { return 0 };
    let Some(answers) = lookup(&entry.key, Table::Flows) else { return 0 };
    let Some(flow) = lookup_reverse(entry, answers, Table::Flows) else { return 0 };
    if is(flow, FlowAction::Masquerade) && flow.ingress_task == ifindex {
        flow.sequence = 0;
        mirror_reverse(flow);
    }
    1
}

/// Records a backend's answer to a half-open flow, in both directions.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_answered(sequence: u32, flags: u32) -> i32 {
    let flags = flags as u8;
    let Some(entry) = scratch() else { return 0 };
    let Some(flow) = lookup(&entry.key, Table::HalfOpen) else { return 0 };
    if flags & TCP_SYN != 0 || flow.state_flags & state_flags::ANSWERED == 0 {
        flow.sequence = sequence;
    }
    flow.state_flags = next_state_flags(flow.state_flags, false, flags);
    if let Some(other) = lookup_reverse(entry, flow, Table::HalfOpen) {
        other.sequence = flow.sequence;
        other.state_flags = flow.state_flags;
    }
    1
}

/// Moves a flow from `HALF_OPEN` to `FLOWS`. Its opposite direction goes first, so that a packet
/// which another CPU finds open has its answer's flow. After a failure the next packet tries again.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_promote(_: u32) -> i32 {
    let Some(entry) = scratch() else { return 0 };
    let Some(flow) = lookup(&entry.key, Table::HalfOpen) else { return 0 };
    if let Some(other) = lookup_reverse(entry, flow, Table::HalfOpen)
        && let Some(key) = SCRATCH_REVERSE.get_ptr_mut(0)
    {
        other.state_flags |= state_flags::OPEN;
        // SAFETY: this CPU's own, written by the look-up.
        let key = unsafe { &*key };
        if !Table::Flows.insert(key, other, 0) {
            return 0;
        }
        Table::HalfOpen.remove(key);
    }
    flow.state_flags |= state_flags::OPEN;
    if !Table::Flows.insert(&entry.key, flow, 0) {
        return 0;
    }
    Table::HalfOpen.remove(&entry.key);
    1
}

/// Chooses the port by which the task sees the client. The current entry is the flow of the
/// answers. The client keeps its own port, unless another of its connections uses that port. Then
/// the port is masked. Returns the mask as [`mask_of`] decodes it.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_port_mask(opens: u32) -> i32 {
    let is_tcp = scratch().is_some_and(|entry| entry.key.protocol == TCP);
    let rank = |nth| shoal_flow_rank_mask(opens, nth);
    let Some(mask) = choose_mask(is_tcp, opens != 0, note_mask(0), rank) else { return 0 };
    note_mask(mask);
    let Some(Entry { key, flow }) = scratch() else { return 0 };
    flow.established = mask;
    key.destination_port = masked_port(key.destination_port, mask);
    i32::from(mask) + 1
}

/// Records that a packet has got this mask. Returns whether any has got one other than zero.
#[inline(always)]
fn note_mask(mask: u8) -> bool {
    let Some(any) = ANY_MASKED.get_ptr_mut(0) else { return true };
    // SAFETY: a plain integer, to which all CPUs write the same value.
    unsafe {
        if mask != 0 && *any == 0 {
            *any = 1;
        }
        *any != 0
    }
}

/// Calls [`rank_mask`] for the current entry.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_rank_mask(opens: u32, nth: u32) -> u32 {
    let Some(Entry { key, flow }) = scratch() else { return u32::MAX };
    let own = key.destination_port;
    let rank = rank_mask(flow, own, opens != 0, nth, |candidate| {
        key.destination_port = candidate;
        holder(key)
    });
    // SAFETY: it is a local variable. Read in this way it takes 2 bytes of the stack instead of 16,
    // which Linux 6.1 does not have here.
    key.destination_port = unsafe { (&raw const own).read_volatile() };
    rank
}

/// See [`Entry::expect_answers`]. The result may have the flag [`MAY_ACKNOWLEDGE`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_expect(flags: u32) -> i32 {
    let flags = flags as u8;
    let opens = flags & (TCP_SYN | TCP_ACK) == TCP_SYN;
    let Some(entry) = scratch() else { return 0 };
    // The usual case: the packet belongs to an open connection, and the client's port is not
    // masked.
    if let Some(slot) = FLOWS.get_ptr_mut(&entry.key) {
        // SAFETY: plain integers: any bytes are a valid value.
        let known = unsafe { &*slot };
        if has_same_target(known, &entry.flow)
            && !(opens && known.state_flags & state_flags::ENDING != 0)
            && let Some(flow) = unexpired(slot, Table::Flows)
        {
            entry.update_state(flow, flags, true);
            return 1;
        }
    }
    let encoded_mask = match is(&entry.flow, FlowAction::MeshReply) {
        true => shoal_flow_port_mask(opens.into()),
        false => 1,
    };
    if encoded_mask == 0 {
        return 0;
    }
    if let Some(flow) = entry.find() {
        if has_same_target(flow, &entry.flow)
            && !(opens && flow.state_flags & state_flags::ENDING != 0)
        {
            entry.update_state(flow, flags, true);
            return encoded_mask;
        }
        entry.remove();
    } else if let Some(flow) = entry.find_half_open(flags)
        && has_same_target(flow, &entry.flow)
        && !(opens && flow.state_flags & state_flags::ENDING != 0)
    {
        if follows_answer(flags, flow) {
            if entry.key.protocol == TCP {
                return encoded_mask | MAY_ACKNOWLEDGE;
            }
            entry.promote();
        }
        return encoded_mask;
    }
    entry.put_half_open();
    encoded_mask
}

/// Promotes the current entry if the client acknowledges the answer that it has recorded.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_flow_acknowledged(number: u32) -> i32 {
    let Some(entry) = scratch() else { return 0 };
    let Some(flow) = lookup(&entry.key, Table::HalfOpen) else { return 0 };
    if acknowledges(number, flow) {
        entry.promote();
    }
    1
}

/// Monotonic time, ns, with the resolution of the timer tick.
#[inline(always)]
pub(crate) fn now() -> u64 {
    // SAFETY: no arguments, no effects.
    unsafe { bpf_ktime_get_coarse_ns() }
}
