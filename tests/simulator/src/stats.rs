//! Counters of a simulation.
use crate::faults::Kind;

macro_rules! counts {
    ($($name:ident $word:literal,)*) => {
        /// The counters.
        #[derive(Clone, Copy)]
        pub(crate) enum Count { $($name,)* }

        const WORDS: &[&str] = &[$($word,)*];
    };
}

counts! {
    Events "events",
    Applied "entries applied",
    Elections "elections begun",
    Leaders "leaders elected",
    MessagesLost "messages lost",
    MessagesDoubled "messages doubled",
    Flushes "disk flushes",
    TornWrites "torn writes",
    SnapshotsMade "snapshots made",
    SnapshotsSent "snapshots sent",
    SnapshotsInstalled "snapshots installed",
    Sessions "sessions begun",
    CertificatesIssued "certificates issued",
    RotationsEnded "rotations of the root ended",
    TasksMoved "tasks moved to spread a service",
    Assignments "assignments sent",
    TasksWaited "tasks that waited for a session, as what they refer to is in no file",
    TasksMissed "tasks refused as what they refer to is gone",
    TasksSupplied "containers given secrets or configs",
    TasksStarted "containers started",
    StartsFailed "starts failed",
    PreparationsFailed "preparations failed",
    Exits "containers ended by themselves",
    OfflineRestarts "tasks restarted without a manager",
    OfflineWriters "of those, with a volume",
    OfflineRestartsWithStandby "databases with a standby label restarted without a manager",
    ManualTakeovers "takeovers by hand while the writer's host was off",
    TasksContinued "tasks that continued when their lost node returned",
    VolumesMounted "containers started on a volume",
    MountsChecked "of those, checked for the newest content",
    MovesCompleted "volumes moved",
    MovesBroken "attempts at a move broken off",
    CopiesChosen "copies chosen",
    CopiesPruned "copies pruned",
    Restores "states restored",
    Requests "client requests",
    Acknowledged "requests acknowledged",
    Refused "requests refused",
    Unanswered "requests without an answer",
}

/// Sums for one seed or several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stats {
    counts: Vec<u64>,
    faults: Vec<u64>,
    /// Simulated time, nanoseconds.
    pub simulated: u64,
    /// Number of seeds.
    pub seeds: u64,
}

impl Default for Stats {
    fn default() -> Stats {
        let counts = vec![0; WORDS.len()];
        Stats { counts, faults: vec![0; Kind::ALL.len()], simulated: 0, seeds: 0 }
    }
}

impl Stats {
    pub(crate) fn add(&mut self, count: Count) {
        self.add_many(count, 1);
    }

    pub(crate) fn add_many(&mut self, count: Count, n: u64) {
        self.counts[count as usize] += n;
    }

    pub(crate) fn fault(&mut self, kind: Kind) {
        self.faults[kind as usize] += 1;
    }

    /// Adds the sums of another one.
    pub fn merge(&mut self, other: &Stats) {
        let pairs = self.counts.iter_mut().zip(&other.counts);
        pairs.chain(self.faults.iter_mut().zip(&other.faults)).for_each(|(a, b)| *a += b);
        self.simulated += other.simulated;
        self.seeds += other.seeds;
    }

    /// Simulated cluster-hours.
    pub fn hours(&self) -> f64 {
        self.simulated as f64 / 3.6e12
    }

    /// All counters with their names; faults come last.
    pub fn rows(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let counts = WORDS.iter().copied().zip(self.counts.iter().copied());
        counts.chain(Kind::ALL.iter().map(|k| k.word()).zip(self.faults.iter().copied()))
    }

    /// Value of a counter by name; 0 for an unknown name.
    pub fn of(&self, word: &str) -> u64 {
        self.rows().find(|(w, _)| *w == word).map_or(0, |(_, n)| n)
    }
}
