//! The parameters of a run, derived from its seed.

use rand::{RngExt as _, rngs::SmallRng, seq::IndexedRandom as _};
use std::time::Duration;

/// A kind of fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// A manager reaches no other manager, and half of the time no client either.
    Isolate,
    /// The messages of a manager to another one, or to all, are lost.
    OneWay,
    /// All hosts are partitioned in two groups.
    Split,
    /// The messages between a manager and others are held back, and arrive at once afterwards.
    Hold,
    /// Links lose messages, and with them connections.
    Loss,
    /// A manager's links are slow.
    Latency,
    /// A manager's process ends and is started again.
    Crash,
    /// A manager loses power while it writes.
    PowerCut,
    /// All managers lose power.
    Blackout,
    /// The leader's disk is slow, and then all managers lose power.
    DarkLeader,
    /// The leader's disk hangs while at most half of the managers receive its messages. Then all
    /// managers lose power, and those return last.
    LateMinority,
    /// A manager's disk is slow, up to hanging for seconds.
    SlowDisk,
    /// The leader transfers its leadership.
    TransferLeadership,
    /// A manager is added or removed.
    Members,
    /// Everything is encrypted with a new data key.
    RotateKey,
}

const KINDS: [Kind; 15] = [
    Kind::Isolate,
    Kind::OneWay,
    Kind::Split,
    Kind::Hold,
    Kind::Loss,
    Kind::Latency,
    Kind::Crash,
    Kind::PowerCut,
    Kind::Blackout,
    Kind::DarkLeader,
    Kind::LateMinority,
    Kind::SlowDisk,
    Kind::TransferLeadership,
    Kind::Members,
    Kind::RotateKey,
];

pub(crate) struct Plan {
    /// Managers of the cluster at its start.
    pub(crate) managers: usize,
    /// Hosts that can be managers.
    pub(crate) hosts: usize,
    pub(crate) clients: usize,
    /// Log entries between two snapshots, and kept behind one.
    pub(crate) snapshots: (u64, u64),
    /// Shortest and longest latency of a message.
    pub(crate) latency: (Duration, Duration),
    /// Shortest and longest duration of a disk write without a fault.
    pub(crate) disk: (Duration, Duration),
    /// Kinds of faults that may happen.
    pub(crate) kinds: Vec<Kind>,
    pub(crate) faults: u64,
    /// Longest pause between two faults.
    pub(crate) pause: Duration,
    /// Longest time a fault lasts.
    pub(crate) lasts: Duration,
}

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

impl Plan {
    pub(crate) fn new(random: &mut SmallRng) -> Plan {
        let managers = *[3, 3, 5].choose(random).unwrap_or(&3);
        let mut kinds: Vec<Kind> = KINDS.into_iter().filter(|_| random.random_bool(0.5)).collect();
        if kinds.is_empty() {
            kinds.push(Kind::Crash);
        }
        Plan {
            managers,
            hosts: managers + random.random_range(0..=2),
            clients: random.random_range(2..=4),
            snapshots: (random.random_range(10..80), random.random_range(0..12)),
            latency: (ms(random.random_range(0..2)), ms(random.random_range(2..12))),
            disk: (ms(0), ms(random.random_range(0..6))),
            kinds,
            faults: random.random_range(8..24),
            pause: ms(random.random_range(100..1500)),
            lasts: ms(random.random_range(100..3500)),
        }
    }
}
