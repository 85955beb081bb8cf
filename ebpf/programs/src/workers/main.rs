//! Distribution of packets over the worker threads of the overlay engine. Each worker has a queue of
//! the overlay device and a socket at the node's WireGuard port. A flow must stay on one worker, or
//! its packets are reordered.
#![no_std]
#![no_main]

use aya_ebpf::{macros::socket_filter, programs::SkBuffContext};
use shoal_maps::{
    Address, GENEVE_PORT, LABEL_V4, LABEL_V6, LABELLED_V4, LABELLED_V6, Label, worker_byte_offset,
    worker_hash, worker_of_index,
};

/// Protocol numbers.
const TCP: u8 = 6;
const UDP: u8 = 17;
/// Type of a handshake initiation, which the handshake thread receives.
const INITIATION: u8 = 1;

/// Selects the queue for a packet that the kernel sends into the overlay device. The kernel takes
/// the result modulo the number of queues. The driver's own choice moves a flow to the queue of its
/// answers. If both nodes did that, they would move the flow again and again.
#[socket_filter]
pub fn worker_queue(ctx: SkBuffContext) -> i64 {
    i64::from(flow(&ctx).unwrap_or_default())
}

/// Selects the socket for a message that arrives at the port. The first socket is that of the
/// handshake thread. If the number is beyond the last socket, the kernel selects one, and the
/// worker there forwards the message.
#[socket_filter]
pub fn worker_socket(ctx: SkBuffContext) -> i64 {
    let Ok(kind) = ctx.load::<u8>(0) else { return 0 };
    // This node has chosen the index, so the index contains the worker.
    let Ok(index) = ctx.load::<u8>(worker_byte_offset(kind)) else { return 0 };
    if kind == INITIATION { 0 } else { 1 + i64::from(worker_of_index(index)) }
}

/// Hash of a flow, the same for both directions. Most fragments have no ports, so the hash of every
/// fragment omits them.
#[inline(always)]
fn flow(ctx: &SkBuffContext) -> Result<u32, i64> {
    let version: u8 = ctx.load(0)?;
    if let Some(label) = label(ctx, version) {
        // Other packets of the flow have outer headers with these addresses and ports.
        let ports = [u16::from_ne_bytes(label.port), GENEVE_PORT.to_be()];
        return Ok(worker_hash(&Address::v4(label.from), &Address::v4(label.to), ports));
    }
    let (source, destination, protocol, transport) = match version >> 4 {
        4 => {
            let header: [u8; 20] = ctx.load(0)?;
            let fragment = header[6] & 0x3f | header[7];
            let protocol = if fragment == 0 { header[9] } else { 0 };
            let address = |at: usize| {
                Address::v4([header[at], header[at + 1], header[at + 2], header[at + 3]])
            };
            (address(12), address(16), protocol, usize::from(version & 0xf) * 4)
        }
        6 => (ctx.load(8)?, ctx.load(24)?, ctx.load(6)?, 40),
        _ => return Ok(0),
    };
    let ports = match protocol {
        TCP | UDP => ctx.load::<[u16; 2]>(transport).unwrap_or_default(),
        _ => [0; 2],
    };
    Ok(worker_hash(&source, &destination, ports))
}

/// The label of a GSO packet to a published port, or of its answer.
#[inline(always)]
fn label(ctx: &SkBuffContext, version: u8) -> Option<Label> {
    let (at, kind) = if version == LABELLED_V4 {
        (20, LABEL_V4)
    } else if version >> 4 == 6 && ctx.load::<u8>(6) == Ok(LABELLED_V6) {
        (42, LABEL_V6)
    } else {
        return None;
    };
    let option: [u8; 20] = ctx.load(at).ok()?;
    (option[0] == kind).then(|| Label::read(&option))
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
