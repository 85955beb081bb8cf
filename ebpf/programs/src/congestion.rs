//! Switches the distant TCP connections of containers from CUBIC to BBR.
//!
//! ```text
//! the handshake is slow ─> each round trip is watched
//!   one is short ─> the peer is near, and was only busy
//!   a transfer has begun ─> BBR, unless the application has made its own choice
//!     other traffic fills the modem ─> CUBIC, until that queue is gone
//! ```
use aya_ebpf::{
    bindings::{
        BPF_F_CLONE, BPF_F_NO_PREALLOC, BPF_SK_STORAGE_GET_F_CREATE,
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB, BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB,
        BPF_SOCK_OPS_RTT_CB, BPF_SOCK_OPS_RTT_CB_FLAG, bpf_map_type::BPF_MAP_TYPE_SK_STORAGE,
        bpf_sock, bpf_sock_ops,
    },
    btf_maps::SkStorage,
    helpers::generated::{
        bpf_getsockopt, bpf_ktime_get_ns, bpf_setsockopt, bpf_sk_storage_get,
        bpf_sock_ops_cb_flags_set,
    },
    macros::btf_map,
    programs::{SockOpsContext, SockoptContext},
};
use core::ptr::{null, null_mut};
use shoal_maps::{Congestion, DISTANT_US, QueueWatch, RoundTrips};

/// The socket option that names the congestion control (tcp(7)).
const SOL_TCP: i32 = 6;
const TCP_CONGESTION: i32 = 13;
/// Names with their padding. The kernel's longest is 15 bytes, and no longer one begins like these.
const CUBIC: u64 = u64::from_ne_bytes(*b"cubic\0\0\0");
const BBR: u64 = u64::from_ne_bytes(*b"bbr\0\0\0\0\0");
const NAME_LENGTH: i32 = 8;
/// Acknowledged bytes that make a transfer. They take at least two round trips, so one delay is no
/// evidence of distance.
const TRANSFER: u64 = 32 << 10;
/// The kernel keeps the smoothed round trip in eighths of a microsecond.
const SRTT_SHIFT: u32 = 3;

/// Like aya's `SkStorage`, but an accepted socket inherits the entry of its listener.
#[repr(C)]
struct InheritedStorage {
    r#type: *const [i32; BPF_MAP_TYPE_SK_STORAGE as usize],
    key: *const i32,
    value: *const u32,
    max_entries: *const [i32; 0],
    map_flags: *const [i32; (BPF_F_NO_PREALLOC | BPF_F_CLONE) as usize],
}

// SAFETY: the fields only describe the map to the loader, and are never read.
unsafe impl Sync for InheritedStorage {}

/// Has an entry for each socket whose application has chosen a congestion control. The socket's
/// present one cannot show that, because the choice may be the default.
#[btf_map]
static OWN_CONGESTION: InheritedStorage = InheritedStorage {
    r#type: null(),
    key: null(),
    value: null(),
    max_entries: null(),
    map_flags: null(),
};

/// Has an entry for each socket that was switched to BBR here.
#[btf_map]
static QUEUE_WATCHES: SkStorage<QueueWatch> = SkStorage::new();

/// Notes an application's choice, and changes nothing about the call.
#[inline(always)]
pub(crate) fn note_choice(ctx: &SockoptContext) {
    let call = ctx.sockopt;
    // SAFETY: fields of the context, each read whole.
    unsafe {
        let level = (&raw const (*call).level).read_volatile();
        let name = (&raw const (*call).optname).read_volatile();
        let socket = (&raw const (*call).__bindgen_anon_1.sk).read_volatile();
        if level == SOL_TCP && name == TCP_CONGESTION {
            has_choice(socket, BPF_SK_STORAGE_GET_F_CREATE.into());
        }
        // The kernel then uses the caller's value instead of its copy, which is cut after a page.
        (&raw mut (*call).optlen).write_volatile(0);
    }
}

/// Handles one callback of TCP.
#[inline(always)]
pub(crate) fn handle(ctx: &SockOpsContext) {
    let ops = ctx.ops;
    match ctx.op() {
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB | BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB => {
            if is_distant(ops) {
                watch_round_trips(ops, true);
            }
        }
        BPF_SOCK_OPS_RTT_CB => {
            if !handle_round_trip(ops) {
                watch_round_trips(ops, false);
            }
        }
        _ => {}
    }
}

/// Returns whether later round trips matter.
#[inline(always)]
fn handle_round_trip(ops: *mut bpf_sock_ops) -> bool {
    // SAFETY: fields of the context.
    let socket = unsafe { (&raw const (*ops).__bindgen_anon_2.sk).read_volatile() };
    let acknowledged = unsafe { (&raw const (*ops).bytes_acked).read_volatile() };
    if acknowledged < TRANSFER {
        return is_distant(ops);
    }
    if has_choice(socket, 0) {
        return false;
    }
    if let Some(watch) = queue_watch(socket, 0) {
        follow_queue(ops, watch);
        return true;
    }
    // Any other algorithm than Linux's default is a choice of the operator.
    is_distant(ops)
        && algorithm(ops) == CUBIC
        && set_algorithm(ops, BBR)
        && queue_watch(socket, BPF_SK_STORAGE_GET_F_CREATE.into()).is_some()
}

#[inline(always)]
fn follow_queue(ops: *mut bpf_sock_ops, watch: *mut QueueWatch) {
    // SAFETY: fields of the context, and storage of a socket that TCP has locked.
    let switch = unsafe {
        let round_trips = RoundTrips {
            shortest: (&raw const (*ops).rtt_min).read_volatile(),
            smoothed: (&raw const (*ops).srtt_us).read_volatile() >> SRTT_SHIFT,
        };
        (*watch).handle_round_trip(round_trips, bpf_ktime_get_ns())
    };
    match switch {
        None => {}
        Some(Congestion::Bbr) => {
            set_algorithm(ops, BBR);
        }
        Some(Congestion::Cubic) => {
            // Starting BBR resets the slow start threshold, so CUBIC finds its share as a new connection
            // does. From BBR's small window it would take minutes.
            set_algorithm(ops, CUBIC);
            set_algorithm(ops, BBR);
            set_algorithm(ops, CUBIC);
        }
    }
}

/// Also true before the first measurement.
#[inline(always)]
fn is_distant(ops: *mut bpf_sock_ops) -> bool {
    // SAFETY: a field of the context.
    unsafe { (&raw const (*ops).rtt_min).read_volatile() >= DISTANT_US }
}

/// Keeps the callbacks that earlier programs have requested.
#[inline(always)]
fn watch_round_trips(ops: *mut bpf_sock_ops, is_watched: bool) {
    // SAFETY: the context is valid for the run of the program.
    unsafe {
        let flags = (&raw const (*ops).bpf_sock_ops_cb_flags).read_volatile();
        let others = flags & !BPF_SOCK_OPS_RTT_CB_FLAG;
        let own = if is_watched { BPF_SOCK_OPS_RTT_CB_FLAG } else { 0 };
        bpf_sock_ops_cb_flags_set(ops, (others | own) as i32);
    }
}

#[inline(always)]
fn algorithm(ops: *mut bpf_sock_ops) -> u64 {
    let mut name: u64 = 0;
    let buffer = (&raw mut name).cast();
    // SAFETY: the context, and a buffer of the given length.
    unsafe { bpf_getsockopt(ops.cast(), SOL_TCP, TCP_CONGESTION, buffer, NAME_LENGTH) };
    name
}

/// False if the kernel lacks the algorithm, or if a route has locked another.
#[inline(always)]
fn set_algorithm(ops: *mut bpf_sock_ops, mut name: u64) -> bool {
    let buffer = (&raw mut name).cast();
    // SAFETY: the context, and a buffer of the given length.
    unsafe { bpf_setsockopt(ops.cast(), SOL_TCP, TCP_CONGESTION, buffer, NAME_LENGTH) == 0 }
}

#[inline(always)]
fn queue_watch(socket: *mut bpf_sock, flags: u64) -> Option<*mut QueueWatch> {
    if socket.is_null() {
        return None;
    }
    let map = (&raw const QUEUE_WATCHES).cast_mut().cast();
    // SAFETY: the map, and a socket that is not null.
    let watch = unsafe { bpf_sk_storage_get(map, socket.cast(), null_mut(), flags) };
    if watch.is_null() { None } else { Some(watch.cast()) }
}

#[inline(always)]
fn has_choice(socket: *mut bpf_sock, flags: u64) -> bool {
    let map = (&raw const OWN_CONGESTION).cast_mut().cast();
    // SAFETY: the map, and a socket that is not null.
    !socket.is_null()
        && unsafe { !bpf_sk_storage_get(map, socket.cast(), null_mut(), flags).is_null() }
}
