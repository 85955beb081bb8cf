//! Closed sockets.
use aya_ebpf::{EbpfContext, programs::SockContext};
use shoal_maps::SocketVip;

use crate::{counters, records, sockets::ALLOW};

/// Removes a closed socket's connection from its backend's open ones.
#[inline(always)]
pub(crate) fn handle(ctx: &SockContext) -> i32 {
    if let Some(record) = records::find(ctx.as_ptr(), ctx.as_ptr()) {
        // SAFETY: a live entry; no other code uses a closed socket.
        release_connection(unsafe { &mut *record });
        records::release(ctx.as_ptr());
    }
    ALLOW
}

/// Removes the socket's connection from its backend's open ones, once.
#[inline(always)]
pub(crate) fn release_connection(record: &mut SocketVip) {
    record.vip_port = [0; 2];
    if record.task != 0 {
        counters::active(record.stats, record.task, -1);
        record.task = 0;
    }
}
