//! VIPs at the socket: the destination of a connection is chosen once, at the application's call,
//! and its packets need no translation.
pub(crate) mod connect;
mod context;
pub(crate) mod peer;
mod proxy;
pub(crate) mod release;
pub(crate) mod sorting;
pub(crate) mod udp;

use core::{ffi::c_void, mem::offset_of};

use aya_ebpf::{
    EbpfContext,
    bindings::bpf_sock_addr as Call,
    helpers::generated::{bpf_get_netns_cookie, bpf_get_socket_cookie, bpf_set_retval},
    programs::SockAddrContext,
};
use shoal_maps::{Address, Caller, CallerKey, DropReason, Vip, caller_cache_index};

use crate::{
    balance::{self, Chosen, Wanted},
    canaries, counters, exchanges,
    maps::{CALLER_CACHE, CONFIG, found},
    policy,
};

const IP6: usize = offset_of!(Call, user_ip6);

/// The system call continues with the address that is now in the context.
pub(crate) const ALLOW: i32 = 1;
const REFUSE: i32 = 0;
/// `include/uapi/asm-generic/errno-base.h`. connect(2) returns this error when a local firewall
/// rule refuses the connection. It shows that the service exists and that a retry does not help.
const EACCES: i32 = 13;
/// `include/uapi/asm-generic/errno.h`, x86 and ARM alike.
const ECONNREFUSED: i32 = 111;
const EHOSTUNREACH: i32 = 113;

/// Address family of the hook, and so of the address in the call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    V4,
    V6,
}

/// Why a socket call is refused.
#[derive(Clone, Copy)]
pub(crate) enum Unreachable {
    /// The caller is not attached to the VIP's network.
    NotAttached,
    /// The service has no serving task.
    NoBackend,
    /// The service's policy does not allow the caller's service.
    Denied,
}

/// Refuses the call with the error that a network would cause.
#[inline(always)]
pub(crate) fn refuse(why: Unreachable) -> i32 {
    let error = match why {
        Unreachable::NotAttached => EHOSTUNREACH,
        Unreachable::NoBackend => ECONNREFUSED,
        Unreachable::Denied => EACCES,
    };
    // SAFETY: sets what the system call returns.
    unsafe { bpf_set_retval(-error) };
    REFUSE
}

/// Counts a refused call, if the VIP's lack of backends is the reason.
#[inline(always)]
pub(crate) fn count_refusal(vip: &Vip, why: Unreachable) {
    if matches!(why, Unreachable::NoBackend) {
        exchanges::shoal_count_refusal(vip.service);
    }
}

/// Chooses a backend of a VIP for the caller.
#[inline(always)]
pub(crate) fn backend(
    ctx: &SockAddrContext,
    address: &Address,
    vip: &'static Vip,
    protocol: u8,
) -> Result<Chosen, Unreachable> {
    let Some(caller) = caller(ctx, vip.network) else { return Err(Unreachable::NotAttached) };
    if vip.policy != 0 && !policy::allows_at(vip.policy, caller.service, port(ctx), false) {
        return Err(denied());
    }
    let flow = match vip.has_options {
        0 => 0,
        // SAFETY: the context is valid for the run of the program. The socket has no port yet, so
        // only the cookie identifies it.
        _ => unsafe { bpf_get_socket_cookie(ctx.as_ptr()) },
    };
    let closed_subsets = canaries::closed_to(address, vip, caller.service, port(ctx));
    let client = caller.task;
    let wanted = Wanted { protocol, port: port(ctx), excluded: 0, client, flow, closed_subsets };
    balance::choose_for_socket(address, vip, &wanted).ok_or(Unreachable::NoBackend)
}

/// Whether a refused call goes on unchanged. A machine outside may have the address of a VIP whose
/// network the caller is not on. Or the caller is in a namespace within a container, and the packet
/// programs treat its packets as that container's.
#[inline(always)]
pub(crate) fn keeps_address(ctx: &SockAddrContext, why: Unreachable) -> bool {
    matches!(why, Unreachable::NotAttached)
        && caller(ctx, const { shoal_maps::id(shoal_maps::INTERNAL) }).is_none()
}

/// Checks whether the policy of a task's service allows a connection straight to the task's
/// address. A packet program would drop the SYN, and the caller would wait for an answer in vain.
#[inline(always)]
pub(crate) fn check_policy(ctx: &SockAddrContext, address: &Address) -> Result<(), Unreachable> {
    if CONFIG.get(0).is_none_or(|config| config.has_policy == 0) {
        return Ok(());
    }
    let Some(receiver) = found!(ENDPOINTS, address) else { return Ok(()) };
    if receiver.has_policy == 0 {
        return Ok(());
    }
    match caller(ctx, receiver.network) {
        Some(caller)
            if caller.task != receiver.task
                && !policy::allows_at(receiver.service, caller.service, port(ctx), false) =>
        {
            Err(denied())
        }
        // If the caller is not attached to the network, the packet programs drop its packets.
        _ => Ok(()),
    }
}

/// The caller, if it is attached to the network.
#[inline(always)]
fn caller(ctx: &SockAddrContext, network: u64) -> Option<Caller> {
    // SAFETY: the context is valid for the run of the program.
    let key = CallerKey { netns_cookie: unsafe { bpf_get_netns_cookie(ctx.as_ptr()) }, network };
    if let Some(cached) = CALLER_CACHE.get_ptr(caller_cache_index(&key)) {
        // SAFETY: plain integers, which user space may be changing. The seal is checked on the copy.
        let cached = unsafe { cached.read_volatile() };
        if cached.key.sealed(&cached.caller) == key {
            return Some(cached.caller);
        }
    }
    found!(CALLERS, &key).copied()
}

#[inline(always)]
fn denied() -> Unreachable {
    counters::dropped(DropReason::Denied);
    Unreachable::Denied
}

/// The socket of the call.
#[inline(always)]
pub(crate) fn socket(ctx: &SockAddrContext) -> *mut c_void {
    // SAFETY: a field of the context, read whole.
    unsafe { (&raw const (*ctx.sock_addr).__bindgen_anon_1.sk).read_volatile().cast() }
}

/// Reads the address of the call.
#[inline(always)]
pub(crate) fn address(ctx: &SockAddrContext, family: Family) -> Address {
    match family {
        Family::V4 => Address::v4(context::read::<{ offset_of!(Call, user_ip4) }>(ctx)),
        Family::V6 => {
            let a = context::read::<IP6>(ctx);
            let b = context::read::<{ IP6 + 4 }>(ctx);
            let c = context::read::<{ IP6 + 8 }>(ctx);
            let d = context::read::<{ IP6 + 12 }>(ctx);
            Address([
                a[0], a[1], a[2], a[3], b[0], b[1], b[2], b[3], c[0], c[1], c[2], c[3], d[0], d[1],
                d[2], d[3],
            ])
        }
    }
}

/// Reads the port of the call.
#[inline(always)]
pub(crate) fn port(ctx: &SockAddrContext) -> [u8; 2] {
    // The port's two bytes come first in memory, in network order.
    let [a, b, ..] = context::read::<{ offset_of!(Call, user_port) }>(ctx);
    [a, b]
}

/// Writes the port of the call.
#[inline(always)]
pub(crate) fn set_port(ctx: &SockAddrContext, [a, b]: [u8; 2]) {
    context::write::<{ offset_of!(Call, user_port) }>(ctx, [a, b, 0, 0]);
}

/// Writes the address of the call. In an IPv6 call an IPv4 address stays mapped; an IPv4 call
/// cannot have an IPv6 address and stays as it is.
#[inline(always)]
pub(crate) fn set_address(ctx: &SockAddrContext, family: Family, address: &Address) {
    let a = &address.0;
    match family {
        Family::V4 if !address.is_v4() => {}
        Family::V4 => {
            context::write::<{ offset_of!(Call, user_ip4) }>(ctx, [a[12], a[13], a[14], a[15]]);
        }
        Family::V6 => {
            context::write::<IP6>(ctx, [a[0], a[1], a[2], a[3]]);
            context::write::<{ IP6 + 4 }>(ctx, [a[4], a[5], a[6], a[7]]);
            context::write::<{ IP6 + 8 }>(ctx, [a[8], a[9], a[10], a[11]]);
            context::write::<{ IP6 + 12 }>(ctx, [a[12], a[13], a[14], a[15]]);
        }
    }
}
