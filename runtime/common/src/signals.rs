//! Keeps signals from interrupting a long system call.
#![expect(unsafe_code, reason = "rustix cannot change a thread's signal mask")]

use std::{mem::MaybeUninit, ptr::null_mut};

/// Runs `work` while other threads get the process's signals. The kernel abandons the verification of
/// an eBPF program for any signal, such as that of an ended child.
pub fn without_signals<T>(work: impl FnOnce() -> T) -> T {
    let mut all = MaybeUninit::<libc::sigset_t>::zeroed();
    let mut before = MaybeUninit::<libc::sigset_t>::zeroed();
    // SAFETY: both sets are valid memory of the right type. The calls fail only for invalid arguments.
    unsafe {
        libc::sigfillset(all.as_mut_ptr());
        libc::pthread_sigmask(libc::SIG_BLOCK, all.as_ptr(), before.as_mut_ptr());
    }
    let result = work();
    // SAFETY: the call above has filled `before`.
    unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, before.as_ptr(), null_mut()) };
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocks_children() -> bool {
        let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).unwrap();
        u64::from_str_radix(mask.trim(), 16).unwrap() & (1 << (libc::SIGCHLD - 1)) != 0
    }

    #[test]
    fn signals_are_blocked_only_meanwhile() {
        assert!(without_signals(blocks_children));
        assert!(!blocks_children());
    }
}
