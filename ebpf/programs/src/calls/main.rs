//! Counts the TCP connections that watched containers open, for verified updates. These programs
//! run after the load balancer's at the same hooks, and change nothing.
#![no_std]
#![no_main]
#![feature(asm_experimental_arch)]

use core::{arch::asm, ffi::c_void, mem::offset_of};

use aya_ebpf::{
    EbpfContext,
    bindings::{
        BPF_F_NO_PREALLOC, BPF_NOEXIST, BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB,
        BPF_SOCK_OPS_TCP_CONNECT_CB, bpf_sock_addr, bpf_sock_ops,
    },
    helpers::generated::{bpf_get_netns_cookie, bpf_get_retval},
    macros::{cgroup_sock_addr, map, sock_ops},
    maps::HashMap,
    programs::{SockAddrContext, SockOpsContext},
};
use shoal_maps::{Address, CallKey, CallStats, MAX_CALL_DESTINATIONS, MAX_CALL_WATCHES};

const AF_INET: u32 = 2;
const TCP: u32 = 6;
/// The error with which the load balancer reports a policy.
const EACCES: i32 = 13;
/// Keeps the result of the programs before, even if they rejected the call.
const CONTINUE: i32 = 1;

#[map]
static CALL_BUDGETS: HashMap<u64, u32> =
    HashMap::with_max_entries(MAX_CALL_WATCHES, BPF_F_NO_PREALLOC);
#[map]
static CALLS: HashMap<CallKey, CallStats> =
    HashMap::with_max_entries(MAX_CALL_WATCHES * MAX_CALL_DESTINATIONS, BPF_F_NO_PREALLOC);

/// Reads four bytes of a context. The verifier needs a constant offset, which only assembly ensures.
macro_rules! word {
    ($ctx:expr, $offset:expr) => {{
        let value: u64;
        // SAFETY: a field of the context; the verifier checks the offset.
        unsafe {
            asm!(
                "{value} = *(u32 *)({ctx} + {offset})",
                value = out(reg) value,
                ctx = in(reg) $ctx.as_ptr(),
                offset = const $offset,
            );
        }
        value as u32
    }};
}

/// Reads an IPv6 address of a context.
macro_rules! ipv6 {
    ($ctx:expr, $offset:expr) => {
        Address::of_halves([
            u64::from(word!($ctx, $offset)) | u64::from(word!($ctx, $offset + 4)) << 32,
            u64::from(word!($ctx, $offset + 8)) | u64::from(word!($ctx, $offset + 12)) << 32,
        ])
    };
}

/// Counts the start and the success of each handshake. User space derives the failures, which then
/// include handshakes that hang.
#[sock_ops]
pub fn call_handshakes(ctx: SockOpsContext) -> u32 {
    let is_start = match ctx.op() {
        BPF_SOCK_OPS_TCP_CONNECT_CB => true,
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB => false,
        _ => return CONTINUE as u32,
    };
    let address = if word!(ctx, offset_of!(bpf_sock_ops, family)) == AF_INET {
        Address::v4(word!(ctx, offset_of!(bpf_sock_ops, remote_ip4)).to_ne_bytes())
    } else {
        ipv6!(ctx, offset_of!(bpf_sock_ops, remote_ip6))
    };
    // This field has 32 bits in network order.
    let [.., high, low] = word!(ctx, offset_of!(bpf_sock_ops, remote_port)).to_ne_bytes();
    if let Some(stats) = stats(ctx.as_ptr(), address, [high, low]) {
        increment(if is_start { &mut stats.attempts } else { &mut stats.established });
    }
    CONTINUE as u32
}

#[cgroup_sock_addr(connect4)]
pub fn call_rejected4(ctx: SockAddrContext) -> i32 {
    let address = word!(ctx, offset_of!(bpf_sock_addr, user_ip4));
    count_if_rejected(&ctx, Address::v4(address.to_ne_bytes()));
    CONTINUE
}

#[cgroup_sock_addr(connect6)]
pub fn call_rejected6(ctx: SockAddrContext) -> i32 {
    count_if_rejected(&ctx, ipv6!(ctx, offset_of!(bpf_sock_addr, user_ip6)));
    CONTINUE
}

/// A `connect()` that the load balancer rejects starts no handshake.
#[inline(always)]
fn count_if_rejected(ctx: &SockAddrContext, address: Address) {
    // SAFETY: no arguments, no effects.
    let result = unsafe { bpf_get_retval() };
    if result == 0 || word!(ctx, offset_of!(bpf_sock_addr, protocol)) != TCP {
        return;
    }
    let [high, low, ..] = word!(ctx, offset_of!(bpf_sock_addr, user_port)).to_ne_bytes();
    if let Some(stats) = stats(ctx.as_ptr(), address, [high, low]) {
        increment(if result == -EACCES { &mut stats.denied } else { &mut stats.attempts });
    }
}

/// The caller's entry for a destination. `None` if the caller is not watched or has too many.
#[inline(always)]
fn stats(ctx: *mut c_void, address: Address, port: [u8; 2]) -> Option<&'static mut CallStats> {
    // SAFETY: the context is valid for the run of the program.
    let netns_cookie = unsafe { bpf_get_netns_cookie(ctx) };
    let budget = CALL_BUDGETS.get_ptr_mut(&netns_cookie)?;
    let key = CallKey { netns_cookie, address, port, pad: [0; 6] };
    if CALLS.get_ptr(&key).is_none() {
        // SAFETY: a live entry. If two CPUs race, user space corrects the budget at its next reading.
        unsafe { budget.write_volatile(budget.read_volatile().checked_sub(1)?) };
        let _ = CALLS.insert(&key, &CallStats::default(), BPF_NOEXIST.into());
    }
    // SAFETY: a live entry, whose fields are only changed atomically.
    CALLS.get_ptr_mut(&key).map(|stats| unsafe { &mut *stats })
}

/// Adds one atomically. `core::sync::atomic` has no addition for this target.
#[inline(always)]
fn increment(counter: &mut u64) {
    // SAFETY: the instruction touches only the counter.
    unsafe { asm!("lock *(u64 *)({at} + 0) += {one}", at = in(reg) counter, one = in(reg) 1_u64) }
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
