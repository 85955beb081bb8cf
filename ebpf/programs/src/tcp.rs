//! Measurements by TCP itself for connections to tasks: round-trip times, retransmissions, failed attempts.
//!
//! ```text
//! a socket connects through a VIP ─> its handshake is watched
//!   it fails ─> refused, if any segment was received, else unanswered
//!   it succeeds ─> its round-trip time
//! a task's socket accepts ─> the round-trip time as the task sees it; one more open connection
//!   it ends ─> one less
//! a segment of either is retransmitted ─> counted
//! ```
use aya_ebpf::{
    bindings::{
        BPF_F_NO_PREALLOC, BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB, BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB,
        BPF_SOCK_OPS_RETRANS_CB, BPF_SOCK_OPS_RETRANS_CB_FLAG, BPF_SOCK_OPS_STATE_CB,
        BPF_SOCK_OPS_STATE_CB_FLAG, BPF_SOCK_OPS_TCP_CONNECT_CB, bpf_sock_ops,
    },
    helpers::generated::bpf_sock_ops_cb_flags_set,
    macros::map,
    maps::{PerCpuArray, PerCpuHashMap},
    programs::SockOpsContext,
};
use shoal_maps::{
    Address, Endpoint, HANDSHAKE_BUCKETS, HANDSHAKE_FIRST, MAX_TCP_STATS, SocketVip, TcpKey,
    TcpSide, TcpStats,
};

use crate::{counters, maps::found, records};

/// Address family of IPv4 (`include/linux/socket.h`).
const AF_INET: u32 = 2;
/// States of a connection (`include/net/tcp_states.h`).
const SYN_SENT: u32 = 2;
const CLOSE: u32 = 7;
/// The program's result in every case: the kernel continues as without it.
pub(crate) const CONTINUE: u32 = 1;

#[map]
static TCP_STATS: PerCpuHashMap<TcpKey, TcpStats> =
    PerCpuHashMap::with_max_entries(MAX_TCP_STATS, BPF_F_NO_PREALLOC);
/// Initial value of an entry, which is too large for the stack.
#[map]
static TCP_STATS_NEW: PerCpuArray<TcpStats> = PerCpuArray::with_max_entries(1, 0);

/// Handles one callback.
#[inline(always)]
pub(crate) fn handle(ctx: &SockOpsContext) -> u32 {
    let ops = ctx.ops;
    match ctx.op() {
        BPF_SOCK_OPS_TCP_CONNECT_CB if backend(ops).is_some() => {
            watch(ops, BPF_SOCK_OPS_STATE_CB_FLAG | BPF_SOCK_OPS_RETRANS_CB_FLAG);
        }
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB => {
            if let Some(task) = backend(ops) {
                watch(ops, BPF_SOCK_OPS_RETRANS_CB_FLAG);
                handshake(ops, task, TcpSide::Client);
            }
        }
        BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB => {
            if let Some(endpoint) = local_endpoint(ops) {
                watch(ops, BPF_SOCK_OPS_STATE_CB_FLAG | BPF_SOCK_OPS_RETRANS_CB_FLAG);
                counters::accepted(endpoint.stats, endpoint.task, 1);
                handshake(ops, endpoint.task, TcpSide::Server);
            }
        }
        BPF_SOCK_OPS_STATE_CB if ctx.arg(1) == CLOSE => match ctx.arg(0) {
            SYN_SENT => failed(ops),
            // Only sockets that have accepted a connection are watched beyond the handshake.
            _ => {
                if let Some(endpoint) = local_endpoint(ops) {
                    counters::accepted(endpoint.stats, endpoint.task, -1);
                }
            }
        },
        BPF_SOCK_OPS_RETRANS_CB => retransmitted(ops),
        _ => {}
    }
    CONTINUE
}

/// Requests further callbacks for this socket.
#[inline(always)]
fn watch(ops: *mut bpf_sock_ops, flags: u32) {
    // SAFETY: the context is valid for the run of the program. Fails only for request sockets.
    let _ = unsafe { bpf_sock_ops_cb_flags_set(ops, flags as i32) };
}

/// The task that a socket is connected to through a VIP.
#[inline(always)]
fn backend(ops: *mut bpf_sock_ops) -> Option<u64> {
    record(ops).map(|record| record.task).filter(|task| *task != 0)
}

/// The record of a socket that was connected through a VIP.
#[inline(always)]
fn record(ops: *mut bpf_sock_ops) -> Option<&'static SocketVip> {
    // SAFETY: a field of the context, read whole.
    let socket = unsafe { (&raw const (*ops).__bindgen_anon_2.sk).read_volatile() };
    // SAFETY: a live entry: plain integers.
    records::find(ops.cast(), socket.cast()).map(|record| unsafe { &*record })
}

/// The endpoint of the local task that has the socket's own address.
#[inline(always)]
fn local_endpoint(ops: *mut bpf_sock_ops) -> Option<&'static Endpoint> {
    let address = local_address(ops);
    found!(ENDPOINTS, &address).filter(|endpoint| endpoint.ifindex != 0 && endpoint.task != 0)
}

#[inline(always)]
fn local_address(ops: *mut bpf_sock_ops) -> Address {
    // SAFETY: fields of the context. The verifier requires that each is read whole and by itself.
    // All are read before any branch, because the compiler would otherwise merge two reads into one
    // at a variable offset.
    unsafe {
        let family = (&raw const (*ops).family).read_volatile();
        let v4 = (&raw const (*ops).local_ip4).read_volatile().to_ne_bytes();
        let a = (&raw const (*ops).local_ip6[0]).read_volatile().to_ne_bytes();
        let b = (&raw const (*ops).local_ip6[1]).read_volatile().to_ne_bytes();
        let c = (&raw const (*ops).local_ip6[2]).read_volatile().to_ne_bytes();
        let d = (&raw const (*ops).local_ip6[3]).read_volatile().to_ne_bytes();
        if family == AF_INET {
            return Address::v4(v4);
        }
        Address([
            a[0], a[1], a[2], a[3], b[0], b[1], b[2], b[3], c[0], c[1], c[2], c[3], d[0], d[1],
            d[2], d[3],
        ])
    }
}

/// Counts a handshake by its round-trip time.
#[inline(always)]
fn handshake(ops: *mut bpf_sock_ops, task: u64, side: TcpSide) {
    // Eighths of a microsecond. Zero when a segment was retransmitted (RFC 6298, 3).
    // SAFETY: a field of the context.
    let measured = unsafe { (&raw const (*ops).srtt_us).read_volatile() } >> 3;
    if measured == 0 {
        return;
    }
    let Some(stats) = stats(task, side) else { return };
    let mut bucket = 0;
    let mut bound = HANDSHAKE_FIRST;
    while bucket < HANDSHAKE_BUCKETS && measured > bound {
        bucket += 1;
        bound <<= 1;
    }
    if bucket <= HANDSHAKE_BUCKETS {
        // SAFETY: fields of a live entry.
        unsafe {
            counters::add(&raw mut (*stats).handshakes[bucket], 1);
            counters::add(&raw mut (*stats).handshake_us, u64::from(measured));
        }
    }
}

/// Counts a failed attempt to connect: as refused if a segment was received, else as unanswered.
/// The application has closed the socket already, which removed the task from the socket's record.
/// The backend's address in the record still identifies the task.
#[inline(always)]
fn failed(ops: *mut bpf_sock_ops) {
    let Some(record) = record(ops) else { return };
    let Some(endpoint) = found!(ENDPOINTS, &record.backend) else { return };
    let Some(stats) = stats(endpoint.task, TcpSide::Client) else { return };
    // SAFETY: a field of the context, and fields of a live entry.
    unsafe {
        match (&raw const (*ops).segs_in).read_volatile() {
            0 => counters::add(&raw mut (*stats).unanswered, 1),
            _ => counters::add(&raw mut (*stats).refused, 1),
        }
    }
}

#[inline(always)]
fn retransmitted(ops: *mut bpf_sock_ops) {
    let (task, side) = match backend(ops) {
        Some(task) => (task, TcpSide::Client),
        None => match local_endpoint(ops) {
            Some(endpoint) => (endpoint.task, TcpSide::Server),
            None => return,
        },
    };
    if let Some(stats) = stats(task, side) {
        // SAFETY: a field of a live entry.
        unsafe { counters::add(&raw mut (*stats).retransmits, 1) }
    }
}

/// The entry of a task on this CPU; added if missing.
#[inline(always)]
fn stats(task: u64, side: TcpSide) -> Option<*mut TcpStats> {
    let key = TcpKey { task, side: side as u32, pad: 0 };
    if let Some(stats) = TCP_STATS.get_ptr_mut(&key) {
        return Some(stats);
    }
    let new = TCP_STATS_NEW.get(0)?;
    // Fails if the table is full. Then the task's connections work but are not measured.
    let _ = TCP_STATS.insert(&key, new, 0);
    TCP_STATS.get_ptr_mut(&key)
}
