//! The peer's address as the application knows it.
use aya_ebpf::{EbpfContext, programs::SockAddrContext};
use shoal_maps::{Address, SocketVip};

use crate::{
    records,
    sockets::{self, ALLOW, Family},
};

/// `getpeername()` returns the VIP that the socket was connected to.
#[inline(always)]
pub(crate) fn name(ctx: &SockAddrContext, family: Family) -> i32 {
    if let Some(record) = record_of(ctx, family) {
        sockets::set_address(ctx, family, &record.vip);
        if record.vip_port != [0; 2] {
            sockets::set_port(ctx, record.vip_port);
        }
    }
    ALLOW
}

/// The VIP that the socket is connected to, if the address of the call is that of its backend.
#[inline(always)]
pub(crate) fn vip_of(ctx: &SockAddrContext, family: Family) -> Option<Address> {
    record_of(ctx, family).map(|record| record.vip)
}

#[inline(always)]
fn record_of(ctx: &SockAddrContext, family: Family) -> Option<SocketVip> {
    let record = records::find(ctx.as_ptr(), sockets::socket(ctx))?;
    // SAFETY: a live entry: plain integers.
    let record = unsafe { *record };
    let same = (record.task != 0 || record.vip_port != [0; 2])
        && record.backend == sockets::address(ctx, family)
        && record.port == sockets::port(ctx);
    same.then_some(record)
}
