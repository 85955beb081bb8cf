//! System calls for which aya has no safe function: reading and replacing pinned links of any kind,
//! access to maps in batches, and a network namespace for checks of the host. Layouts are those of
//! `include/uapi/linux/bpf.h`.
#![expect(unsafe_code, reason = "system calls")]
use std::{
    cell::Cell,
    ffi::CString,
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
    os::unix::ffi::OsStrExt,
    path::Path,
    thread,
};

/// `BPF_OBJ_PIN`.
const OBJ_PIN: libc::c_long = 6;
/// `BPF_OBJ_GET`.
const OBJ_GET: libc::c_long = 7;
/// `BPF_OBJ_GET_INFO_BY_FD`.
const OBJ_GET_INFO_BY_FD: libc::c_long = 15;
/// `BPF_MAP_LOOKUP_AND_DELETE_ELEM`.
const MAP_LOOKUP_AND_DELETE: libc::c_long = 21;
/// `BPF_MAP_LOOKUP_BATCH`.
pub(crate) const MAP_LOOKUP_BATCH: libc::c_long = 24;
/// `BPF_MAP_UPDATE_BATCH`.
const MAP_UPDATE_BATCH: libc::c_long = 26;
/// `BPF_LINK_CREATE`.
const LINK_CREATE: libc::c_long = 28;
/// `BPF_LINK_UPDATE`.
const LINK_UPDATE: libc::c_long = 29;
/// `BPF_LINK_DETACH`.
const LINK_DETACH: libc::c_long = 34;
/// `BPF_CGROUP_SETSOCKOPT`.
const CGROUP_SETSOCKOPT: u32 = 22;
/// `BPF_LINK_TYPE_CGROUP`.
const LINK_CGROUP: u32 = 3;
/// `BPF_LINK_TYPE_XDP`.
const LINK_XDP: u32 = 6;
/// `BPF_LINK_TYPE_TCX`.
const LINK_TCX: u32 = 11;

/// Target of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Target {
    /// A control group, by its id: the inode number of its directory.
    Cgroup(u64),
    /// A network interface, by its index; 0 when it is gone.
    Interface(u32),
    /// Something else.
    Other,
}

/// The kernel's `struct bpf_link_info`, as far as it is read.
#[repr(C)]
#[derive(Default)]
struct LinkInfo {
    kind: u32,
    id: u32,
    program: u32,
    pad: u32,
    /// The start of the union: `cgroup_id`, or `tcx.ifindex` and `tcx.attach_type`, or
    /// `xdp.ifindex`.
    first: [u32; 2],
    rest: [u64; 4],
}

/// Opens a pinned object.
pub(crate) fn pinned(path: &Path) -> io::Result<OwnedFd> {
    #[repr(C)]
    struct Attr {
        path: u64,
        fd: u32,
        flags: u32,
    }
    let path = CString::new(path.as_os_str().as_bytes())?;
    let attr = Attr { path: path.as_ptr() as u64, fd: 0, flags: 0 };
    // SAFETY: `attr` has the layout of this command, and `path` outlives the call.
    let fd = unsafe { bpf(OBJ_GET, &attr) }?;
    // SAFETY: the call has just made this descriptor, which has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Attaches a program to a control group's `setsockopt()` calls, and pins the link.
pub(crate) fn attach_to_setsockopt(
    program: BorrowedFd<'_>,
    cgroup: BorrowedFd<'_>,
    pin: &Path,
) -> io::Result<()> {
    #[repr(C)]
    struct Create {
        program: u32,
        target: u32,
        hook: u32,
        flags: u32,
    }
    let create = Create {
        program: program.as_raw_fd() as u32,
        target: cgroup.as_raw_fd() as u32,
        hook: CGROUP_SETSOCKOPT,
        flags: 0,
    };
    // SAFETY: `create` has the layout of this command, and the new descriptor has no other owner.
    let link = unsafe { OwnedFd::from_raw_fd(bpf(LINK_CREATE, &create)?) };
    self::pin(link.as_fd(), pin)
}

/// Pins a map, a program or a link.
pub(crate) fn pin(object: BorrowedFd<'_>, path: &Path) -> io::Result<()> {
    #[repr(C)]
    struct Pin {
        path: u64,
        fd: u32,
        flags: u32,
    }
    let path = CString::new(path.as_os_str().as_bytes())?;
    let attr = Pin { path: path.as_ptr() as u64, fd: object.as_raw_fd() as u32, flags: 0 };
    // SAFETY: `attr` has the layout of this command, and `path` outlives the call.
    unsafe { bpf(OBJ_PIN, &attr) }.map(drop)
}

/// Reads the first `length` bytes of what the kernel says about a link or a program.
fn info(object: BorrowedFd<'_>, length: usize) -> io::Result<LinkInfo> {
    #[repr(C)]
    struct Attr {
        fd: u32,
        length: u32,
        info: u64,
    }
    let mut info = LinkInfo::default();
    let attr = Attr {
        fd: object.as_raw_fd() as u32,
        length: length.min(size_of::<LinkInfo>()) as u32,
        info: (&raw mut info) as u64,
    };
    // SAFETY: `attr` has the layout of this command; the kernel writes at most `length` bytes of
    // integers to `info`.
    unsafe { bpf(OBJ_GET_INFO_BY_FD, &attr) }?;
    Ok(info)
}

/// A program's description begins with its kind and its id, like a link's.
pub(crate) fn program_id(program: BorrowedFd<'_>) -> io::Result<u32> {
    Ok(info(program, size_of::<[u32; 2]>())?.id)
}

/// Reads the target of a link.
pub(crate) fn target(link: BorrowedFd<'_>) -> io::Result<Target> {
    let info = info(link, size_of::<LinkInfo>())?;
    Ok(match info.kind {
        LINK_CGROUP => {
            let [low, high] = info.first.map(u32::to_ne_bytes);
            let mut id = [0; 8];
            id[..4].copy_from_slice(&low);
            id[4..].copy_from_slice(&high);
            Target::Cgroup(u64::from_ne_bytes(id))
        }
        LINK_TCX | LINK_XDP => Target::Interface(info.first[0]),
        _ => Target::Other,
    })
}

/// Replaces the program of a link, atomically for packets.
pub(crate) fn replace(link: BorrowedFd<'_>, program: BorrowedFd<'_>) -> io::Result<()> {
    #[repr(C)]
    struct Attr {
        link: u32,
        program: u32,
        flags: u32,
        old: u32,
    }
    let attr = Attr {
        link: link.as_raw_fd() as u32,
        program: program.as_raw_fd() as u32,
        flags: 0,
        old: 0,
    };
    // SAFETY: `attr` has the layout of this command.
    unsafe { bpf(LINK_UPDATE, &attr) }.map(drop)
}

/// Detaches a link at once. If only its pin is removed, the kernel detaches it some time later.
pub(crate) fn detach(link: BorrowedFd<'_>) -> io::Result<()> {
    let fd = link.as_raw_fd() as u32;
    // SAFETY: the command's layout is one `u32`.
    unsafe { bpf(LINK_DETACH, &fd) }.map(drop)
}

/// Arguments of the batch commands.
#[repr(C)]
pub(crate) struct Batch {
    pub(crate) from: u64,
    pub(crate) next: u64,
    pub(crate) keys: u64,
    pub(crate) values: u64,
    /// The kernel writes the number of processed entries here.
    pub(crate) count: Cell<u32>,
    pub(crate) map: u32,
    pub(crate) element_flags: u64,
    pub(crate) flags: u64,
}

/// Inserts or replaces entries of a hash map. If the kernel refuses an entry, those before it are
/// written already.
pub(crate) fn update<K: aya::Pod, V: aya::Pod>(
    map: BorrowedFd<'_>,
    keys: &[K],
    values: &[V],
) -> io::Result<()> {
    let batch = Batch {
        from: 0,
        next: 0,
        keys: keys.as_ptr() as u64,
        values: values.as_ptr() as u64,
        count: Cell::new(keys.len().min(values.len()) as u32),
        map: map.as_raw_fd() as u32,
        element_flags: 0,
        flags: 0,
    };
    // SAFETY: the layout is this command's; there are `count` keys and values, of the map's sizes.
    unsafe { bpf(MAP_UPDATE_BATCH, &batch) }.map(drop)
}

/// Removes an entry of a hash map, and returns the value that it had at that moment.
pub(crate) fn take<K: aya::Pod, V: aya::Pod + Default>(map: &OwnedFd, key: &K) -> io::Result<V> {
    #[repr(C)]
    struct Attr {
        map: u32,
        pad: u32,
        key: u64,
        value: u64,
    }
    let mut value = V::default();
    let (map, key) = (map.as_raw_fd() as u32, std::ptr::from_ref(key) as u64);
    let attr = Attr { map, pad: 0, key, value: (&raw mut value) as u64 };
    // SAFETY: the layout is this command's; key and value are plain data of the map's sizes.
    unsafe { bpf(MAP_LOOKUP_AND_DELETE, &attr) }?;
    Ok(value)
}

/// Monotonic time, ns, as the programs read it.
pub(crate) fn monotonic() -> u64 {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call fills the structure; this clock is always there.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// Index of a network interface of the calling thread's namespace.
pub(crate) fn interface_index(name: &str) -> io::Result<u32> {
    let name = CString::new(name)?;
    // SAFETY: `name` ends with a zero and outlives the call.
    match unsafe { libc::if_nametoindex(name.as_ptr()) } {
        0 => Err(io::Error::last_os_error()),
        index => Ok(index),
    }
}

/// Runs a function in a temporary network namespace with a loopback interface. `None` when there
/// cannot be one.
pub(crate) fn in_empty_namespace<T: Send>(job: impl FnOnce() -> T + Send) -> Option<T> {
    let inside = || {
        // SAFETY: only this thread is moved, and it ends with the function.
        match unsafe { libc::unshare(libc::CLONE_NEWNET) } {
            0 => Some(job()),
            _ => None,
        }
    };
    thread::scope(|scope| scope.spawn(inside).join().ok().flatten())
}

/// Number of hash map entries read by one call.
const BATCH: usize = 512;

/// Calls a function for every entry of a hash map, or of an array in its order. Entries of a hash map
/// that change meanwhile may be missed or seen twice.
pub(crate) fn entries<K: aya::Pod + Default, V: aya::Pod + Default>(
    map: &impl AsFd,
    each: &mut impl FnMut(&K, &V),
) -> io::Result<()> {
    let (mut keys, mut values) = (vec![K::default(); BATCH], vec![V::default(); BATCH]);
    // The kernel's position: the number of a hash bucket.
    let (mut from, mut next) = (0_u64, 0_u64);
    let mut first = true;
    loop {
        let batch = Batch {
            from: if first { 0 } else { (&raw mut from) as u64 },
            next: (&raw mut next) as u64,
            keys: keys.as_mut_ptr() as u64,
            values: values.as_mut_ptr() as u64,
            count: Cell::new(BATCH as u32),
            map: map.as_fd().as_raw_fd() as u32,
            element_flags: 0,
            flags: 0,
        };
        // SAFETY: the layout is this command's; keys and values are plain data with room for
        // `count`.
        let result = unsafe { bpf(MAP_LOOKUP_BATCH, &batch) };
        let count = batch.count.get() as usize;
        let end = match result {
            Ok(_) => false,
            Err(e) if e.raw_os_error() == Some(libc::ENOENT) => true,
            Err(e) => return Err(e),
        };
        keys.iter().zip(&values).take(count.min(BATCH)).for_each(|(key, value)| each(key, value));
        if end {
            return Ok(());
        }
        (from, first) = (next, false);
    }
}

/// # Safety
///
/// `attr` must be of the command's layout, with all pointers in it valid.
pub(crate) unsafe fn bpf<T>(command: libc::c_long, attr: &T) -> io::Result<i32> {
    let length = size_of::<T>();
    // SAFETY: the kernel reads `length` bytes of `attr`; the rest is the caller's responsibility.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attr), length) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) }
}
