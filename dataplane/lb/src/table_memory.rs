//! Array maps of the programs, mapped into memory. `BACKEND_STATS` and `ATTEMPTS` have so many
//! entries that a system call for each would take long.
#![expect(unsafe_code, reason = "memory shared with the kernel")]
use shoal_maps::{AttemptEntry, CachedCaller};
use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd},
    ptr::NonNull,
    sync::atomic::AtomicU64,
};

/// An entry type for which any bytes are a valid value.
pub(crate) trait Entry: Sync {}
impl Entry for AtomicU64 {}
impl Entry for AttemptEntry {}
impl Entry for CachedCaller {}

/// An atomic integer, which may be read while the programs change it.
pub(crate) trait Word: Entry {}
impl Word for AtomicU64 {}

/// An entry of several words. It is only copied, never borrowed.
pub(crate) trait Record: Entry + Copy {}
impl Record for AttemptEntry {}
impl Record for CachedCaller {}

/// All entries of an array, shared with the programs.
pub(crate) struct TableMemory<A: Entry> {
    start: NonNull<A>,
    entries: usize,
}

// SAFETY: shared memory that stays mapped as long as this value exists; entries that are not atomic
// are only copied.
unsafe impl<A: Entry> Send for TableMemory<A> {}
// SAFETY: as above.
unsafe impl<A: Entry> Sync for TableMemory<A> {}

impl<A: Entry> TableMemory<A> {
    /// Maps an array made with `BPF_F_MMAPABLE`. `entries` is the number of `A` in all its values
    /// together.
    pub(crate) fn new(map: BorrowedFd<'_>, entries: usize) -> io::Result<TableMemory<A>> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let length = entries * size_of::<A>();
        // SAFETY: a new mapping at an address the kernel chooses; it checks the length.
        let start = unsafe {
            let at = std::ptr::null_mut();
            libc::mmap(at, length, access, libc::MAP_SHARED, map.as_raw_fd(), 0)
        };
        match NonNull::new(start.cast::<A>()) {
            Some(memory) if start != libc::MAP_FAILED => Ok(TableMemory { start: memory, entries }),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

impl<A: Word> TableMemory<A> {
    /// The words.
    pub(crate) fn all(&self) -> &[A] {
        // SAFETY: mapped as long as `self`, aligned to a page, and any bytes are a valid value.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.entries) }
    }
}

impl<A: Record> TableMemory<A> {
    pub(crate) fn entries(&self) -> u32 {
        self.entries as u32
    }

    /// Copies of all entries. One that is being changed may be a mixture of old and new.
    pub(crate) fn copies(&self) -> impl Iterator<Item = A> {
        (0..self.entries as u32).filter_map(|entry| self.copy(entry))
    }

    /// A copy of one entry; `None` beyond the end.
    pub(crate) fn copy(&self, entry: u32) -> Option<A> {
        let within = (entry as usize) < self.entries;
        // SAFETY: within the mapping, aligned to a page and eight bytes, and any bytes are a valid
        // value.
        within.then(|| unsafe { self.start.add(entry as usize).read_volatile() })
    }

    /// Replaces an entry. One beyond the end is ignored.
    pub(crate) fn replace(&mut self, entry: u32, value: A) {
        if (entry as usize) < self.entries {
            // SAFETY: as above.
            unsafe { self.start.add(entry as usize).write_volatile(value) }
        }
    }
}

impl<A: Entry> Drop for TableMemory<A> {
    fn drop(&mut self) {
        // SAFETY: mapped in `new`, and no longer borrowed.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.entries * size_of::<A>()) };
    }
}
