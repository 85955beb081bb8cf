//! Connections to HTTP ports of VIPs go to the proxy's listener in the caller's own namespace.
use aya_ebpf::{
    EbpfContext,
    bindings::{BPF_F_MMAPABLE, bpf_sock},
    helpers::generated::{bpf_get_netns_cookie, bpf_map_lookup_elem, bpf_sk_release},
    macros::map,
    maps::{Array, HashMap, SockHash},
    programs::SockAddrContext,
};
use shoal_maps::{
    Address, HTTP_FILTER_WORDS, HttpPortKey, MAX_CALLERS, MAX_HTTP_PORTS, SocketVip, Vip,
};

use crate::{maps::SPARSE, policy, sockets};

#[map]
static HTTP_FILTER: Array<u64> = Array::with_max_entries(HTTP_FILTER_WORDS, BPF_F_MMAPABLE);
#[map]
static HTTP_PORTS: HashMap<HttpPortKey, Address> =
    HashMap::with_max_entries(MAX_HTTP_PORTS, SPARSE);
#[map]
static LISTENERS: SockHash<u64> = SockHash::with_max_entries(MAX_CALLERS, 0);

/// The record of a TCP socket that goes to the proxy. `None`: the connection is balanced as a whole,
/// or refused.
#[inline(always)]
pub(crate) fn record(ctx: &SockAddrContext, address: &Address, vip: &Vip) -> Option<SocketVip> {
    let key = HttpPortKey { vip: *address, port: sockets::port(ctx), pad: [0; 6] };
    let (word, bit) = key.filter_bit();
    if HTTP_FILTER.get(word)? >> bit & 1 == 0 {
        return None;
    }
    // SAFETY: plain integers: any bytes are a valid value.
    let local = unsafe { HTTP_PORTS.get(&key) }?;
    let caller = sockets::caller(ctx, vip.network)?;
    if is_bound(ctx)
        || vip.policy != 0 && !policy::allows_at(vip.policy, caller.service, key.port, true)
    {
        return None;
    }
    let port = listener(ctx)?;
    Some(SocketVip { vip: *address, backend: *local, task: 0, port, vip_port: key.port, stats: 0 })
}

/// Whether the socket has an address or a device. The listener, which is bound to the loopback
/// device, could not answer it. A socket with an address of IPv6 has one of IPv4 as a sign.
#[inline(always)]
fn is_bound(ctx: &SockAddrContext) -> bool {
    let socket = sockets::socket(ctx).cast::<bpf_sock>();
    // SAFETY: fields of the call's socket, each read whole.
    unsafe {
        (&raw const (*socket).src_ip4).read_volatile()
            | (&raw const (*socket).bound_dev_if).read_volatile()
            != 0
    }
}

/// The port of the proxy's listener in the caller's namespace, as network order bytes.
#[inline(always)]
fn listener(ctx: &SockAddrContext) -> Option<[u8; 2]> {
    // SAFETY: the context is valid for the run of the program. The look-up takes a reference to the
    // socket, which is given back after the read.
    unsafe {
        let cookie = bpf_get_netns_cookie(ctx.as_ptr());
        let map = (&raw const LISTENERS).cast_mut().cast();
        let socket = bpf_map_lookup_elem(map, (&raw const cookie).cast());
        if socket.is_null() {
            return None;
        }
        let port = (&raw const (*socket.cast::<bpf_sock>()).src_port).read_volatile();
        bpf_sk_release(socket);
        Some((port as u16).to_be_bytes())
    }
}
