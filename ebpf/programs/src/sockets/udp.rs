//! UDP without `connect()`: each datagram has its own destination.
use aya_ebpf::{EbpfContext, helpers::generated::bpf_get_socket_cookie, programs::SockAddrContext};
use shoal_maps::{UdpForward, UdpForwardKey, UdpReverse, UdpReverseKey};

use crate::{
    counters, events, health,
    maps::{self, UDP_FORWARD, UDP_REVERSE, found},
    packet::UDP,
    sockets::{self, ALLOW, Family, peer, refuse},
};

/// Replaces a VIP by a backend. It is chosen at the socket's first datagram to that VIP and port,
/// and then kept while it responds.
#[inline(always)]
pub(crate) fn send(ctx: &SockAddrContext, family: Family) -> i32 {
    let address = sockets::address(ctx, family);
    let Some(vip) = maps::vip(&address) else { return ALLOW };
    let (socket, port) = (cookie(ctx), sockets::port(ctx));
    let key = UdpForwardKey { socket, vip: address, port, pad: [0; 6] };
    let known = found!(UDP_FORWARD, &key).copied().filter(is_backend);
    let forward = match known {
        Some(forward) => forward,
        None => match sockets::backend(ctx, &address, vip, UDP) {
            Ok(chosen) => {
                // As for `connect()`.
                let Some(backend) = chosen.copy(&address) else { return ALLOW };
                let forward = UdpForward { backend: backend.address, task: backend.task };
                // Fails only without memory: then the next datagram chooses again.
                let _ = UDP_FORWARD.insert(&key, &forward, 0);
                counters::add_connection(chosen.stats(), 0);
                events::connected(ctx, &address, UDP, backend.task);
                forward
            }
            Err(why) if sockets::keeps_address(ctx, why) => return ALLOW,
            Err(why) => {
                sockets::count_refusal(vip, why);
                events::refused(ctx, &address, UDP, why);
                return refuse(why);
            }
        },
    };
    let answer = UdpReverseKey { socket, backend: forward.backend, port, pad: [0; 6] };
    // The two tables evict entries independently, so the answers' entry is checked at each
    // datagram.
    if found!(UDP_REVERSE, &answer).is_none_or(|reverse| reverse.vip != address) {
        let _ = UDP_REVERSE.insert(&answer, &UdpReverse { vip: address }, 0);
    }
    sockets::set_address(ctx, family, &forward.backend);
    ALLOW
}

/// Replaces a backend by its VIP as the source of an answer.
#[inline(always)]
pub(crate) fn receive(ctx: &SockAddrContext, family: Family) -> i32 {
    if let Some(vip) = peer::vip_of(ctx, family) {
        sockets::set_address(ctx, family, &vip);
        return ALLOW;
    }
    let key = UdpReverseKey {
        socket: cookie(ctx),
        backend: sockets::address(ctx, family),
        port: sockets::port(ctx),
        pad: [0; 6],
    };
    if let Some(reverse) = found!(UDP_REVERSE, &key) {
        sockets::set_address(ctx, family, &reverse.vip);
    }
    ALLOW
}

/// Whether the backend may still be used: every reachable task has an endpoint.
#[inline(always)]
fn is_backend(forward: &UdpForward) -> bool {
    found!(ENDPOINTS, &forward.backend).is_some_and(|endpoint| endpoint.task == forward.task)
        && !health::is_silent(forward.task)
}

#[inline(always)]
fn cookie(ctx: &SockAddrContext) -> u64 {
    // SAFETY: the context is valid for the run of the program.
    unsafe { bpf_get_socket_cookie(ctx.as_ptr()) }
}
