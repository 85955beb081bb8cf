//! Counters that user space reads.
use core::arch::asm;

use shoal_maps::{Backend, BackendStats, DropReason, Traffic};

use crate::maps::{BACKEND_STATS, DROP_COUNTS, TRAFFIC};

/// Counts a dropped packet.
#[inline(always)]
pub(crate) fn dropped(reason: DropReason) {
    if let Some(count) = DROP_COUNTS.get_ptr_mut(reason as u32) {
        // SAFETY: this CPU's own entry, and programs of one CPU do not interrupt each other.
        unsafe { *count += 1 }
    }
}

/// Direction of a packet, from the task's point of view.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// Delivered to the task.
    Received,
    /// Accepted from the task.
    Sent,
}

/// Counts a packet of `bytes` of a local task.
#[inline(always)]
pub(crate) fn traffic(task: u64, bytes: u32, direction: Direction) {
    let slot = match TRAFFIC.get_ptr_mut(&task) {
        Some(slot) => slot,
        None => {
            // Fails if the table is full. Then the task's packets are forwarded but not counted.
            let _ = TRAFFIC.insert(&task, &Traffic::default(), 0);
            match TRAFFIC.get_ptr_mut(&task) {
                Some(slot) => slot,
                None => return,
            }
        }
    };
    // SAFETY: this CPU's own entry.
    let slot = unsafe { &mut *slot };
    match direction {
        Direction::Received => {
            slot.rx_packets += 1;
            slot.rx_bytes += u64::from(bytes);
        }
        Direction::Sent => {
            slot.tx_packets += 1;
            slot.tx_bytes += u64::from(bytes);
        }
    }
}

/// The counters of a task at an index of `BACKEND_STATS`; `None` when the index belongs to another
/// task.
#[inline(always)]
pub(crate) fn of(index: u32, task: u64) -> Option<*mut BackendStats> {
    let counted = BACKEND_STATS.get_ptr_mut(index)?;
    // SAFETY: fields of an entry, which exist as long as the map.
    unsafe {
        ((&raw const (*counted).task).read_volatile() == task).then_some(&raw mut (*counted).stats)
    }
}

/// Counts a connection sent to a backend.
#[inline(always)]
pub(crate) fn connection(backend: &Backend) {
    add_connection(of(backend.stats, backend.task), 0);
}

/// Adds one to a backend's total of connections, and `open` to its open ones.
#[inline(always)]
pub(crate) fn add_connection(stats: Option<*mut BackendStats>, open: u64) {
    let Some(stats) = stats else { return };
    // SAFETY: fields of a live entry.
    unsafe {
        add(&raw mut (*stats).connections, 1);
        if open != 0 {
            add((&raw mut (*stats).active).cast(), open);
        }
    }
}

/// Changes the number of a backend's connections that are open through sockets.
#[inline(always)]
pub(crate) fn active(index: u32, task: u64, change: i64) {
    if let Some(stats) = of(index, task) {
        // SAFETY: a field of a live entry; two's complement, so the sign does not matter.
        unsafe { add((&raw mut (*stats).active).cast(), change as u64) }
    }
}

/// Changes the number of connections that are open at the sockets of a task of this node.
#[inline(always)]
pub(crate) fn accepted(index: u32, task: u64, change: i32) {
    let Some(stats) = of(index, task) else { return };
    // SAFETY: a field of a live entry.
    let open = unsafe {
        add_word((&raw mut (*stats).accepted).cast(), change);
        (&raw const (*stats).accepted).read_volatile()
    };
    set_open(stats, open.into());
}

/// Records how many connections are open at a task.
#[inline(always)]
pub(crate) fn set_open(stats: *mut BackendStats, open: i64) {
    // SAFETY: fields of a live entry.
    unsafe {
        let own = (&raw const (*stats).active).read_volatile();
        let others = (open - own).clamp(0, i64::from(u32::MAX)) as u32;
        (&raw mut (*stats).others).write_volatile(others);
    }
}

/// Adds to a 32-bit word atomically, see [`add`].
///
/// # Safety
///
/// `at` must be valid and aligned.
#[inline(always)]
pub(crate) unsafe fn add_word(at: *mut u32, value: i32) {
    // SAFETY: the caller's; the instruction touches nothing else.
    unsafe {
        asm!("lock *(u32 *)({at} + 0) += {value}", at = in(reg) at, value = in(reg) i64::from(value))
    }
}

/// Adds atomically. In assembly, because `core::sync::atomic` has no addition for this target: the
/// target is declared without compare-and-swap.
///
/// # Safety
///
/// `at` must be valid and aligned.
#[inline(always)]
pub(crate) unsafe fn add(at: *mut u64, value: u64) {
    // SAFETY: the caller's; the instruction touches nothing else.
    unsafe { asm!("lock *(u64 *)({at} + 0) += {value}", at = in(reg) at, value = in(reg) value) }
}
