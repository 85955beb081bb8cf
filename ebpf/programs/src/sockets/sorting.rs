//! Keeps `getaddrinfo()` from undoing the name server's rotation of a name's addresses.
//!
//! glibc and musl put first the address that shares the longest prefix with their own (RFC 6724,
//! section 6, rule 9), which is the same task each time. They learn their own address from a probe:
//! `connect()` and `getsockname()` on a UDP socket that never sends. If a probe returns the
//! unspecified address, the rule prefers no task, and the order of the answer stays.
//!
//! Applications find their own address with the same two calls, so only these patterns count:
//!
//! | library | probe |
//! |---|---|
//! | musl | a new socket for each address, connected to port 65535 |
//! | glibc | one socket, disconnected and then connected to the same port of the next address |
//!
//! glibc's first probe gets the true address, which keeps the first address in front.
use core::{ffi::c_void, ptr::null_mut};

use aya_ebpf::{
    bindings::{BPF_SK_STORAGE_GET_F_CREATE, bpf_sock},
    btf_maps::SkStorage,
    helpers::generated::bpf_sk_storage_get,
    macros::btf_map,
    programs::SockAddrContext,
};
use shoal_maps::Address;

use crate::{
    maps::{self, found},
    packet::UDP,
    sockets::{self, ALLOW, Family},
};

/// The port of musl's probes (`src/network/lookup_name.c`).
const MUSL_PORT: [u8; 2] = u16::MAX.to_be_bytes();

/// The last `connect()` of a UDP socket.
#[repr(C, align(8))]
struct LastConnect {
    /// [`Address::NONE`] if the call cannot have been a probe.
    address: Address,
    port: [u8; 2],
    /// 1 from a probe's `connect()` until its `getsockname()`.
    hides_source: u16,
}

/// Freed with the socket: no bound, no eviction.
#[btf_map]
static LAST_CONNECTS: SkStorage<LastConnect> = SkStorage::new();

/// Notes whether a UDP socket's `connect()` is a probe.
#[inline(always)]
pub(crate) fn note_connect(ctx: &SockAddrContext, address: &Address) {
    let socket = sockets::socket(ctx);
    if has_port(socket) || !is_on_callers_network(ctx, address) {
        if let Some(last) = last_connect(socket, 0) {
            last.address = Address::NONE;
            last.hides_source = 0;
        }
        return;
    }
    let Some(last) = last_connect(socket, BPF_SK_STORAGE_GET_F_CREATE.into()) else { return };
    let port = sockets::port(ctx);
    let is_next_address = last.address != Address::NONE
        && last.address != *address
        && last.address.is_v4() == address.is_v4()
        && last.port == port;
    last.hides_source = u16::from(is_next_address || port == MUSL_PORT);
    last.address = *address;
    last.port = port;
}

/// `getsockname()` returns the unspecified address to a probe, once.
#[inline(always)]
pub(crate) fn name(ctx: &SockAddrContext, family: Family) -> i32 {
    // SAFETY: a field of the context.
    let protocol = unsafe { (&raw const (*ctx.sock_addr).protocol).read_volatile() };
    if protocol == u32::from(UDP)
        && let Some(last) = last_connect(sockets::socket(ctx), 0)
        && last.hides_source != 0
    {
        last.hides_source = 0;
        // glibc probes IPv4 addresses with an IPv6 socket too, and aborts unless the result is mapped.
        if last.address.is_v4() {
            sockets::set_address(ctx, family, &Address::v4([0; 4]));
        } else {
            sockets::set_address(ctx, family, &Address::NONE);
        }
    }
    ALLOW
}

/// A socket gets a port when it binds, connects or sends. Only disconnecting takes the port away.
#[inline(always)]
fn has_port(socket: *mut c_void) -> bool {
    // SAFETY: a field of the call's socket, read whole.
    unsafe { (&raw const (*socket.cast::<bpf_sock>()).src_port).read_volatile() != 0 }
}

/// Whether the address is a task's or a VIP. An alias that services share has several VIPs.
#[inline(always)]
fn is_on_callers_network(ctx: &SockAddrContext, address: &Address) -> bool {
    let network = match maps::vip(address) {
        Some(vip) => vip.network,
        None => match found!(ENDPOINTS, address) {
            Some(endpoint) => endpoint.network,
            None => return false,
        },
    };
    sockets::caller(ctx, network).is_some()
}

#[inline(always)]
fn last_connect(socket: *mut c_void, flags: u64) -> Option<&'static mut LastConnect> {
    // SAFETY: the map, and the call's socket, which keeps its entry for the run of the program.
    unsafe {
        let map = (&raw const LAST_CONNECTS).cast_mut().cast();
        bpf_sk_storage_get(map, socket, null_mut(), flags).cast::<LastConnect>().as_mut()
    }
}
