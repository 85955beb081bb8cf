//! Programs for benchmarks of the XDP program, in test runs that repeat one packet:
//!
//! - [`plain`] is the baseline: it parses a packet, looks up its connection once and rewrites its destination;
//! - [`vary`] turns the output of the last round into a packet of another connection, without the encapsulation, and
//!   calls the measured program, which would otherwise get its own output.
#![no_std]
#![no_main]

use aya_ebpf::{
    bindings::xdp_action::{XDP_ABORTED, XDP_PASS, XDP_TX},
    helpers::generated::bpf_xdp_adjust_head,
    macros::{map, xdp},
    maps::{Array, LruHashMap, ProgramArray},
    programs::XdpContext,
};

/// Settings of [`vary`]; user space has the same layout.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Variation {
    /// Number of connections, used in turn; a power of two.
    pub flows: u32,
    /// Number of ports, used in turn; a power of two. They are every 16th port from `port` on.
    pub services: u32,
    /// The first port.
    pub port: u32,
    /// Rounds so far.
    pub round: u32,
}

#[map]
static VARIATION: Array<Variation> = Array::with_max_entries(1, 0);
/// The measured program.
#[map]
static MEASURED: ProgramArray = ProgramArray::with_max_entries(1, 0);
/// Connections known to [`plain`]: addresses and ports, with their new destination.
#[map]
static KNOWN: LruHashMap<[u32; 4], u32> = LruHashMap::with_max_entries(1_024, 0);

/// Offsets in an Ethernet frame with IPv4 and TCP.
const ETHERTYPE: usize = 12;
const HEADER_CHECKSUM: usize = 24;
const SOURCE: usize = 26;
const DESTINATION: usize = 30;
const PORTS: usize = 34;
const CHECKSUM: usize = 50;
/// Bytes of such a frame without data, and of the headers it gets.
const FRAME: usize = 54;
const OVERHEAD: usize = 36;

/// Parses, looks up, rewrites.
#[xdp]
pub fn plain(ctx: XdpContext) -> u32 {
    let start = ctx.data();
    if start + FRAME > ctx.data_end() {
        return XDP_PASS;
    }
    // SAFETY: all offsets are within the bounds just checked. Words are read in halves, which are
    // aligned.
    unsafe {
        let half = |at: usize| ((start + at) as *const u16).read();
        let word = |at: usize| u32::from(half(at)) | u32::from(half(at + 2)) << 16;
        if half(ETHERTYPE) != 0x0008 {
            return XDP_PASS;
        }
        let (old, key) = (word(DESTINATION), [word(SOURCE), word(DESTINATION), word(PORTS), 6]);
        let Some(new) = KNOWN.get(&key).copied() else { return XDP_PASS };
        // RFC 1624, equation 3, for the halves of an address.
        let changed = |sum: u16| {
            let sum = u32::from(!sum)
                + u32::from(!(old as u16))
                + u32::from(!((old >> 16) as u16))
                + (new & 0xffff)
                + (new >> 16);
            let sum = (sum & 0xffff) + (sum >> 16);
            !((sum & 0xffff) + (sum >> 16)) as u16
        };
        let put = |at: usize, half: u16| ((start + at) as *mut u16).write(half);
        put(HEADER_CHECKSUM, changed(half(HEADER_CHECKSUM)));
        put(CHECKSUM, changed(half(CHECKSUM)));
        // The new destination is the old one, so that the next round finds the same connection.
        put(DESTINATION, new as u16);
        put(DESTINATION + 2, (new >> 16) as u16);
    }
    XDP_TX
}

/// Makes the next packet and calls the measured program.
#[xdp]
pub fn vary(ctx: XdpContext) -> u32 {
    let Some(variation) = VARIATION.get_ptr_mut(0) else { return XDP_ABORTED };
    // SAFETY: one run at a time uses it.
    let Variation { flows, services, port, round } = unsafe { *variation };
    let has_grown = ctx.data() + FRAME + OVERHEAD <= ctx.data_end();
    // SAFETY: the helper takes the bytes off or fails.
    if has_grown && unsafe { bpf_xdp_adjust_head(ctx.ctx, OVERHEAD as i32) } != 0 {
        return XDP_ABORTED;
    }
    let start = ctx.data();
    if start + FRAME > ctx.data_end() {
        return XDP_ABORTED;
    }
    let flow = round & (flows - 1);
    let service = port as u16 + (round & (services - 1)) as u16 * 16;
    // SAFETY: within the bounds just checked, and halves are aligned. Only one run at a time
    // changes the number.
    unsafe {
        (*variation).round = round.wrapping_add(1);
        let put = |at: usize, half: u16| ((start + at) as *mut u16).write(half);
        put(ETHERTYPE, 0x0008);
        // Only the last two bytes change: the source stays in the benchmark's client network.
        put(SOURCE + 2, flow as u16);
        put(PORTS, (flow >> 16) as u16);
        put(PORTS + 2, service.to_be());
        MEASURED.tail_call(&ctx, 0);
    }
    XDP_ABORTED
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
