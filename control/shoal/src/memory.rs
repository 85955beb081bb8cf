//! Keeps the daemon going on a host that is short of memory.
pub(crate) mod idle;

use std::{fs, io, ops::Range, ptr};

const SCORE: &str = "/proc/self/oom_score_adj";

/// Lets the kernel kill containers before this process and those that it starts for the node, and
/// keeps this program's code in memory once it has run. The kernel would otherwise read the code of
/// each heartbeat from a disk that is busy with paging. The heap is not locked, since the allocator
/// could then give none of it back. [`idle`] unlocks the code that is no longer used.
pub(crate) fn withstand_pressure() {
    // A negative score is an operator's choice, and stays. A positive one comes from a desktop's
    // session. The value is that of Docker's unit.
    if fs::read_to_string(SCORE).is_ok_and(|score| !score.starts_with('-'))
        && let Err(error) = fs::write(SCORE, "-500")
    {
        tracing::info!(%error, "the daemon may be killed before containers if memory runs out");
    }
    for (start, length) in code(&fs::read_to_string("/proc/self/maps").unwrap_or_default()) {
        lock_when_used(start, length);
    }
}

#[expect(unsafe_code, reason = "the standard library has no call that locks memory")]
fn lock_when_used(start: usize, length: usize) {
    // SAFETY: the kernel checks the range, and neither reads nor changes its content.
    if unsafe { libc::mlock2(ptr::without_provenance(start), length, libc::MLOCK_ONFAULT) } != 0 {
        let error = io::Error::last_os_error();
        tracing::debug!(%error, "the daemon's code may be paged out");
    }
}

/// Unlocks and unmaps the pages of this program's code and constants. They stay in the page cache,
/// where the kernel can reclaim them. Each page is mapped and locked again when it is next used.
#[expect(unsafe_code, reason = "the standard library has no call that unmaps pages")]
fn release_program() -> io::Result<()> {
    let smaps = fs::read_to_string("/proc/self/smaps")?;
    let in_code = (release_program as *const ()).addr();
    let in_constants = SCORE.as_ptr().addr();
    for address in [in_code, in_constants] {
        let Some(range) = unmodified_mapping(&smaps, address) else { continue };
        let start = ptr::without_provenance_mut::<libc::c_void>(range.start);
        // SAFETY: the range is a read-only mapping of the program's file, with no relocations or
        // other private changes. The next access therefore reads the same bytes.
        let failed = unsafe {
            libc::munlock(start, range.len()) != 0
                || libc::madvise(start, range.len(), libc::MADV_DONTNEED) != 0
        };
        let result = if failed { Err(io::Error::last_os_error()) } else { Ok(()) };
        lock_when_used(range.start, range.len());
        result?;
    }
    Ok(())
}

/// The read-only file mapping that contains `address`, unless it has private changes such as a
/// debugger's breakpoints.
fn unmodified_mapping(smaps: &str, address: usize) -> Option<Range<usize>> {
    let mut lines = smaps.lines();
    let range = lines
        .by_ref()
        .flat_map(code)
        .map(|(start, length)| start..start + length)
        .find(|range| range.contains(&address))?;
    let modified = lines.find_map(|line| kibibytes(line, "Anonymous:"))?;
    (modified == 0).then_some(range)
}

/// Reads the first line of the form `NAME 12 kB` from a file in /proc.
fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse().ok()
}

/// Lets glibc return large blocks to the kernel when they are freed. By default it raises these
/// thresholds to the largest block so far, and each thread's arena then keeps up to 64 MiB unused.
/// Call this before any thread is started.
#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "the standard library cannot configure the allocator")]
pub(crate) fn return_large_blocks() {
    for threshold in [libc::M_MMAP_THRESHOLD, libc::M_TRIM_THRESHOLD] {
        // SAFETY: the call takes no pointer, and no other thread reads the setting yet.
        unsafe { libc::mallopt(threshold, 4 << 20) };
    }
}

/// Start and length of the read-only mappings of files, from a table in the format of proc(5).
fn code(maps: &str) -> impl Iterator<Item = (usize, usize)> {
    maps.lines().filter(|line| line.contains(" /")).filter_map(|line| {
        let (range, permissions) = line.split_once(' ')?;
        let (start, end) = range.split_once('-').filter(|_| permissions.starts_with("r-"))?;
        let [start, end] = [start, end].map(|address| usize::from_str_radix(address, 16).ok());
        Some((start?, end?.checked_sub(start?)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writable_and_modified_mappings_are_never_released() {
        let smaps = "1000-3000 r--p 00000000 fe:00 7 /usr/bin/shoal\nRss: 8 kB\nAnonymous: 0 kB\n\
                     3000-4000 r-xp 00002000 fe:00 7 /usr/bin/shoal\nRss: 4 kB\nAnonymous: 4 kB\n\
                     4000-5000 rw-p 00003000 fe:00 7 /usr/bin/shoal\nRss: 4 kB\nAnonymous: 0 kB\n";
        assert_eq!(unmodified_mapping(smaps, 0x2fff), Some(0x1000..0x3000));
        for address in [0x3000, 0x4000, 0x5000] {
            assert_eq!(unmodified_mapping(smaps, address), None);
        }
    }

    #[test]
    fn a_released_page_is_unmapped_and_keeps_its_content() {
        use std::{hint::black_box, os::unix::fs::FileExt};

        // A page fault maps up to 2 MiB around it, so other threads cannot map the middle.
        static CONSTANTS: [u8; 5 << 20] = [7; 5 << 20];
        let middle = &black_box(&CONSTANTS)[CONSTANTS.len() / 2];
        let pagemap = fs::File::open("/proc/self/pagemap").unwrap();
        let smaps = fs::read_to_string("/proc/self/smaps").unwrap();
        let page_size = kibibytes(&smaps, "KernelPageSize:").unwrap() * 1024;
        let page = ptr::from_ref(middle).addr() as u64 / page_size;
        let is_mapped = || {
            let mut entry = [0; 8];
            pagemap.read_exact_at(&mut entry, page * 8).unwrap();
            (u64::from_ne_bytes(entry) >> 63) == 1
        };
        // In the second round the page is locked.
        for _ in 0..2 {
            assert_eq!(*black_box(middle), 7);
            assert!(is_mapped());
            release_program().unwrap();
            assert!(!is_mapped());
        }
    }

    #[test]
    fn code_and_constants_are_locked_and_no_data() {
        let maps = "1000-3000 r--p 00000000 fe:00 7 /usr/bin/shoal\n\
                    3000-4000 r-xp 00002000 fe:00 7 /usr/bin/shoal\n\
                    4000-5000 rw-p 00003000 fe:00 7 /usr/bin/shoal\n\
                    5000-9000 rw-p 00000000 00:00 0 [heap]\n";
        assert_eq!(code(maps).collect::<Vec<_>>(), [(0x1000, 0x2000), (0x3000, 0x1000)]);
    }
}
