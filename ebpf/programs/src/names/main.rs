//! Answers of a container's name server, given by the kernel.
//!
//! The program is attached to the outgoing packets of the container's loopback device. It turns a
//! query into its response, which the device then delivers to the client. The name server stores
//! its answers here. It receives all other packets: queries without a stored answer, and unusual
//! ones.
//!
//! ```text
//! client ─▶ lo, query to 127.0.0.11:53 ─┬─ answer known ─▶ response ─▶ client
//!                                       └─ else ─▶ name server, at another port (`port.rs`)
//! ```
#![no_std]
#![no_main]
// Keeps bounds where the verifier sees them, see `clamp_from_one`.
#![feature(asm_experimental_arch)]

mod message;
mod port;

use aya_ebpf::{
    bindings::{__sk_buff, BPF_F_CURRENT_NETNS, BPF_F_NO_PREALLOC, TC_ACT_SHOT, TC_ACT_UNSPEC},
    btf_maps::SkStorage,
    helpers::generated::{
        bpf_sk_lookup_udp, bpf_sk_release, bpf_sk_storage_get, bpf_skb_change_tail,
    },
    macros::{btf_map, classifier, map},
    maps::{Array, HashMap, PerCpuArray},
    programs::TcContext,
};
use message::{
    ETHERNET, Ends, Headers, QUESTION, clamp_from_one, load, load_up_to, store, store_up_to,
};
use port::{Ipv4, SOCKET_PORT};
use shoal_maps::{
    DNSSEC_OK, MAX_ANSWER_RECORDS, MAX_ANSWERED_NAME, MAX_NAME_ANSWERS, NameAnswer, NameKey,
    OPT_FLAGS, OPT_LENGTH, lower_case,
};

/// Id of the container's networks, stored with the socket of its name server. After the name server
/// has ended there is no socket, so queries are no longer answered here.
#[btf_map]
static NAME_SERVERS: SkStorage<u64> = SkStorage::new();
/// Number of the current name table.
#[map]
static NAME_TABLE: Array<u64> = Array::with_max_entries(1, 0);
#[map]
static NAME_ANSWERS: HashMap<NameKey, NameAnswer> =
    HashMap::with_max_entries(MAX_NAME_ANSWERS, BPF_F_NO_PREALLOC);
/// Number of answered queries.
#[map]
static NAME_COUNT: PerCpuArray<u64> = PerCpuArray::with_max_entries(1, 0);

/// Length of type and class, which follow the name in a question (RFC 1035, section 4.1.2).
const KIND_CLASS: u32 = 4;

/// Answers one packet, if it is a query with a known answer. Otherwise translates its port.
#[classifier]
pub fn answer_names(ctx: TcContext) -> i32 {
    let skb = ctx.skb.skb;
    let Some(ip) = load(skb, ETHERNET).filter(Ipv4::involves_name_server) else {
        return TC_ACT_UNSPEC;
    };
    if let Some(verdict) = handle(skb) {
        return verdict;
    }
    port::translate(skb, &ip);
    TC_ACT_UNSPEC
}

/// `None`: the packet is unchanged.
#[inline(always)]
fn handle(skb: *mut __sk_buff) -> Option<i32> {
    let mut headers: Headers = load(skb, ETHERNET)?;
    // SAFETY: the context is valid for the run of the program.
    let length = unsafe { (&raw const (*skb).len).read_volatile() };
    if !headers.is_query(length) {
        return None;
    }
    // The OPT record of a client with EDNS is last in the message.
    let (mut opt_length, mut opt_flags) = (0, 0);
    if headers.has_opt() {
        let opt: [u8; OPT_LENGTH] = load(skb, length.wrapping_sub(OPT_LENGTH as u32))?;
        if !message::is_plain_opt(&opt) {
            return None;
        }
        (opt_length, opt_flags) = (OPT_LENGTH as u32, opt[OPT_FLAGS] & DNSSEC_OK);
    }
    // Everything between the headers and the type is read as the name. If the message contains
    // anything else, the result is no valid name, and no entry matches.
    let after_name = length.wrapping_sub(opt_length + KIND_CLASS);
    let name_length = after_name.wrapping_sub(QUESTION);
    let mut key = NameKey {
        table: *NAME_TABLE.get(0)?,
        networks: networks(skb, headers.ends)?,
        kind_class: load(skb, after_name)?,
        length: name_length,
        name: [0; MAX_ANSWERED_NAME / 8],
    };
    // A longer name is truncated. No entry matches, since the key also has the full length.
    let read = clamp_from_one(name_length, MAX_ANSWERED_NAME as u32);
    load_up_to(skb, QUESTION, key.name.as_mut_ptr().cast(), read)?;
    for word in &mut key.name {
        *word = lower_case(*word);
    }
    // SAFETY: plain integers: any bytes are a valid value.
    let answer = unsafe { NAME_ANSWERS.get(&key) }?;

    let records = after_name + KIND_CLASS;
    let opt = records + u32::from(answer.length);
    let end = opt + opt_length;
    // SAFETY: the helper makes the packet that long or fails.
    if unsafe { bpf_skb_change_tail(skb, end, 0) } != 0 {
        return None;
    }
    headers.answer(end, answer, opt_length != 0);
    // From here on the packet is no query any more. If something fails, the client repeats it.
    let written = write(skb, &headers, answer, records, opt, opt_length, opt_flags);
    // The kernel reuses a removed entry at once. Then the answer may be that of another name.
    // SAFETY: as above.
    let same = unsafe { NAME_ANSWERS.get(&key) }.is_some_and(|now| core::ptr::eq(now, answer));
    if written.is_none() || !same {
        return Some(TC_ACT_SHOT as i32);
    }
    if let Some(count) = NAME_COUNT.get_ptr_mut(0) {
        // SAFETY: this CPU's own entry, and packet programs of one CPU do not interrupt each other.
        unsafe { *count += 1 }
    }
    Some(TC_ACT_UNSPEC)
}

/// The networks of the container whose name server a query is for. `None` if there is no server.
#[inline(always)]
fn networks(skb: *mut __sk_buff, mut ends: Ends) -> Option<u64> {
    ends.destination_port = SOCKET_PORT.to_be_bytes();
    let ends = &raw mut ends;
    let size = size_of::<Ends>() as u32;
    let namespace = BPF_F_CURRENT_NETNS as u64;
    // SAFETY: the two ends have the layout of `struct bpf_sock_tuple` for IPv4. The socket is
    // released once, after its last use.
    unsafe {
        let socket = bpf_sk_lookup_udp(skb.cast(), ends.cast(), size, namespace, 0);
        if socket.is_null() {
            return None;
        }
        let map = (&raw const NAME_SERVERS).cast_mut().cast();
        let stored = bpf_sk_storage_get(map, socket.cast(), core::ptr::null_mut(), 0);
        // An id is never zero.
        let networks = if stored.is_null() { 0 } else { stored.cast::<u64>().read_volatile() };
        bpf_sk_release(socket.cast());
        (networks != 0).then_some(networks)
    }
}

/// Writes the response. `records` and `opt` are the offsets of the records and of the OPT record.
#[inline(always)]
fn write(
    skb: *mut __sk_buff,
    headers: &Headers,
    answer: &NameAnswer,
    records: u32,
    opt: u32,
    opt_length: u32,
    opt_flags: u8,
) -> Option<()> {
    // As in the name server, the query's id selects the address that comes first.
    let first = u32::from(headers.id()).checked_rem(answer.addresses.into()).unwrap_or(0);
    let start = (first * u32::from(answer.address_length)) & (MAX_ANSWER_RECORDS as u32 - 1);
    let count = clamp_from_one(answer.length.into(), MAX_ANSWER_RECORDS as u32);
    // SAFETY: `start` is less than half the length of `records`.
    let from = unsafe { answer.records.as_ptr().add(start as usize) };
    store_up_to(skb, records, from, count)?;
    if opt_length != 0 {
        let mut record = answer.opt;
        record[OPT_FLAGS] |= opt_flags;
        store(skb, opt, &record)?;
    }
    store(skb, ETHERNET, headers)
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    // Never linked in: the verifier would refuse an endless loop.
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
