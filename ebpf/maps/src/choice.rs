//! How a VIP's backend is chosen, where a service has other options than the default.

/// Subsets of a VIP's backends among which its connections are split: the service's own tasks and
/// those of its canaries.
pub const MAX_SUBSETS: usize = 4;
/// Upper bound of the random number that selects a [`Subset`].
pub const SUBSET_RANGE: u32 = 1 << 31;
/// Clients with affinity. The least recently used entry is evicted; its client gets a new backend.
pub const MAX_AFFINITIES: u32 = 65_536;
/// VIPs with a round-robin position. The least recently used entry is evicted; its VIP starts
/// again.
pub const MAX_ROUND_ROBIN: u32 = 4_096;

/// How a backend is chosen among those of a [`Subset`]. Stored as `u8` in [`Choice::algorithm`].
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Algorithm {
    /// The less loaded of two random backends.
    LeastOfTwo = 0,
    /// One after the other.
    RoundRobin = 1,
    /// Any of them, at random.
    Random = 2,
    /// By a hash of the connection.
    Hash = 3,
}

/// How the backend of a [`crate::Vip`] is chosen.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Choice {
    /// In the order of their slots; unused ones are zero.
    pub subsets: [Subset; MAX_SUBSETS],
    /// Seconds for which a client keeps its backend after its last new connection; 0: no affinity.
    pub affinity: u32,
    /// An [`Algorithm`].
    pub algorithm: u8,
    /// 1: backends on this node are preferred.
    pub prefer_local: u8,
    /// How long a new TCP connection waits for a backend; 0: it is refused. This applies even
    /// without [`crate::Vip::has_options`].
    pub wait_seconds: u8,
    /// Zero.
    pub pad: u8,
}

/// The backends of one service among those of a VIP.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Subset {
    /// A random number below [`SUBSET_RANGE`], or a hash, selects the first subset whose `until` is
    /// larger.
    pub until: u32,
    /// Its first slot.
    pub first: u32,
    /// Number of slots.
    pub count: u32,
    /// Number of slots at the start whose backends are on this node; 0 unless such backends are
    /// preferred.
    pub local: u32,
}

/// Key of map `AFFINITIES` (LRU hash).
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct AffinityKey {
    /// The client: a task.
    pub client: u64,
    /// [`crate::Vip::service`].
    pub service: u64,
    /// [`crate::Vip::network`].
    pub network: u64,
}

/// Value of map `AFFINITIES`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Affinity {
    /// The backend the client keeps: a task.
    pub task: u64,
    /// Monotonic time of its last new connection, ns.
    pub seen: u64,
}

/// Key of map `SLOTS` (hash, value `u32`): the slot of a backend, for VIPs with affinity.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct SlotKey {
    /// [`crate::Vip::service`].
    pub service: u64,
    /// [`crate::Vip::network`].
    pub network: u64,
    /// The task.
    pub task: u64,
}

/// Key of map `ROUND_ROBIN` (LRU hash, value `u64`: connections so far): a subset of a VIP with round
/// robin.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct RoundRobinKey {
    /// [`crate::Vip::service`].
    pub service: u64,
    /// [`crate::Vip::network`].
    pub network: u64,
    /// First slot of the subset.
    pub first: u64,
}
