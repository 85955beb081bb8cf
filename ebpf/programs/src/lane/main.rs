//! The lane: WireGuard's data messages for short TCP segments, made and read without the engine's
//! threads. The engine makes the sessions, and gets all packets that the programs leave alone.
//!
//! ```text
//! ─▶ shoal0, egress: `lane_seal` ─▶ uplink ┄┄ uplink, ingress: `lane_open` ─▶ shoal0, ingress ─▶
//! ```
#![no_std]
#![no_main]
// The target has no atomic operations of its own.
#![feature(asm_experimental_arch)]

mod kernel;
#[path = "../opaque.rs"]
mod opaque;
mod open;
mod seal;
mod work;

use aya_ebpf::{
    bindings::{BPF_F_MMAPABLE, TC_ACT_UNSPEC},
    macros::{classifier, map},
    maps::{Array, HashMap, LpmTrie, RingBuf},
    programs::TcContext,
};
use shoal_maps::lane::{Config, LaneAddress, MAX_ROUTES, MAX_SESSIONS, Session, cipher::Steps};
use work::Cipher;

/// Peers whose demand is counted separately.
const DEMAND_WORDS: u32 = 1_024;
/// Connections in Geneve that can be between their handshake and their first segment at one time.
const FIRST_WORDS: u32 = 1_024;
/// Protocol numbers.
const TCP: u8 = 6;
const UDP: u8 = 17;
/// Type of WireGuard's data messages.
const DATA: u32 = 4;
/// Bytes of an Ethernet header, a UDP header, a data message's header, and its tag.
const ETHERNET: u32 = 14;
const UDP_HEADER: u32 = 8;
const HEADER: u32 = 16;
const TAG: u32 = 16;

#[map]
static LANE_CONFIG: Array<Config> = Array::with_max_entries(1, 0);
/// The peer that has an overlay address.
#[map]
static LANE_ROUTES: LpmTrie<LaneAddress, u32> = LpmTrie::with_max_entries(MAX_ROUTES, 0);
#[map]
static LANE_SESSIONS: Array<Session> = Array::with_max_entries(MAX_SESSIONS, BPF_F_MMAPABLE);
/// Handles of sessions, by peer.
#[map]
static LANE_SENDERS: HashMap<u32, u64> = HashMap::with_max_entries(MAX_SESSIONS, 0);
/// Handles of sessions, by `receiver_key` of their own index and of the first worker's.
#[map]
static LANE_RECEIVERS: HashMap<u32, u64> = HashMap::with_max_entries(2 * MAX_SESSIONS, 0);
/// Packets to each peer that a lane could carry.
#[map]
static LANE_DEMAND: Array<u64> = Array::with_max_entries(DEMAND_WORDS, 0);
/// When each peer last got a segment that gains little, and the ports of its flow.
#[map]
static LANE_LAST: Array<[u64; 2]> = Array::with_max_entries(DEMAND_WORDS, 0);
/// The ports and first sequence numbers of new connections in Geneve.
#[map]
static LANE_FIRST: Array<u64> = Array::with_max_entries(FIRST_WORDS, 0);
/// Peers that are worth a lane. Its size is that of the largest pages.
#[map]
static LANE_WANTED: RingBuf = RingBuf::with_byte_size(65_536, 0);

/// Packets into the tunnel.
#[classifier]
pub fn lane_seal(ctx: TcContext) -> i32 {
    seal::handle(&ctx).unwrap_or(TC_ACT_UNSPEC)
}

/// Packets from the network.
#[classifier]
pub fn lane_open(ctx: TcContext) -> i32 {
    open::handle(&ctx).unwrap_or(TC_ACT_UNSPEC)
}

/// Only tests load this. It runs the cipher on what they have put into the work memory, since
/// published vectors have nonces and associated data that no WireGuard message has.
#[classifier]
pub fn lane_cipher(ctx: TcContext) -> i32 {
    match ctx.load::<[u32; 3]>(ETHERNET as usize) {
        Ok([0, associated, length]) => {
            Cipher.seal(associated, length);
            1
        }
        Ok([_, associated, length]) => Cipher.open(associated, length).into(),
        Err(_) => 0,
    }
}

/// Bytes of an IP header without options.
#[inline(always)]
fn ip_header(is_v6: bool) -> u32 {
    if is_v6 { 40 } else { 20 }
}

/// Adds words for an Internet checksum (RFC 1071), which does not depend on their byte order.
#[inline(always)]
fn sum(words: &[u32]) -> u64 {
    words.iter().map(|word| u64::from(*word)).sum()
}

/// Folds such a sum to 16 bits.
#[inline(always)]
fn fold(sum: u64) -> u32 {
    (0..4).fold(sum, |sum, _| (sum & 0xffff) + (sum >> 16)) as u32 & 0xffff
}

/// Converts 16 bits between the order of the network and that of a word.
#[inline(always)]
fn swap(half: u32) -> u32 {
    (half as u16).swap_bytes().into()
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
