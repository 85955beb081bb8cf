//! ChaCha20-Poly1305 (RFC 8439) for eBPF programs, which cannot call the kernel's.
//!
//! No branch and no address depends on a key or on the text. All words are little endian.
#![allow(clippy::needless_range_loop, reason = "the verifier follows indexes, not iterators")]

/// Blocks of 16 bytes for the associated data and the message together. Block numbers are taken
/// modulo this, which shows the verifier that they are in bounds.
pub const TEXT_BLOCKS: usize = 128;
/// "expand 32-byte k" (section 2.3).
const CONSTANTS: [u32; 4] = [0x6170_7865, 0x3320_646e, 0x7962_2d32, 0x6b20_6574];
/// The bits of Poly1305's multiplier that may be set (section 2.5).
const CLAMP: [u32; 4] = [0x0fff_ffff, 0x0fff_fffc, 0x0fff_fffc, 0x0fff_fffc];
const LOW: u64 = u32::MAX as u64;

/// One message while it is sealed or opened.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct State {
    /// The key.
    pub key: [u32; 8],
    /// The nonce.
    pub nonce: [u32; 3],
    padding: u32,
    /// The tag. Sealing writes it, and opening compares it.
    pub tag: [u32; 4],
    /// The last block of the key stream.
    stream: [u32; 16],
    /// Poly1305's multiplier `r` and its pad `s`.
    one_time_key: [u32; 8],
    /// Poly1305's sum, in limbs of 32 bits. The carry of the first limb is still in it.
    sum: [u64; 5],
    /// The associated data, and from the next block on the message. Up to 63 bytes behind the
    /// message are overwritten.
    pub text: [[u32; 4]; TEXT_BLOCKS + 3],
}

/// The steps of the cipher. [`State`] does them. An eBPF program wraps each in a global function,
/// so that the verifier reads it once, and not once for each block.
pub trait Steps {
    /// Derives the one-time key (section 2.6).
    fn begin(&mut self);
    /// Adds block `counter` of the key stream to the 64 bytes from `block` on (section 2.4).
    fn crypt(&mut self, counter: u32, block: u32);
    /// Authenticates a block, of which all but the first `bytes` count as zeros.
    fn absorb(&mut self, block: u32, bytes: u32);
    /// Replaces the tag by the right one. Returns zero if they were the same.
    fn finish(&mut self, associated: u32, length: u32) -> u32;

    /// Encrypts `length` bytes and writes the tag (section 2.8).
    #[inline(always)]
    fn seal(&mut self, associated: u32, length: u32) {
        self.begin();
        self.crypt_all(associated.div_ceil(16), length);
        self.authenticate(associated, length);
    }

    /// Decrypts `length` bytes, but only if the tag is right.
    #[inline(always)]
    #[must_use]
    fn open(&mut self, associated: u32, length: u32) -> bool {
        self.begin();
        let is_authentic = self.authenticate(associated, length) == 0;
        if is_authentic {
            self.crypt_all(associated.div_ceil(16), length);
        }
        is_authentic
    }

    /// [`Steps::crypt`] for `length` bytes from block `first` on.
    fn crypt_all(&mut self, first: u32, length: u32) {
        crypt_all(self, first, length);
    }

    /// [`Steps::absorb`] for `length` bytes from block `first` on.
    fn absorb_all(&mut self, first: u32, length: u32) {
        absorb_all(self, first, length);
    }

    /// Absorbs both parts of the text, and returns the result of [`Steps::finish`].
    #[inline(always)]
    fn authenticate(&mut self, associated: u32, length: u32) -> u32 {
        self.absorb_all(0, associated);
        self.absorb_all(associated.div_ceil(16), length);
        self.finish(associated, length)
    }
}

/// The loop of [`Steps::crypt_all`].
#[inline(always)]
pub fn crypt_all(steps: &mut (impl Steps + ?Sized), first: u32, length: u32) {
    for n in 0..(length.wrapping_add(63) / 64) % (TEXT_BLOCKS as u32 / 4) {
        steps.crypt(n + 1, first + 4 * n);
    }
}

/// The loop of [`Steps::absorb_all`].
#[inline(always)]
pub fn absorb_all(steps: &mut (impl Steps + ?Sized), first: u32, length: u32) {
    for n in 0..(length.wrapping_add(15) / 16) % TEXT_BLOCKS as u32 {
        steps.absorb(first + n, length - 16 * n);
    }
}

impl Steps for State {
    #[inline(always)]
    fn begin(&mut self) {
        self.key_stream(0);
        for (i, clamp) in CLAMP.into_iter().enumerate() {
            self.one_time_key[i] = self.stream[i] & clamp;
            self.one_time_key[4 + i] = self.stream[4 + i];
        }
        self.sum = [0; 5];
    }

    #[inline(always)]
    fn crypt(&mut self, counter: u32, block: u32) {
        self.key_stream(counter);
        let text = self.text[block as usize % TEXT_BLOCKS..][..4].as_flattened_mut();
        for (word, stream) in text.iter_mut().zip(&self.stream) {
            *word ^= stream;
        }
    }

    #[inline(always)]
    fn absorb(&mut self, block: u32, bytes: u32) {
        let block = &mut self.text[block as usize % TEXT_BLOCKS];
        keep_first(block, bytes);
        let block = *block;
        self.add_and_multiply(block);
    }

    #[inline(always)]
    fn finish(&mut self, associated: u32, length: u32) -> u32 {
        self.add_and_multiply([associated, 0, length, 0]);
        // The sum is below twice the prime 2¹³⁰ − 5. Adding 5 reaches bit 130 if the prime has to
        // be subtracted. For the lower 128 bits, subtracting it is the same as adding 5.
        let mut carry = 5;
        for i in 0..4 {
            carry = (carry + self.sum[i]) >> 32;
        }
        carry = ((carry + self.sum[4]) >> 2) * 5;
        let mut difference = 0;
        for i in 0..4 {
            carry += self.sum[i] + u64::from(self.one_time_key[4 + i]);
            difference |= self.tag[i] ^ carry as u32;
            self.tag[i] = carry as u32;
            carry >>= 32;
        }
        difference
    }
}

impl State {
    /// All zeros.
    pub const EMPTY: State = State {
        key: [0; 8],
        nonce: [0; 3],
        padding: 0,
        tag: [0; 4],
        stream: [0; 16],
        one_time_key: [0; 8],
        sum: [0; 5],
        text: [[0; 4]; TEXT_BLOCKS + 3],
    };

    /// Overwrites the key and all that was derived from it.
    #[inline(always)]
    pub fn forget(&mut self) {
        (self.key, self.tag, self.stream) = ([0; 8], [0; 4], [0; 16]);
        (self.one_time_key, self.sum) = ([0; 8], [0; 5]);
    }

    /// The block function (section 2.3).
    #[inline(always)]
    fn key_stream(&mut self, counter: u32) {
        self.stream = [0; 16];
        self.add_input(counter);
        for _ in 0..10 {
            double_round(&mut self.stream);
        }
        self.add_input(counter);
    }

    #[inline(always)]
    fn add_input(&mut self, counter: u32) {
        for i in 0..16 {
            self.stream[i] = self.stream[i].wrapping_add(match i {
                0..4 => CONSTANTS[i],
                4..12 => self.key[i - 4],
                12 => counter,
                _ => self.nonce[i - 13],
            });
        }
    }

    /// `sum = (sum + block + 2¹²⁸) · r`, modulo 2¹³⁰ − 5 but not fully reduced (section 2.5).
    #[inline(always)]
    fn add_and_multiply(&mut self, block: [u32; 4]) {
        let (mut limbs, mut carry) = ([0; 5], 0);
        for i in 0..4 {
            carry += self.sum[i] + u64::from(block[i]);
            (limbs[i], carry) = (carry & LOW, carry >> 32);
        }
        limbs[4] = carry + self.sum[4] + 1;
        // A product of weight 2¹²⁸ or more moves four limbs down, times 5/4. That is exact, because
        // the upper limbs of `r` are multiples of 4. They have 28 bits, so no column overflows.
        let r = |i: usize| u64::from(self.one_time_key[i]);
        carry = 0;
        for column in 0..4 {
            for (i, limb) in limbs.iter().enumerate() {
                let factor = r((column + 4 - i) % 4);
                if i <= column {
                    carry += limb * factor;
                } else if (i, column) != (4, 0) {
                    carry += limb * (factor + (factor >> 2));
                }
            }
            (self.sum[column], carry) = (carry & LOW, carry >> 32);
        }
        carry += limbs[4] * r(0);
        self.sum[4] = carry & 3;
        self.sum[0] += (carry >> 2) * 5;
    }
}

/// Zeroes all but the first `bytes` of a block.
#[inline(always)]
pub fn keep_first(block: &mut [u32; 4], bytes: u32) {
    if bytes < 16 {
        for (i, word) in block.iter_mut().enumerate() {
            let kept = bytes.saturating_sub(4 * i as u32).min(4);
            *word &= ((1_u64 << (8 * kept)) - 1) as u32;
        }
    }
}

#[inline(always)]
fn double_round(x: &mut [u32; 16]) {
    quarter_round(x, [0, 4, 8, 12]);
    quarter_round(x, [1, 5, 9, 13]);
    quarter_round(x, [2, 6, 10, 14]);
    quarter_round(x, [3, 7, 11, 15]);
    quarter_round(x, [0, 5, 10, 15]);
    quarter_round(x, [1, 6, 11, 12]);
    quarter_round(x, [2, 7, 8, 13]);
    quarter_round(x, [3, 4, 9, 14]);
}

/// Section 2.1.
#[inline(always)]
fn quarter_round(x: &mut [u32; 16], [a, b, c, d]: [usize; 4]) {
    for (first, second) in [(16, 12), (8, 7)] {
        x[a] = x[a].wrapping_add(x[b]);
        x[d] = (x[d] ^ x[a]).rotate_left(first);
        x[c] = x[c].wrapping_add(x[d]);
        x[b] = (x[b] ^ x[c]).rotate_left(second);
    }
}
