//! `connect()`: TCP, and connected UDP.
use aya_ebpf::{EbpfContext, programs::SockAddrContext};
use shoal_maps::SocketVip;

use crate::{
    counters, events, maps,
    packet::{TCP, UDP},
    records,
    sockets::{self, ALLOW, Family, Unreachable, proxy, refuse, release, sorting},
};

/// Replaces a VIP by a backend and stores both in the socket's record.
#[inline(always)]
pub(crate) fn handle(ctx: &SockAddrContext, family: Family) -> i32 {
    // SAFETY: a field of the context.
    let protocol = unsafe { (&raw const (*ctx.sock_addr).protocol).read_volatile() };
    if protocol != u32::from(TCP) && protocol != u32::from(UDP) {
        // A ping socket stays connected to the VIP, which answers echo requests itself.
        return ALLOW;
    }
    let socket = sockets::socket(ctx);
    let known = records::find(ctx.as_ptr(), socket);
    if let Some(record) = known {
        // SAFETY: a live entry, and the socket is locked by its own system call.
        release::release_connection(unsafe { &mut *record });
    }
    let address = sockets::address(ctx, family);
    if protocol == u32::from(UDP) {
        sorting::note_connect(ctx, &address);
    }
    let Some(vip) = maps::vip(&address) else {
        return match protocol == u32::from(TCP) {
            true => sockets::check_policy(ctx, &address).map_or_else(refuse, |()| ALLOW),
            // A datagram may be a reply, which is always allowed. Only the packet programs can find
            // that out.
            false => ALLOW,
        };
    };
    if protocol == u32::from(TCP)
        && let Some(value) = proxy::record(ctx, &address, vip)
    {
        events::connected(ctx, &address, TCP, 0);
        sockets::set_address(ctx, family, &value.backend);
        sockets::set_port(ctx, value.port);
        if let Some(record) = known.or_else(|| records::create(ctx.as_ptr(), socket)) {
            // SAFETY: as above.
            unsafe { *record = value };
        }
        return ALLOW;
    }
    let chosen = match sockets::backend(ctx, &address, vip, protocol as u8) {
        Ok(chosen) => chosen,
        // The packet programs hold the SYN, and translate the connection once there is a backend.
        Err(Unreachable::NoBackend)
            if protocol == u32::from(TCP) && vip.choice.wait_seconds != 0 =>
        {
            return ALLOW;
        }
        Err(why) if sockets::keeps_address(ctx, why) => return ALLOW,
        Err(why) => {
            sockets::count_refusal(vip, why);
            events::refused(ctx, &address, protocol as u8, why);
            return refuse(why);
        }
    };
    // Without a copy the call continues with the VIP. The packet programs then translate the
    // connection's packets.
    let Some(backend) = chosen.copy(&address) else { return ALLOW };
    let record = known.or_else(|| records::create(ctx.as_ptr(), socket));
    // There is always a record, unless there is no memory. Then `getpeername()` returns the
    // backend, and the connection does not count as open, because its end could not be counted
    // either.
    counters::add_connection(chosen.stats(), u64::from(record.is_some()));
    events::connected(ctx, &address, protocol as u8, backend.task);
    if let Some(record) = record {
        let value = SocketVip {
            vip: address,
            backend: backend.address,
            task: backend.task,
            port: sockets::port(ctx),
            vip_port: [0; 2],
            stats: backend.stats,
        };
        // SAFETY: as above.
        unsafe { *record = value };
    }
    sockets::set_address(ctx, family, &backend.address);
    ALLOW
}
