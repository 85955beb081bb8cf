//! A barrier for the optimiser.
use core::arch::asm;

/// Hides from the compiler what it knows of a number, so that it keeps the checks that follow.
#[inline(always)]
pub(crate) fn opaque(mut number: usize) -> usize {
    // SAFETY: the instruction changes nothing.
    unsafe { asm!("{0} += 0", inout(reg) number, options(nomem, nostack)) };
    number
}
