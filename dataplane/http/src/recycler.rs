//! The program's allocator: the system's, but a worker keeps the small blocks that it frees, and takes
//! them again. glibc keeps only seven of a size, up to 1 KiB, while a worker frees those of a whole round
//! of requests together. Other threads and processes keep nothing, so their memory is as it would be.
#![expect(unsafe_code, reason = "an allocator")]
use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
    ptr,
};

/// Small blocks have 8, 24, 40, ... bytes. glibc gives no other sizes, so rounding up wastes nothing.
const STEP: usize = 16;
const SMALLEST: usize = 8;
/// So many sizes are kept: up to 4 KiB.
const SIZES: usize = 256;
/// Bytes that a thread keeps. Beyond it all are freed, as they may have sizes that are no longer needed.
const MAX_KEPT: usize = 1 << 20;

/// To be the `#[global_allocator]` of a program that may be the proxy.
pub struct Recycler;

/// It has no destructor, so it can be used at any time in a thread's life.
struct Shelf {
    keeps: Cell<bool>,
    bytes: Cell<usize>,
    /// A list for each size. Each block begins with the address of the next, or null.
    first: [Cell<*mut u8>; SIZES],
}

thread_local! {
    static SHELF: Shelf = const {
        let first = [const { Cell::new(ptr::null_mut()) }; SIZES];
        Shelf { keeps: Cell::new(false), bytes: Cell::new(0), first }
    };
}

/// This thread keeps blocks from now on. They would be lost if it ended before the process.
pub(crate) fn keep_blocks() {
    SHELF.with(|shelf| shelf.keeps.set(true));
}

/// The number of the size, if blocks for this layout are kept.
#[inline]
fn size_number(layout: Layout) -> Option<usize> {
    let size = (layout.size() + STEP - SMALLEST - 1) / STEP;
    (size < SIZES && layout.align() <= SMALLEST).then_some(size)
}

#[inline]
fn block(size: usize) -> Layout {
    // SAFETY: the alignment is a power of two, and every caller's size is below `SIZES`.
    unsafe { Layout::from_size_align_unchecked(SMALLEST + size * STEP, SMALLEST) }
}

/// What the system is asked for.
#[inline]
fn rounded(layout: Layout) -> Layout {
    size_number(layout).map_or(layout, block)
}

impl Shelf {
    #[inline]
    fn take(&self, size: usize) -> Option<*mut u8> {
        let first = Some(self.first[size].get()).filter(|first| !first.is_null())?;
        // SAFETY: a block in a list is the shelf's alone, and `dealloc` has written an address into it.
        self.first[size].set(unsafe { first.cast::<*mut u8>().read() });
        self.bytes.set(self.bytes.get() - block(size).size());
        Some(first)
    }

    #[cold]
    fn clear(&self) {
        for size in 0..SIZES {
            while let Some(kept) = self.take(size) {
                // SAFETY: the system has given it with this layout, and nobody has it now.
                unsafe { System.dealloc(kept, block(size)) };
            }
        }
    }
}

// SAFETY: every block comes from the system with the `rounded` layout, which is no smaller and no less
// aligned, and goes back with the same. Meanwhile it has one user, or is in one thread's list for it.
unsafe impl GlobalAlloc for Recycler {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let kept = size_number(layout).and_then(|size| SHELF.with(|shelf| shelf.take(size)));
        // SAFETY: the size is not 0, as the caller's is not.
        kept.unwrap_or_else(|| unsafe { System.alloc(rounded(layout)) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { System.alloc_zeroed(rounded(layout)) }
    }

    #[inline]
    unsafe fn dealloc(&self, freed: *mut u8, layout: Layout) {
        SHELF.with(|shelf| match size_number(layout).filter(|_| shelf.keeps.get()) {
            Some(size) => {
                // SAFETY: the caller gives the block up. It has the room and the alignment of an address.
                unsafe { freed.cast::<*mut u8>().write(shelf.first[size].replace(freed)) };
                shelf.bytes.set(shelf.bytes.get() + block(size).size());
                if shelf.bytes.get() > MAX_KEPT {
                    shelf.clear();
                }
            }
            // SAFETY: the system has given it with this layout.
            None => unsafe { System.dealloc(freed, rounded(layout)) },
        });
    }

    #[inline]
    unsafe fn realloc(&self, old: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller promises that this size is valid with this alignment.
        let wanted = unsafe { Layout::from_size_align_unchecked(bytes, layout.align()) };
        let (from, to) = (rounded(layout), rounded(wanted));
        if from.align() == to.align()
            && !(size_number(wanted).is_some() && SHELF.with(|s| s.keeps.get()))
        {
            // SAFETY: the system has given it with `from`, and it will go back with `to`.
            return unsafe { System.realloc(old, from, to.size()) };
        }
        // SAFETY: the size is not 0, both blocks have the bytes that are copied, and the old one is given
        // up only if there is a new one.
        unsafe {
            let new = self.alloc(wanted);
            if !new.is_null() {
                ptr::copy_nonoverlapping(old, new, bytes.min(layout.size()));
                self.dealloc(old, layout);
            }
            new
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{Rng, SeedableRng, rngs::StdRng};

    #[test]
    fn blocks_are_aligned_and_apart_and_keep_their_bytes_while_the_shelf_stays_bounded() {
        let (mut random, mut used) = (StdRng::seed_from_u64(1), Vec::new());
        let kept = || SHELF.with(|shelf| shelf.bytes.get());
        let mut most = 0;
        for step in 0..20_000 {
            if step == 2000 {
                assert_eq!(kept(), 0);
                keep_blocks();
            }
            let (bytes, mark) = (random.random_range(1..5000), random.random::<u8>());
            let is_growing = step % 4000 < 2000;
            // SAFETY: each block is used within its size, and given back once, with its layout.
            unsafe {
                let (new, align) = if used.is_empty() || (is_growing && random.random()) {
                    let align = 1 << random.random_range(0..6);
                    (Recycler.alloc(Layout::from_size_align(bytes, align).unwrap()), align)
                } else {
                    let (old, layout, mark): (*mut u8, Layout, u8) =
                        used.swap_remove(random.random_range(0..used.len()));
                    let has_mark =
                        |at, count| std::slice::from_raw_parts(at, count) == vec![mark; count];
                    assert!(has_mark(old, layout.size()));
                    if !is_growing {
                        Recycler.dealloc(old, layout);
                        continue;
                    }
                    let new = Recycler.realloc(old, layout, bytes);
                    assert!(has_mark(new, bytes.min(layout.size())));
                    (new, layout.align())
                };
                assert_eq!(new.addr() % align, 0);
                new.write_bytes(mark, bytes);
                used.push((new, Layout::from_size_align(bytes, align).unwrap(), mark));
            }
            most = most.max(kept());
        }
        assert!((MAX_KEPT / 2..=MAX_KEPT).contains(&most), "{most}");
        SHELF.with(Shelf::clear);
        assert_eq!(kept(), 0);
    }
}
