//! Keeps the static program from loading the host's modules for name services (NSS).
//!
//! They are built for the host's glibc, and may crash a program that contains another one.
#![expect(unsafe_code, reason = "glibc's function has no safe wrapper")]

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    /// nss.h: replaces a database's line of `/etc/nsswitch.conf` for this process.
    fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
}

/// Looks up host names in `/etc/hosts` and DNS alone, which are part of glibc itself. The program
/// uses no other database. Call it before any thread exists.
pub(crate) fn use_only_built_in() {
    // SAFETY: both strings end with a zero and live for ever. No other thread looks up a name. The
    // call fails only for an unknown database.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}
