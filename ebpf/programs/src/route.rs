//! The host's routes. The kernel looks them up as for a packet of the host itself, so all its rules
//! and tables apply.
use aya_ebpf::{
    helpers::generated::{bpf_fib_lookup, bpf_redirect_neigh},
    macros::map,
    maps::{PerCpuArray, lpm_trie},
    programs::TcContext,
};
use shoal_maps::{
    Address, DropReason, EgressInterface, EgressInterfaceKey, GATEWAY, HAS_IPSEC, IPSEC,
    LOCAL_ROUTE, LOOPBACK_IFINDEX, RESOLVERS, source_key, stub_bit, stub_index,
};

use crate::{
    Refusal, deliver,
    maps::{MASQUERADE, ROUTES, SOURCES, found},
    packet::{ETHERNET, ETHERTYPE_V6, Packet},
};

/// Address families (`include/linux/socket.h`).
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
/// `BPF_FIB_LOOKUP_SRC` of Linux 6.7: the answer has the source address, too. Older kernels return
/// [`INVALID`].
const WITH_SOURCE: u32 = 1 << 4;
const INVALID: i64 = -22;
/// Results of `bpf_fib_lookup` (`BPF_FIB_LKUP_RET_*`). The neighbour is resolved when the packet is
/// sent.
const SUCCESS: i64 = 0;
const FORWARDING_DISABLED: i64 = 5;
const NO_NEIGHBOUR: i64 = 7;
const TOO_BIG: i64 = 8;
/// A size that fits every route. With zero the kernel would take that of a whole GSO packet.
pub(crate) const ANY_SIZE: u32 = 1;

/// `struct bpf_fib_lookup`. IPv4 addresses are in the first word.
#[repr(C)]
struct Query {
    family: u8,
    protocol: u8,
    source_port: [u8; 2],
    destination_port: [u8; 2],
    /// Size of the packet; in the answer the MTU that it exceeds.
    size: u16,
    /// The incoming interface; in the answer the outgoing one.
    ifindex: u32,
    service: u32,
    source: [u32; 4],
    /// In the answer the next hop.
    destination: [u32; 4],
    rest: [u32; 4],
}

/// `struct bpf_redir_neigh`.
#[repr(C)]
struct NextHop {
    family: u32,
    address: [u32; 4],
}

/// The route of the packet that is being handled.
#[repr(C)]
pub(crate) struct Route {
    /// The source address with which the packet leaves.
    pub(crate) source: Address,
    /// The source address that the packet's exit prescribes, or none.
    pub(crate) fixed_source: Address,
    /// 1 if a rule selects the route by the container's own address.
    pub(crate) by_sender: u64,
    query: Query,
    next_hop: NextHop,
    /// 1 if the packet has to pass the host's firewall.
    pub(crate) asks_firewall: u32,
}

/// Working memory, like that of [`crate::flows`].
#[map]
static SCRATCH_ROUTE: PerCpuArray<Route> = PerCpuArray::with_max_entries(1, 0);

/// What [`Route::follow`] found.
#[derive(PartialEq, Eq)]
pub(crate) enum Found {
    Interface(u32),
    /// The packet exceeds this MTU, bytes.
    TooBig(u32),
}

impl Route {
    #[inline(always)]
    pub(crate) fn current() -> Result<&'static mut Route, Refusal> {
        // SAFETY: this CPU's own, and only one is in use at a time.
        let route = SCRATCH_ROUTE.get_ptr_mut(0).map(|slot| unsafe { &mut *slot });
        route.ok_or(Refusal::Drop(DropReason::Helper))
    }

    /// Sets the source address that the host would choose for the packet's destination, unless a rule
    /// for the container's address leads elsewhere.
    #[inline(always)]
    pub(crate) fn choose_source(&mut self, packet: &Packet<'_>) -> Result<(), Refusal> {
        (self.source, self.by_sender) = (Address::NONE, 0);
        ask(self, packet, ANY_SIZE, 0);
        let of_host = self.way();
        self.by_sender = 1;
        let result = ask(self, packet, ANY_SIZE, WITH_SOURCE);
        if result == INVALID {
            let result = ask(self, packet, ANY_SIZE, 0);
            let ifindex = self.interface(result)?;
            self.by_sender = (self.way() != of_host).into();
            let Some(interface) = egress_interface(ifindex, packet.v6) else {
                return Err(DropReason::Unroutable.into());
            };
            self.source = interface.address;
            prefer_source(self, &packet.destination);
            return Ok(());
        }
        self.interface(result)?;
        self.by_sender = (self.way() != of_host).into();
        let [a, b, c, d] = self.query.source.map(u64::from);
        self.source = match packet.v6 {
            true => Address::of_halves([b << 32 | a, d << 32 | c]),
            false => Address::v4((a as u32).to_ne_bytes()),
        };
        Ok(())
    }

    /// The interface and the end of the next hop's address, which tell two routes apart.
    #[inline(always)]
    fn way(&self) -> u64 {
        let [first, .., last] = self.query.destination;
        u64::from(self.query.ifindex) << 32 | u64::from(first.rotate_left(8) ^ last)
    }

    /// Looks up the route from [`Route::source`] or from the container's address, by which a rule may
    /// select another table.
    #[inline(always)]
    pub(crate) fn follow(&mut self, packet: &Packet<'_>, size: u32) -> Result<Found, Refusal> {
        match ask(self, packet, size, 0) {
            TOO_BIG => Ok(Found::TooBig(self.query.size.into())),
            result => self.interface(result).map(Found::Interface),
        }
    }

    #[inline(always)]
    fn interface(&self, result: i64) -> Result<u32, Refusal> {
        match result {
            SUCCESS | NO_NEIGHBOUR => Ok(self.query.ifindex),
            // The daemon restores the setting at once, so the sender gets no error and tries again.
            FORWARDING_DISABLED => Err(DropReason::Helper.into()),
            _ => Err(DropReason::Unroutable.into()),
        }
    }

    /// The interface of the route that was found last.
    #[inline(always)]
    pub(crate) fn ifindex(&self) -> u32 {
        self.query.ifindex
    }

    /// The next hop that [`Route::follow`] has found, in network order, if it has an IPv4 address.
    #[inline(always)]
    pub(crate) fn next_hop_v4(&self) -> Option<u32> {
        (self.query.family == AF_INET).then_some(self.query.destination[0])
    }

    /// Sends the packet to the next hop that [`Route::follow`] has found.
    #[inline(always)]
    pub(crate) fn send(&mut self, packet: &mut Packet<'_>) -> Result<i32, Refusal> {
        deliver::put_blank_ethernet(packet)?;
        Ok(self.redirect())
    }

    /// As [`Route::send`], for a packet that has a blank Ethernet header.
    #[inline(always)]
    pub(crate) fn redirect(&mut self) -> i32 {
        self.next_hop.family = self.query.family.into();
        self.next_hop.address = self.query.destination;
        let (next_hop, length) = ((&raw mut self.next_hop).cast(), size_of::<NextHop>() as i32);
        // SAFETY: the next hop has this length; the kernel checks the interface.
        unsafe { bpf_redirect_neigh(self.query.ifindex, next_hop, length, 0) as i32 }
    }
}

/// Asks the kernel. The host's own packets come from the loopback device, as far as rules are
/// concerned.
#[inline(never)]
fn ask(route: &mut Route, packet: &Packet<'_>, size: u32, flags: u32) -> i64 {
    let query = &mut route.query;
    query.family = if packet.v6 { AF_INET6 } else { AF_INET };
    query.protocol = packet.protocol;
    query.source_port = packet.source_port;
    query.destination_port = packet.destination_port;
    query.size = size.min(u16::MAX.into()) as u16;
    query.ifindex = LOOPBACK_IFINDEX;
    query.service = 0;
    query.source = words(&route.source, packet.v6);
    if route.by_sender != 0 {
        query.source = words(&packet.source, packet.v6);
    }
    query.destination = words(&packet.destination, packet.v6);
    query.rest = [0; 4];
    let length = size_of::<Query>() as i32;
    // SAFETY: the query has this length and the kernel's layout.
    let result =
        unsafe { bpf_fib_lookup(packet.skb().cast(), (&raw mut *query).cast(), length, flags) };
    (result as i32).into()
}

#[inline(always)]
fn words(address: &Address, v6: bool) -> [u32; 4] {
    let [first, second] = address.halves();
    let last = (second >> 32) as u32;
    [if v6 { first as u32 } else { last }, (first >> 32) as u32, second as u32, last]
}

/// Takes the source address of the route if it is not the interface's first one.
#[inline(never)]
fn prefer_source(route: &mut Route, destination: &Address) {
    let key = lpm_trie::Key::new(32 + 128, source_key(route.query.ifindex, destination));
    if let Some(source) = SOURCES.get(&key) {
        route.source = *source;
    }
}

/// Whether the interface may lack a route to the packet's destination.
#[inline(always)]
pub(crate) fn may_be_stub(packet: &Packet<'_>, ifindex: u32) -> bool {
    MASQUERADE.get(0).is_some_and(|masquerade| masquerade.stubs & stub_bit(ifindex, packet.v6) != 0)
}

/// Whether the interface has no route to the packet's destination. The daemon supplies the routes,
/// because the kernel limits a lookup to one interface only if forwarding is enabled there.
#[inline(never)]
pub(crate) fn is_beyond(packet: &Packet<'_>, ifindex: u32) -> bool {
    // A `source_key` built from words. Building it from bytes needs more stack than callers have left.
    let [a, b, c, d] = words(&packet.destination, true);
    let key = [32 + 128, stub_index(ifindex, packet.v6), a, b, c, d];
    // SAFETY: a key is its prefix length followed by its 20 bytes.
    let key = unsafe { &*key.as_ptr().cast::<lpm_trie::Key<[u8; 20]>>() };
    SOURCES.get(key).is_some_and(|value| value.halves()[1] == 0)
}

/// Whether the daemon has listed the address as one of the host's resolvers.
#[inline(always)]
pub(crate) fn is_resolver(address: &Address) -> bool {
    // Built from words, as in `is_beyond`.
    let [a, b, c, d] = words(address, true);
    let key = [32 + 128, RESOLVERS, a, b, c, d];
    // SAFETY: a key is its prefix length followed by its 20 bytes.
    let key = unsafe { &*key.as_ptr().cast::<lpm_trie::Key<[u8; 20]>>() };
    SOURCES.get(key).is_some()
}

/// Makes the host's route for a reply the current one. Returns whether it leads out of the host.
#[inline(never)]
pub(crate) fn find_for_reply(packet: &Packet<'_>) -> bool {
    let Ok(route) = Route::current() else { return false };
    route.by_sender = 1;
    let result = ask(route, packet, ANY_SIZE, 0);
    route.interface(result).is_ok_and(|ifindex| egress_interface(ifindex, packet.v6).is_some())
}

/// Whether the host encrypts its own packets to this address by a policy of IPsec. Redirected packets
/// would go past that policy.
#[inline(never)]
pub(crate) fn needs_ipsec(address: &Address) -> bool {
    MASQUERADE.get(0).is_some_and(|masquerade| masquerade.flags & HAS_IPSEC != 0)
        && SOURCES
            .get(&lpm_trie::Key::new(32 + 128, source_key(IPSEC, address)))
            .is_some_and(|source| source.halves()[1] == 0)
}

/// An interface that has programs for the answers.
#[inline(always)]
pub(crate) fn egress_interface(ifindex: u32, v6: bool) -> Option<&'static EgressInterface> {
    found!(EGRESS_LINKS, &EgressInterfaceKey { ifindex, version: if v6 { 6 } else { 4 } })
}

/// Whether a container's packet may leave by this interface. The host's routes to containers lead to
/// none that it may, since they would connect networks that are isolated from each other.
#[inline(always)]
pub(crate) fn leads_out(ifindex: u32, v6: bool) -> bool {
    egress_interface(ifindex, v6).is_some_and(|interface| interface.is_inward == 0)
}

/// Bytes of the link header on the packet's interface.
#[inline(always)]
pub(crate) fn link_header(ctx: &TcContext) -> u32 {
    // SAFETY: the context is valid for the run of the program.
    let (ifindex, protocol) = unsafe { ((*ctx.skb.skb).ifindex, (*ctx.skb.skb).protocol) };
    match egress_interface(ifindex, (protocol as u16).to_ne_bytes() == ETHERTYPE_V6) {
        Some(interface) if interface.link_header == 0 => 0,
        _ => ETHERNET,
    }
}

/// The entry of `ROUTES` for an address, or [`u64::MAX`].
#[inline(never)]
fn entry(address: &Address) -> u64 {
    ROUTES.get(&lpm_trie::Key::new(128, address.0)).map_or(u64::MAX, |value| (*value).into())
}

/// Whether the host takes packets for this address itself.
#[inline(always)]
pub(crate) fn is_local(address: &Address) -> bool {
    found!(NODE_ADDRESSES, address).is_some() || entry(address) == LOCAL_ROUTE.into()
}

/// Where the destination of a container's packet is, by the subnets of Shoal's networks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// In the subnet of the source address.
    Subnet,
    /// That subnet's gateway.
    Gateway,
    Elsewhere,
}

#[inline(never)]
pub(crate) fn place(packet: &Packet<'_>) -> Place {
    let (to, gateway) = (entry(&packet.destination), u64::from(GATEWAY));
    if to == u64::MAX || to | gateway != entry(&packet.source) | gateway {
        Place::Elsewhere
    } else if to & gateway == 0 {
        Place::Subnet
    } else {
        Place::Gateway
    }
}
