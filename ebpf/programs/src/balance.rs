//! Choice of a backend. For VIPs the default is the less loaded of two random backends; services
//! with options use [`choice`]. Published ports use [`crate::port_choice`].
//!
//! Socket programs choose inline. Packet programs have too little stack for that. They call a
//! global function, which the verifier checks once, and pass its arguments and result through the
//! map [`CHOOSE_CALL`].
use aya_ebpf::{macros::map, maps::PerCpuArray};
use shoal_maps::{
    Address, BACKEND_GROUP, Backend, BackendGroup, BackendKey, BackendStats, EjectedKey,
    FULL_SHARE, MAX_CATCH_UP, Vip, backend_seal, flow_hash,
};

use crate::{
    choice, counters, health,
    maps::found,
    packet::{Packet, TCP},
    random::{self, split},
};

/// Number of further slots, or of further tasks of a published port, that are tried when no
/// candidate is healthy.
pub(crate) const EXTRA_CANDIDATES: u32 = 8;
/// Added to the load of an ejected candidate: more connections than a backend can have open.
const EJECTED: i64 = 1 << 40;
/// Added to the load of an ejected backend that is not a candidate, so that it is chosen last.
const LAST: i64 = 1 << 41;
const WORST: i64 = 1 << 42;
/// The bits below the open connections in a comparison of loads. [`WORST`] leaves room for them.
const LEAD_BITS: u32 = 20;

/// The connection that a backend is chosen for.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Wanted {
    /// A task that must not be chosen, or 0.
    pub(crate) excluded: u64,
    /// The task that connects, or 0. Used for affinity.
    pub(crate) client: u64,
    /// Identifies the connection for algorithms that hash. Read only when [`Vip::has_options`] is
    /// set.
    pub(crate) flow: u64,
    /// IP protocol.
    pub(crate) protocol: u8,
    /// Port of the service.
    pub(crate) port: [u8; 2],
    /// The result of [`crate::canaries::closed_to`].
    pub(crate) closed_subsets: u8,
}

/// Keys for look-ups.
#[repr(C)]
pub(crate) struct Keys {
    backend: BackendKey,
    pub(crate) choice: choice::Keys,
}

impl Keys {
    const EMPTY: Keys = Keys {
        backend: BackendKey { service: 0, network: 0, group: 0, pad: 0 },
        choice: choice::Keys::EMPTY,
    };
}

/// The slots that a backend is chosen from.
#[derive(Clone, Copy)]
pub(crate) struct Slots {
    /// The candidates. Both are the same slot when there is only one.
    pub(crate) first: u32,
    pub(crate) second: u32,
    /// Where the search continues when neither is healthy.
    pub(crate) next: u32,
}

/// A backend and its counters, looked up once.
#[derive(Clone, Copy)]
pub(crate) struct Chosen {
    pub(crate) backend: &'static Backend,
    /// Null when the task's counters were removed. An `Option` would be a flag beside the pointer,
    /// and the verifier of Linux 6.1 does not see that the flag guards it.
    stats: *mut BackendStats,
}

impl Chosen {
    #[inline(always)]
    fn of(backend: &'static Backend) -> Chosen {
        let stats = counters::of(backend.stats, backend.task);
        Chosen { backend, stats: stats.unwrap_or(core::ptr::null_mut()) }
    }

    /// Its counters; `None` when they were removed.
    #[inline(always)]
    pub(crate) fn stats(&self) -> Option<*mut BackendStats> {
        (!self.stats.is_null()).then_some(self.stats)
    }

    /// A copy of the backend. `None` if the VIP's entry was replaced meanwhile, and its memory
    /// belongs to another VIP by now. Each word is read only once, since it may change between two
    /// reads.
    #[inline(always)]
    pub(crate) fn copy(&self, vip: &Address) -> Option<Backend> {
        let halves: *const u64 = (&raw const self.backend.address).cast();
        // SAFETY: fields of a live entry: plain integers. An address is two aligned words.
        let (address, task, stats, seal) = unsafe {
            (
                Address::of_halves([halves.read_volatile(), halves.add(1).read_volatile()]),
                (&raw const self.backend.task).read_volatile(),
                (&raw const self.backend.stats).read_volatile(),
                (&raw const self.backend.seal).read_volatile(),
            )
        };
        let is_of_vip = seal == backend_seal(vip, &address, task);
        is_of_vip.then_some(Backend { address, task, stats, seal })
    }

    #[inline(always)]
    fn load(&self, one_of_two: bool) -> Load {
        self.stats().map_or(Load::default(), |stats| Load::of(stats, one_of_two))
    }
}

/// Connections of a backend.
#[derive(Clone, Copy, Default)]
pub(crate) struct Load {
    /// Those of other nodes included.
    pub(crate) open: i64,
    /// All that this node has sent to it.
    total: i64,
}

impl Load {
    /// Returns a task's load. If it is `one_of_two` candidates, what another node has reported counts
    /// one less afterwards: only a new connection brings a new report, and a backend that always
    /// lost would get none.
    #[inline(always)]
    pub(crate) fn of(stats: *mut BackendStats, one_of_two: bool) -> Load {
        // SAFETY: fields of a live entry. If two CPUs write, one change is lost, which does no harm.
        unsafe {
            let others = (&raw const (*stats).others).read_volatile();
            if one_of_two && others > 0 && (*stats).accepted <= 0 {
                (&raw mut (*stats).others).write_volatile(others - 1);
            }
            let open = (*stats).active + i64::from(others);
            Load { open, total: (*stats).connections as i64 }
        }
    }

    /// Compares the open connections and, if they are equal, the total ones, so that successive
    /// short connections are spread evenly, too. Computed without branches, because the verifier
    /// would check all the code behind each of them again.
    #[inline(always)]
    fn is_less_than(self, other: Load) -> bool {
        // Zero exactly if this one is behind, by at most `MAX_CATCH_UP`.
        let lead = (self.total - other.total + MAX_CATCH_UP) as u64 / MAX_CATCH_UP as u64;
        ((self.open - other.open) << LEAD_BITS) + (lead & ((1 << LEAD_BITS) - 1)) as i64 <= 0
    }
}

/// Arguments and result of [`shoal_choose`]. The packet programs run with softirqs off, one at a
/// time on a CPU.
#[repr(C)]
struct ChooseCall {
    key: ChooseKey,
    wanted: Wanted,
    keys: Keys,
    chosen: Backend,
}

/// Once the VIP is found, its key makes room for another, for which there is no stack.
#[repr(C)]
union ChooseKey {
    vip: Address,
    ejected: EjectedKey,
}

const _: () = assert!(size_of::<ChooseKey>() == size_of::<Address>());

#[map]
static CHOOSE_CALL: PerCpuArray<ChooseCall> = PerCpuArray::with_max_entries(1, 0);

/// Chooses the backend of a VIP for a packet, see [`choose`]. The next call overwrites the result.
#[inline(always)]
pub(crate) fn choose_for_packet(vip: &Address, wanted: &Wanted) -> Option<&'static Backend> {
    let call = CHOOSE_CALL.get_ptr_mut(0)?;
    // SAFETY: this CPU's own entry, which no other program uses during this run.
    let call = unsafe { &mut *call };
    call.key.vip = *vip;
    call.wanted = *wanted;
    if shoal_choose() == 0 {
        return None;
    }
    let Backend { address, task, seal, .. } = &call.chosen;
    if *seal != backend_seal(vip, address, *task) {
        // See [`Chosen::copy`]. The client sends the packet again.
        return None;
    }
    record_choice(&call.chosen, wanted);
    Some(&call.chosen)
}

/// Records that a new connection goes to a backend. This is not part of [`choose`], whose callers
/// have no stack left for it.
#[inline(always)]
fn record_choice(backend: &Backend, wanted: &Wanted) {
    if wanted.protocol == TCP {
        health::record_connection(backend.task, wanted.port);
    }
}

/// Chooses a backend for the arguments in [`CHOOSE_CALL`]; returns 0 when the VIP has none. Global,
/// so that the verifier checks it once and by itself.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn shoal_choose() -> u64 {
    let Some(call) = CHOOSE_CALL.get_ptr_mut(0) else { return 0 };
    // SAFETY: as above.
    let ChooseCall { key, wanted, keys, chosen } = unsafe { &mut *call };
    let Some(vip) = found!(VIPS, &key.vip) else { return 0 };
    // SAFETY: both kinds of key are plain integers.
    let ejected_key = unsafe { &mut key.ejected };
    let chosen_one = choose(vip, wanted, keys, |vip, wanted, slots, key| {
        pick_healthy(vip, wanted, slots, key, ejected_key)
    });
    match chosen_one {
        Some(of) => {
            *chosen = *of.backend;
            1
        }
        None => 0,
    }
}

/// Chooses the backend of a VIP for a socket, see [`choose`].
#[inline(always)]
pub(crate) fn choose_for_socket(
    address: &Address,
    vip: &'static Vip,
    wanted: &Wanted,
) -> Option<Chosen> {
    let chosen = choose(vip, wanted, &mut { Keys::EMPTY }, |_, wanted, slots, _| {
        let [first, second] = address.halves();
        let candidates = u64::from(slots.first) << 32 | u64::from(slots.second);
        let port = u64::from(u16::from_ne_bytes(wanted.port)) | u64::from(wanted.protocol) << 16;
        shoal_pick_healthy(first, second, candidates, slots.next, port)
    })?;
    record_choice(chosen.backend, wanted);
    Some(chosen)
}

/// Calls [`pick_healthy`] for a socket, which excludes no task. The function is global, so that the
/// verifier checks it once and by itself. Such a function takes only numbers. `port` has the
/// protocol above its 16 bits.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn shoal_pick_healthy(
    first: u64,
    second: u64,
    candidates: u64,
    next: u32,
    port: u64,
) -> u64 {
    let Some(vip) = found!(VIPS, &Address::of_halves([first, second])) else { return 0 };
    let protocol = (port >> 16) as u8;
    let port = (port as u16).to_ne_bytes();
    let wanted = Wanted { excluded: 0, client: 0, flow: 0, protocol, port, closed_subsets: 0 };
    let slots = Slots { first: (candidates >> 32) as u32, second: candidates as u32, next };
    pick_healthy(vip, &wanted, &slots, &mut { Keys::EMPTY.backend }, &mut EjectedKey::of_task(0))
}

/// Chooses the backend for a new connection. The default is the less loaded of two random ones
/// (Mitzenmacher, "The power of two choices", 2001). Services with options use [`choice`]. With
/// every algorithm an ejected backend is chosen only if there is no other, and the excluded one
/// never. Returns `None` when the VIP has no backend.
#[inline(always)]
fn choose(
    vip: &'static Vip,
    wanted: &Wanted,
    keys: &mut Keys,
    pick_healthy: impl FnOnce(&'static Vip, &Wanted, &Slots, &mut BackendKey) -> u64,
) -> Option<Chosen> {
    let count = vip.count;
    if count == 0 {
        return None;
    }
    let slots = if vip.has_options == 0 {
        let (first, second) = two_of(count);
        Slots { first, second, next: second + 1 }
    } else {
        choice::candidates(vip, wanted, &mut keys.choice)?
    };
    let all_eligible = wanted.excluded == 0 && health::none_ejected();
    let chosen = if all_eligible {
        less_loaded(vip, slots, &mut keys.backend)?
    } else {
        match pick_healthy(vip, wanted, &slots, &mut keys.backend) {
            0 => return None,
            slot => Chosen::of(backend(vip, slot as u32 - 1, &mut keys.backend)?),
        }
    };
    if vip.has_options != 0 {
        choice::store_affinity(vip, wanted, chosen.backend, &mut keys.choice);
    }
    Some(chosen)
}

/// Returns two random numbers below `count`, which is not zero. They differ unless `count` is 1.
#[inline(always)]
pub(crate) fn two_of(count: u32) -> (u32, u32) {
    let (first, rest) = split(random::quick(), count);
    match count {
        1 => (first, first),
        // The second number is counted from the first one. The comparison replaces a division,
        // which costs more.
        _ => {
            let second = first + 1 + split(rest, count - 1).0;
            (first, if second < count { second } else { second - count })
        }
    }
}

/// Chooses the less loaded of the candidates.
#[inline(always)]
fn less_loaded(vip: &'static Vip, slots: Slots, key: &mut BackendKey) -> Option<Chosen> {
    let of_first = group(vip, slots.first, key);
    let first = of_first.and_then(|group| in_group(group, slots.first));
    let second = if slots.second == slots.first {
        None
    } else {
        // Usually both are in one group. Then the second look-up is not needed.
        let same = slots.second / BACKEND_GROUP == slots.first / BACKEND_GROUP;
        let of_second = if same { of_first } else { group(vip, slots.second, key) };
        of_second.and_then(|group| in_group(group, slots.second))
    };
    Some(match (first, second) {
        (Some(a), Some(b)) => {
            let (a, b) = (Chosen::of(a), Chosen::of(b));
            if b.load(true).is_less_than(a.load(true)) { b } else { a }
        }
        (Some(one), None) | (None, Some(one)) => Chosen::of(one),
        // Both slots have just been emptied. Slot 0 is emptied last.
        (None, None) => Chosen::of(backend(vip, 0, key)?),
    })
}

/// Chooses the less loaded candidate. If both are ejected, chooses the least loaded healthy backend
/// of the next slots, if there is one. Returns the slot plus 1, or 0 when there is only the
/// excluded backend. Returns no pointer, because pointers that live through a loop exceed the
/// verifier's limits.
#[inline(always)]
fn pick_healthy(
    vip: &'static Vip,
    wanted: &Wanted,
    slots: &Slots,
    key: &mut BackendKey,
    ejected_key: &mut EjectedKey,
) -> u64 {
    let worst = Load { open: WORST, total: 0 };
    let count = vip.count.max(1);
    let are_two = slots.first != slots.second;
    // A client with affinity keeps its task while that has any share.
    let lot =
        if vip.choice.affinity != 0 && !are_two { 0 } else { random::below(FULL_SHARE.into()) };
    let mut best = Best { slot: 0, load: worst, lot: lot as u8, ejected_key };
    best.consider(vip, slots.first, wanted, EJECTED, are_two, key);
    best.consider(vip, slots.second, wanted, EJECTED, are_two, key);
    if best.load.open >= EJECTED {
        for step in 0..EXTRA_CANDIDATES {
            best.consider(vip, (slots.next + step) % count, wanted, LAST, false, key);
        }
    }
    best.slot
}

/// The best backend found so far.
struct Best<'a> {
    /// Slot plus 1; 0: none.
    slot: u64,
    /// Its load, with the penalty for an ejected one.
    load: Load,
    /// See [`health::avoided`].
    lot: u8,
    ejected_key: &'a mut EjectedKey,
}

impl Best<'_> {
    /// Compares with the backend of a slot. If that backend is ejected, `ejected` is added to its
    /// open connections.
    #[inline(always)]
    fn consider(
        &mut self,
        vip: &'static Vip,
        slot: u32,
        wanted: &Wanted,
        ejected: i64,
        one_of_two: bool,
        key: &mut BackendKey,
    ) {
        let Some(other) = backend(vip, slot, key).filter(|other| other.task != wanted.excluded)
        else {
            return;
        };
        let mut load = Chosen::of(other).load(one_of_two);
        *self.ejected_key = EjectedKey::of_port(other.task, wanted.port);
        let avoided = health::avoided(self.ejected_key, wanted.protocol, self.lot, one_of_two);
        load.open += ejected * avoided as i64;
        if load.is_less_than(self.load) {
            self.slot = u64::from(slot) + 1;
            self.load = load;
        }
    }
}

/// The backend in a slot.
#[inline(always)]
pub(crate) fn backend(
    vip: &'static Vip,
    slot: u32,
    key: &mut BackendKey,
) -> Option<&'static Backend> {
    in_group(group(vip, slot, key)?, slot)
}

/// The group of a slot.
#[inline(always)]
fn group(vip: &'static Vip, slot: u32, key: &mut BackendKey) -> Option<&'static BackendGroup> {
    if slot < BACKEND_GROUP {
        return Some(&vip.backends);
    }
    let (service, network) = (vip.service, vip.network);
    *key = BackendKey { service, network, group: slot / BACKEND_GROUP, pad: 0 };
    found!(BACKENDS, key)
}

#[inline(always)]
fn in_group(group: &'static BackendGroup, slot: u32) -> Option<&'static Backend> {
    Some(&group[(slot % BACKEND_GROUP) as usize]).filter(|backend| backend.task != 0)
}

/// Hash of the client's address, the ports and the protocol.
#[inline(always)]
pub(crate) fn flow(packet: &Packet<'_>) -> u64 {
    flow_hash(&packet.source, packet.source_port, packet.destination_port, packet.protocol)
}
