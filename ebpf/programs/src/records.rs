//! Records of sockets that are connected through a VIP.
//!
//! ```text
//! a socket's cookie ─> its entry in SOCKET_CACHE, if that is free or its own
//!                  └─> else storage that the kernel keeps with the socket
//! ```
//!
//! The kernel's storage has no bound, but costs each new socket 2 µs, several times the cost of everything else done
//! for a connection. Cookies are sequential: a collision needs a socket that stays open while as many others follow as
//! `SOCKET_CACHE` has entries.
use core::ffi::c_void;

use aya_ebpf::{
    bindings::BPF_SK_STORAGE_GET_F_CREATE,
    helpers::generated::{bpf_get_socket_cookie, bpf_sk_storage_get},
};
use shoal_maps::{CachedSocket, SocketVip};

use crate::{
    counters,
    maps::{LAST_CACHED_SOCKET, SOCKET_CACHE, SOCKETS, wrap},
};

/// Finds the record of a socket. The arguments are the program's context and a pointer to the
/// socket.
#[inline(always)]
pub(crate) fn find(ctx: *mut c_void, socket: *mut c_void) -> Option<*mut SocketVip> {
    if socket.is_null() {
        return None;
    }
    let (cookie, entry) = entry(ctx)?;
    // SAFETY: fields of an array's entry.
    unsafe {
        if (*entry).cookie == cookie {
            return Some(&raw mut (*entry).record);
        }
        if (*entry).displaced == 0 {
            return None;
        }
    }
    socket_storage(socket, 0)
}

/// Adds a record for a socket that has none, with the arguments of [`find`]. Fails only without
/// memory.
#[inline(always)]
pub(crate) fn create(ctx: *mut c_void, socket: *mut c_void) -> Option<*mut SocketVip> {
    let (cookie, entry) = entry(ctx)?;
    // SAFETY: as above. If two sockets claim the entry at the same moment, at least one sees both
    // claims and does not take it.
    unsafe {
        let claims = &raw mut (*entry).claims;
        if claims.read_volatile() == 0 {
            counters::add_word(claims, 1);
            if claims.read_volatile() == 1 {
                (*entry).cookie = cookie;
                return Some(&raw mut (*entry).record);
            }
            counters::add_word(claims, -1);
        }
        (*entry).displaced = 1;
    }
    socket_storage(socket, BPF_SK_STORAGE_GET_F_CREATE.into())
}

/// Frees the entry of a closed socket. The record stays until another socket takes the entry,
/// because TCP's callbacks about the connection's end may follow this call.
#[inline(always)]
pub(crate) fn release(ctx: *mut c_void) {
    let Some((cookie, entry)) = entry(ctx) else { return };
    // SAFETY: as above.
    unsafe {
        if (*entry).cookie == cookie {
            counters::add_word(&raw mut (*entry).claims, -1);
        }
    }
}

/// A socket's cookie, and the entry for it.
#[inline(always)]
fn entry(ctx: *mut c_void) -> Option<(u64, *mut CachedSocket)> {
    // SAFETY: the context is valid for the run of the program.
    let cookie = unsafe { bpf_get_socket_cookie(ctx) };
    Some((cookie, SOCKET_CACHE.get_ptr_mut(wrap(cookie as u32, &LAST_CACHED_SOCKET))?))
}

#[inline(always)]
fn socket_storage(socket: *mut c_void, flags: u64) -> Option<*mut SocketVip> {
    // SAFETY: the map, and a socket that is not null.
    let record = unsafe {
        let map = (&raw const SOCKETS).cast_mut().cast();
        bpf_sk_storage_get(map, socket, core::ptr::null_mut(), flags)
    };
    if record.is_null() { None } else { Some(record.cast()) }
}
