//! The XDP program on the uplink, in the driver where that supports it.
//!
//! It is an object of its own, which is loaded only with `--xdp`. It shares maps with the other
//! programs through their pins.
//!
//! ```text
//! lengths that contradict each other ─> drop
//! source that never comes from outside ─> drop
//! port of a service with transport `direct`, task on another node ─> into Geneve, out again
//! anything else ─> pass to the host and its tcx programs
//! ```
#![no_std]
#![no_main]
// Loads and stores of whole words at any offset, see `wire`.
#![feature(asm_experimental_arch)]

mod choice;
#[path = "../client_lists.rs"]
mod client_lists;
mod flows;
mod maps;
mod send;
mod source;
mod wire;

use aya_ebpf::{
    bindings::xdp_action::{XDP_DROP, XDP_PASS},
    macros::xdp,
    programs::XdpContext,
};
use shoal_maps::DropReason;
use wire::Frame;

/// Why this program does not forward a packet.
#[derive(Clone, Copy)]
pub(crate) enum Refusal {
    /// The packet passes to the host and its tcx programs.
    Pass,
    /// Dropped and counted.
    Drop(DropReason),
}

impl From<DropReason> for Refusal {
    #[inline(always)]
    fn from(reason: DropReason) -> Refusal {
        Refusal::Drop(reason)
    }
}

/// Packets that reach the node from outside.
#[xdp]
pub fn xdp_uplink(ctx: XdpContext) -> u32 {
    match handle(&ctx) {
        Ok(action) => action,
        Err(Refusal::Pass) => XDP_PASS,
        Err(Refusal::Drop(reason)) => {
            maps::dropped(reason);
            XDP_DROP
        }
    }
}

#[inline(always)]
fn handle(ctx: &XdpContext) -> Result<u32, Refusal> {
    let packet = wire::Packet::read(&Frame::of(ctx))?;
    source::check(&packet)?;
    if !packet.has_ports || !choice::is_direct(&packet) || choice::is_kept_out(&packet) {
        return Err(Refusal::Pass);
    }
    let hash = flows::hash(&packet)?;
    let task = flows::task(&packet, hash)?;
    send::to_node(ctx, &packet, hash, task)
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    // Never linked in: the verifier would refuse an endless loop.
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
