//! Sessions that other CPUs and user space share, and the kernel's helpers.
use aya_ebpf::{
    bindings::{
        __sk_buff, BPF_CSUM_LEVEL_RESET, BPF_F_INGRESS, bpf_adj_room_mode::BPF_ADJ_ROOM_MAC,
        bpf_hdr_start_off::BPF_HDR_START_NET,
    },
    helpers::generated as helpers,
    maps::{HashMap, lpm_trie::Key},
    programs::TcContext,
};
use core::arch::asm;
use shoal_maps::{
    lane::{
        COUNTS, Count, Fixed, LaneAddress, MAX_PACKET, MAX_SESSIONS, REJECT_AFTER_NANOS, Session,
        accept_in_word, count_in_period, word_of,
    },
    mix,
};

pub(crate) use crate::opaque::opaque;
use crate::{
    DEMAND_WORDS, ETHERNET, FIRST_WORDS, LANE_DEMAND, LANE_FIRST, LANE_LAST, LANE_ROUTES,
    LANE_SESSIONS, work::Taken,
};

/// EtherTypes, in the order of the network.
const IPV4: u16 = 0x0800_u16.to_be();
const IPV6: u16 = 0x86dd_u16.to_be();

/// A session that may be removed at any time.
#[derive(Clone, Copy)]
pub(crate) struct Shared {
    session: *mut Session,
    handle: u64,
}

// SAFETY, for all blocks: the pointer is that of an array's entry, which lives as long as the program.
impl Shared {
    #[inline(always)]
    pub(crate) fn find(map: &HashMap<u32, u64>, key: u32) -> Option<Shared> {
        let handle = unsafe { map.get_ptr(key)?.read_volatile() };
        Some(Shared { session: LANE_SESSIONS.get_ptr_mut(handle as u32 % MAX_SESSIONS)?, handle })
    }

    /// What is read here counts only if [`Shared::still_exists`] is true afterwards.
    #[inline(always)]
    pub(crate) fn read(&self) -> &Session {
        unsafe { &*self.session }
    }

    #[inline(always)]
    pub(crate) fn fixed(&self) -> &Fixed {
        &self.read().fixed
    }

    /// The atomic operation also keeps the CPU from moving earlier reads behind it.
    #[inline(always)]
    pub(crate) fn still_exists(self) -> bool {
        unsafe { fetch_add(&raw mut (*self.session).handle, 0) == self.handle }
    }

    #[inline(always)]
    pub(crate) fn has_expired(self, now: u64) -> bool {
        now.wrapping_sub(self.fixed().since) >= REJECT_AFTER_NANOS
    }

    #[inline(always)]
    pub(crate) fn next_counter(self) -> u64 {
        unsafe { fetch_add(&raw mut (*self.session).counter, 1) }
    }

    #[inline(always)]
    pub(crate) fn is_within_rate(self, period: u64, most: u64) -> bool {
        count_in_period(unsafe { &mut (*self.session).rate }, period, most) < most
    }

    #[inline(always)]
    pub(crate) fn count(self, what: Count, n: u32) {
        let at = opaque(what as usize);
        if at < COUNTS {
            unsafe { fetch_add(&raw mut (*self.session).counts[at], n.into()) };
        }
    }

    /// Marks a message in the replay window. False if it is not new.
    #[inline(always)]
    pub(crate) fn accept(self, counter: u64) -> bool {
        shoal_lane_accept(self.handle as u32, counter) != 0
    }
}

/// It is global, so that the verifier does not read the caller's rest again for each attempt.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_lane_accept(handle: u32, counter: u64) -> u64 {
    let Some(session) = LANE_SESSIONS.get_ptr_mut(handle % MAX_SESSIONS) else { return 0 };
    // SAFETY: the word is within an array's entry.
    unsafe {
        let at = &raw mut (*session).window[word_of(counter)];
        let mut word = at.read_volatile();
        // An attempt fails only if another CPU has accepted one of the word's other 31 messages.
        for _ in 0..32 {
            let Some(marked) = accept_in_word(word, counter) else { break };
            let found = compare_and_swap(at, word, marked);
            if found == word {
                return 1;
            }
            word = found;
        }
    }
    0
}

/// The peer among whose allowed IPs an address is.
#[inline(always)]
pub(crate) fn peer_of(address: LaneAddress) -> Option<u32> {
    LANE_ROUTES.get(Key::new(8 * size_of::<LaneAddress>() as u32, address)).copied()
}

/// [`count_in_period`] for the packets to a peer.
#[inline(always)]
pub(crate) fn count_demand(peer: u32, period: u64, most: u64) -> Option<u64> {
    // SAFETY: it is an array's entry.
    let word = unsafe { &mut *LANE_DEMAND.get_ptr_mut(peer % DEMAND_WORDS)? };
    Some(count_in_period(word, period, most))
}

/// Replaces a peer's entry of [`LANE_LAST`].
#[inline(always)]
pub(crate) fn replace_last(peer: u32, entry: [u64; 2]) -> Option<[u64; 2]> {
    // SAFETY: it is an array's entry, and any mix of two CPUs' words is valid.
    Some(unsafe { LANE_LAST.get_ptr_mut(peer % DEMAND_WORDS)?.replace(entry) })
}

/// Notes the sequence number with which a connection's data will begin.
#[inline(always)]
pub(crate) fn expect_first(ports: u32, sequence: u32) {
    if let Some(word) = first_word(ports) {
        *word = u64::from(ports) << 32 | u64::from(sequence);
    }
}

/// Whether [`expect_first`] has announced this segment. True only once, so the engine gets a retransmission.
#[inline(always)]
pub(crate) fn take_first(ports: u32, sequence: u32) -> bool {
    let expected = u64::from(ports) << 32 | u64::from(sequence);
    first_word(ports).filter(|word| **word == expected).map(core::mem::take).is_some()
}

#[inline(always)]
fn first_word(ports: u32) -> Option<&'static mut u64> {
    let word = LANE_FIRST.get_ptr_mut(mix(ports.into()) as u32 % FIRST_WORDS)?;
    // SAFETY: it is an array's entry. If another CPU replaces it, a segment goes to the engine.
    Some(unsafe { &mut *word })
}

/// Nanoseconds of a clock that also runs while the host is suspended.
#[inline(always)]
pub(crate) fn now() -> u64 {
    // SAFETY: it has no arguments.
    unsafe { helpers::bpf_ktime_get_boot_ns() }
}

/// The packet.
#[derive(Clone, Copy)]
pub(crate) struct Skb(*mut __sk_buff);

// SAFETY, for all blocks: the pointer is the program's context. The verifier checks each buffer
// against its length, and the helpers check offsets into the packet.
impl Skb {
    #[inline(always)]
    pub(crate) fn of(ctx: &TcContext) -> Skb {
        Skb(ctx.skb.skb)
    }

    #[inline(always)]
    pub(crate) fn fields(&self) -> &__sk_buff {
        unsafe { &*self.0 }
    }

    /// `None` if it is not IP.
    #[inline(always)]
    pub(crate) fn is_v6(self) -> Option<bool> {
        match self.fields().protocol as u16 {
            IPV4 => Some(false),
            IPV6 => Some(true),
            _ => None,
        }
    }

    #[inline(always)]
    pub(crate) fn socket_cookie(self) -> u64 {
        unsafe { helpers::bpf_get_socket_cookie(self.0.cast()) }
    }

    /// The first byte that the peer has not acknowledged to the sending socket, and its round trip in
    /// microseconds. `None` without such a socket, and after a timeout.
    #[inline(always)]
    pub(crate) fn connection(self) -> Option<(u32, u32)> {
        unsafe {
            let socket = (*self.0).__bindgen_anon_2.sk.as_mut()?;
            let tcp = helpers::bpf_tcp_sock(socket).as_ref()?;
            (tcp.icsk_retransmits == 0).then_some((tcp.snd_una, tcp.srtt_us >> 3))
        }
    }

    /// Reads from the start of the IP header, whatever link header there is.
    #[inline(always)]
    pub(crate) fn load_ip<const N: usize>(self) -> Option<[u32; N]> {
        let (mut words, length) = ([0; N], 4 * N as u32);
        let (skb, to) = (self.0.cast(), words.as_mut_ptr().cast());
        ok(unsafe { helpers::bpf_skb_load_bytes_relative(skb, 0, to, length, BPF_HDR_START_NET) })?;
        Some(words)
    }

    #[inline(always)]
    pub(crate) fn load_text(self, offset: u32, work: &mut Taken, length: u32) -> Option<()> {
        let to = work.words().as_mut_ptr().cast();
        ok(unsafe { helpers::bpf_skb_load_bytes(self.0.cast(), offset, to, bounded(length)?) })
    }

    #[inline(always)]
    pub(crate) fn store_text(self, offset: u32, work: &mut Taken, length: u32) -> Option<()> {
        let from = work.words().as_ptr().cast();
        ok(unsafe { helpers::bpf_skb_store_bytes(self.0, offset, from, bounded(length)?, 0) })
    }

    #[inline(always)]
    pub(crate) fn resize(self, length: u32) -> Option<()> {
        ok(unsafe { helpers::bpf_skb_change_tail(self.0, length, 0) })
    }

    /// Tells the kernel the packet's IP version. A change adds or removes 20 bytes.
    #[inline(always)]
    pub(crate) fn set_version(self, is_v6: bool) -> Option<()> {
        let wanted = if is_v6 { IPV6 } else { IPV4 };
        if self.fields().protocol == u32::from(wanted) {
            return Some(());
        }
        ok(unsafe { helpers::bpf_skb_change_proto(self.0, wanted, 0) })
    }

    /// A sender leaves its checksum to the network card, which would write it into the ciphertext.
    /// No helper withdraws that request, but the kernel forgets it when the start of the transport
    /// header is removed. Probes make the same request, so no lane opens where this fails.
    #[inline(always)]
    pub(crate) fn cancel_checksum_offload(self, transport: u32) -> Option<()> {
        let bytes = transport as i32 + 4;
        ok(unsafe { helpers::bpf_skb_adjust_room(self.0, -bytes, BPF_ADJ_ROOM_MAC, 0) })?;
        ok(unsafe { helpers::bpf_skb_adjust_room(self.0, bytes, BPF_ADJ_ROOM_MAC, 0) })
    }

    /// Sends it to a neighbour. The helper expects a link header to replace. Without a next hop, kernels
    /// from before October 2025 would leak the route entry of each packet of the host.
    #[inline(always)]
    pub(crate) fn send_out_of(self, ifindex: u32, mut next_hop: LaneAddress) -> Option<i32> {
        const AF_INET: u32 = 2;
        const AF_INET6: u32 = 10;
        // With the family in place of the version, this is a `struct bpf_redir_neigh`.
        next_hop[0] = if next_hop[0] == 6 { AF_INET6 } else { AF_INET };
        let next_hop = next_hop.as_mut_ptr().cast();
        let length = size_of::<LaneAddress>() as i32;
        ok(unsafe { helpers::bpf_skb_change_head(self.0, ETHERNET, 0) })?;
        Some(unsafe { helpers::bpf_redirect_neigh(ifindex, next_hop, length, 0) } as i32)
    }

    /// Makes it arrive on a device. What the network card has found out about the datagram does not
    /// apply to its content.
    #[inline(always)]
    pub(crate) fn receive_on(self, ifindex: u32) -> i32 {
        unsafe {
            helpers::bpf_csum_level(self.0, BPF_CSUM_LEVEL_RESET.into());
            helpers::bpf_set_hash_invalid(self.0);
            helpers::bpf_redirect(ifindex, BPF_F_INGRESS.into()) as i32
        }
    }
}

#[inline(always)]
fn ok(result: i64) -> Option<()> {
    (result == 0).then_some(())
}

/// Checks a length where the verifier sees it.
#[inline(always)]
fn bounded(length: u32) -> Option<u32> {
    let mut below = opaque(length.wrapping_sub(1) as usize);
    if below >= MAX_PACKET as usize {
        return None;
    }
    // SAFETY: the instruction changes this register only.
    unsafe { asm!("{0} += 1", inout(reg) below, options(nomem, nostack)) };
    Some(below as u32)
}

/// Returns the former value. `at` must point into a map's entry.
#[inline(always)]
unsafe fn fetch_add(at: *mut u64, mut value: u64) -> u64 {
    unsafe {
        asm!("{0} = atomic_fetch_add((u64 *)({1} + 0), {0})", inout(reg) value, in(reg) at);
    }
    value
}

/// Returns the former value. `at` must point into a map's entry.
#[inline(always)]
pub(crate) unsafe fn compare_and_swap(at: *mut u64, mut expected: u64, new: u64) -> u64 {
    unsafe {
        asm!("r0 = cmpxchg_64({0} + 0, r0, {1})", in(reg) at, in(reg) new, inout("r0") expected);
    }
    expected
}
