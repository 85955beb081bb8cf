//! A CPU's work memory, and the cipher on it.
use aya_ebpf::{macros::map, maps::PerCpuArray};
use shoal_maps::lane::{
    Work,
    cipher::{self, State, Steps, TEXT_BLOCKS, keep_first},
};

use crate::{kernel::compare_and_swap, sum};

#[map]
static LANE_WORK: PerCpuArray<Work> = PerCpuArray::with_max_entries(1, 0);

/// The right to use the work memory. Dropping it overwrites the key there.
pub(crate) struct Taken(*mut Work);

impl Taken {
    #[inline(always)]
    pub(crate) fn new() -> Option<Taken> {
        let work = LANE_WORK.get_ptr_mut(0)?;
        // SAFETY: the map's entry lives as long as the program.
        (unsafe { compare_and_swap(&raw mut (*work).is_taken, 0, 1) } == 0).then(|| Taken(work))
    }

    #[inline(always)]
    pub(crate) fn state(&mut self) -> &mut State {
        // SAFETY: nobody else has taken it, and the functions below run only while `self` is borrowed.
        unsafe { &mut (*self.0).state }
    }

    #[inline(always)]
    pub(crate) fn words(&mut self) -> &mut [u32] {
        self.state().text.as_flattened_mut()
    }

    /// Pads a packet with zeros to a whole block, and returns the sum of its words.
    #[inline(always)]
    pub(crate) fn pad_and_sum(&mut self, length: u32) -> u64 {
        shoal_lane_pad(length);
        shoal_lane_sum(length)
    }

    #[inline(always)]
    pub(crate) fn seal(&mut self, counter: u64, length: u32) {
        self.state().nonce = [0, counter as u32, (counter >> 32) as u32];
        Cipher.seal(0, length);
    }

    #[inline(always)]
    pub(crate) fn open(&mut self, counter: u64, length: u32) -> bool {
        self.state().nonce = [0, counter as u32, (counter >> 32) as u32];
        Cipher.open(0, length)
    }
}

impl Drop for Taken {
    #[inline(always)]
    fn drop(&mut self) {
        shoal_lane_forget();
        // SAFETY: as in `new`.
        unsafe { (&raw mut (*self.0).is_taken).write_volatile(0) };
    }
}

/// The cipher on the work memory.
pub(crate) struct Cipher;

impl Steps for Cipher {
    #[inline(always)]
    fn begin(&mut self) {
        shoal_lane_begin();
    }

    #[inline(always)]
    fn crypt(&mut self, counter: u32, block: u32) {
        shoal_lane_crypt(counter, block);
    }

    #[inline(always)]
    fn absorb(&mut self, block: u32, bytes: u32) {
        shoal_lane_absorb(block, bytes);
    }

    #[inline(always)]
    fn finish(&mut self, associated: u32, length: u32) -> u32 {
        shoal_lane_finish(associated, length) as u32
    }

    #[inline(always)]
    fn crypt_all(&mut self, first: u32, length: u32) {
        shoal_lane_crypt_all(first, length);
    }

    #[inline(always)]
    fn absorb_all(&mut self, first: u32, length: u32) {
        shoal_lane_absorb_all(first, length);
    }
}

/// Defines global functions, which the verifier checks once for all callers. They take and return
/// only numbers. An array's entry always exists, so none ever returns early.
macro_rules! global {
    ($(fn $name:ident($state:tt $(, $argument:ident)*) $body:block)+) => {$(
        #[unsafe(no_mangle)]
        #[inline(never)]
        extern "C" fn $name($($argument: u32),*) -> u64 {
            let Some(work) = LANE_WORK.get_ptr_mut(0) else { return 1 };
            // SAFETY: the caller has taken the memory, and holds no reference into it.
            let $state = unsafe { &mut (*work).state };
            $body
        }
    )+};
}

global! {
    fn shoal_lane_begin(state) { state.begin(); 0 }
    fn shoal_lane_crypt(state, counter, block) { state.crypt(counter, block); 0 }
    fn shoal_lane_absorb(state, block, bytes) { state.absorb(block, bytes); 0 }
    fn shoal_lane_finish(state, associated, length) { state.finish(associated, length).into() }
    fn shoal_lane_crypt_all(_, first, length) { cipher::crypt_all(&mut Cipher, first, length); 0 }
    fn shoal_lane_absorb_all(_, first, length) { cipher::absorb_all(&mut Cipher, first, length); 0 }
    fn shoal_lane_forget(state) { state.forget(); 0 }
    fn shoal_lane_pad(state, length) {
        keep_first(&mut state.text[length as usize / 16 % TEXT_BLOCKS], length % 16);
        0
    }
    fn shoal_lane_sum(state, length) {
        let blocks = (length as usize + 15) / 16 % TEXT_BLOCKS;
        (0..blocks).map(|block| sum(&state.text[crate::kernel::opaque(block) % TEXT_BLOCKS])).sum()
    }
}
