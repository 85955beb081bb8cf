//! What has become of the connections that this node's clients have opened to each task.

/// Buckets of response times. The last one has no upper bound.
pub const RESPONSE_BUCKETS: usize = 20;
/// Upper bound of the first bucket, µs. Each further bound is twice as high.
pub const RESPONSE_FIRST_US: u64 = 128;
/// Entries of map `RESPONSES`. Ports beyond them are not measured.
pub const MAX_RESPONSES: u32 = crate::MAX_BACKENDS;

/// How clients reach a port.
#[repr(u8)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// TCP through a VIP or a published port.
    Balanced = 0,
    /// TCP to the task's own address, as from a proxy.
    Direct = 1,
    /// UDP through a VIP or a published port.
    Datagrams = 2,
}

/// Key of map `RESPONSES` (hash).
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct ResponseKey {
    /// The task.
    pub task: u64,
    /// Its port, network order bytes.
    pub port: [u8; 2],
    /// A [`Reach`].
    pub reach: u8,
    /// Zero.
    pub pad: [u8; 5],
}

/// Value of map `RESPONSES`. Shared by all CPUs, and changed atomically. The programs add a TCP port
/// when it accepts a connection, so that a port scan adds none.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ResponseStats {
    /// TCP connections.
    pub opened: u64,
    /// Those whose SYN or first request was sent again.
    pub retransmitted: u64,
    /// Connections and UDP flows whose client has begun to wait for a first response.
    pub asked: u64,
    /// Those that the task has reset instead.
    pub reset: u64,
    /// Those that the task has closed instead.
    pub closed: u64,
    /// Those whose client has given up.
    pub abandoned: u64,
    /// First responses by their time.
    pub first: [u64; RESPONSE_BUCKETS],
    /// Sum of those times, µs.
    pub first_us: u64,
    /// A sample of the later responses, by their time.
    pub later: [u64; RESPONSE_BUCKETS],
    /// Sum of those times, µs.
    pub later_us: u64,
    /// The clients that have asked.
    pub asking: LastClient,
    /// Those that got a first response.
    pub answered: LastClient,
    /// Those whose connections the task has reset or closed.
    pub failing: LastClient,
    /// 1 if the task has lately spoken before its client, as with SMTP and MySQL.
    pub speaks_first: u64,
}

/// The end of a sequence of clients.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LastClient {
    /// A hash of its address; 0: there was none.
    pub client: u32,
    /// How often the client was another than the one before.
    pub changes: u32,
}

/// The bucket of a response time. Computed without branches, which the verifier would multiply.
#[inline(always)]
pub const fn response_bucket(took_us: u64) -> usize {
    let mut bucket = 0;
    let mut index = 0;
    while index < RESPONSE_BUCKETS - 1 {
        bucket += (RESPONSE_FIRST_US << index).wrapping_sub(took_us) >> 63;
        index += 1;
    }
    bucket as usize
}

impl ResponseStats {
    /// Adds the counts of another port.
    pub fn add(&mut self, other: &ResponseStats) {
        self.opened += other.opened;
        self.retransmitted += other.retransmitted;
        self.asked += other.asked;
        self.reset += other.reset;
        self.closed += other.closed;
        self.abandoned += other.abandoned;
        self.first_us += other.first_us;
        self.later_us += other.later_us;
        for bucket in 0..RESPONSE_BUCKETS {
            self.first[bucket] += other.first[bucket];
            self.later[bucket] += other.later[bucket];
        }
    }
}
