//! The lane: short TCP segments that eBPF programs encrypt and decrypt (`docs/design/lane.md`).

pub mod cipher;

/// Bytes of the longest packet in the lane, a multiple of 16. For longer ones the engine's faster
/// cipher saves more than its threads cost.
pub const MAX_PACKET: u32 = 1_408;
/// Sessions of both directions together. Packets of further peers stay with the engine.
pub const MAX_SESSIONS: u32 = 512;
/// Allowed IPs of all peers.
pub const MAX_ROUTES: u32 = 131_072;
/// Set in the index of each session of the lane, and in no index of the engine.
pub const INDEX_BIT: u32 = 1 << 31;
/// Nanoseconds after which a session's key is refused: WireGuard's Reject-After-Time.
pub const REJECT_AFTER_NANOS: u64 = 180_000_000_000;
/// Messages of a session. WireGuard allows far more, but the replay window has room for less.
pub const REJECT_AFTER_MESSAGES: u64 = 1 << 32;
/// Words of the replay window, each for 32 messages.
pub const WINDOW_WORDS: usize = 128;

/// An address as these maps have it: the IP version, then its bytes and zeros.
pub type LaneAddress = [u32; 5];

/// The settings of the programs.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Config {
    /// Cookie of the socket whose datagrams become probes.
    pub prober: u64,
    /// Index of the overlay device.
    pub device: u64,
}

/// One direction of a lane. User space maps these into its memory.
///
/// A session may be removed while a program uses it. So a program copies what it needs, and uses the
/// copy only if `handle` is still the same afterwards.
#[repr(C)]
pub struct Session {
    /// A number that no other session ever has. Modulo [`MAX_SESSIONS`] it is the position in the
    /// map. It is written after the other fields, and zeroed before them.
    pub handle: u64,
    /// What never changes.
    pub fixed: Fixed,
    /// When the lease ends, by `CLOCK_BOOTTIME` in nanoseconds. Probes are sent without one.
    pub leased_until: u64,
    /// Bytes of the longest packet that the path carries.
    pub longest: u64,
    /// Not zero if SYNs may be sent.
    pub takes_syns: u64,
    /// The number of the next message to be sent.
    pub counter: u64,
    /// Packets of the present millisecond, see [`count_in_period`].
    pub rate: u64,
    /// By [`Count`].
    pub counts: [u64; COUNTS],
    /// See [`accept_in_word`].
    pub window: [u64; WINDOW_WORDS],
}

/// The part of a [`Session`] that is written once.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Fixed {
    /// When the handshake was made, by the clock of [`Session::leased_until`].
    pub since: u64,
    /// The key of ChaCha20-Poly1305.
    pub key: [u32; 8],
    /// The source of the datagrams.
    pub source: LaneAddress,
    /// Their destination.
    pub destination: LaneAddress,
    /// The first four bytes of their UDP header.
    pub ports: u32,
    /// The interface by which they leave or arrive.
    pub ifindex: u32,
    /// The engine's number of the peer.
    pub peer: u32,
    /// The receiver's index of the session.
    pub index: u32,
    /// The router to which datagrams are sent, or else their destination.
    pub next_hop: LaneAddress,
    /// Zero.
    pub pad: u32,
}

/// What a [`Session`] counts.
#[derive(Clone, Copy, Debug)]
pub enum Count {
    /// Messages with a packet.
    Packets,
    /// Messages without one.
    Probes,
    /// Bytes of both kinds.
    Bytes,
    /// Datagrams of the peer's engine that arrived as the session's own have to.
    Witnesses,
    /// Dropped: a wrong length, or no IP packet inside.
    Malformed,
    /// Dropped: a wrong tag.
    NotAuthentic,
    /// Dropped: seen before, or too old to tell.
    Replayed,
    /// Dropped: the packet's source is not the peer's.
    SourceNotAllowed,
    /// Dropped: the kernel had no memory to change the packet.
    Failed,
}

/// Number of the kinds of [`Count`].
pub const COUNTS: usize = Count::Failed as usize + 1;

/// The memory in which a CPU works on a packet.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Work {
    /// Not zero while it is in use. On a real-time kernel one program can interrupt another.
    pub is_taken: u64,
    /// The message.
    pub state: cipher::State,
}

/// The key under which a session is found for a message with this receiver index. All sessions of
/// one of the engine's tunnels have the same.
#[inline(always)]
pub const fn receiver_key(index: u32) -> u32 {
    if index & INDEX_BIT == 0 { index & !0xff } else { index }
}

/// The word of the replay window that is responsible for a message.
#[inline(always)]
pub const fn word_of(counter: u64) -> usize {
    (counter / 32) as usize % WINDOW_WORDS
}

/// Returns the word with the message marked, or `None` for a replay. The upper half of a word names
/// a run of 32 messages, and the lower half has a bit for each. A later run displaces an earlier one
/// for good. So one compare-and-swap decides, and CPUs need no lock.
#[inline(always)]
pub const fn accept_in_word(word: u64, counter: u64) -> Option<u64> {
    let (run, bit) = (counter / 32, 1 << (counter % 32));
    if run > word >> 32 {
        Some(run << 32 | bit)
    } else if run == word >> 32 && word & bit == 0 {
        Some(word | bit)
    } else {
        None
    }
}

/// Counts an event, up to `most` in each period, and returns how many came before it. The word has
/// the period above a count of 16 bits. CPUs may lose each other's counts.
#[inline(always)]
pub const fn count_in_period(word: &mut u64, period: u64, most: u64) -> u64 {
    let before = if *word >> 16 == period { *word & 0xffff } else { 0 };
    if before < most {
        *word = period << 16 | (before + 1);
    }
    before
}
