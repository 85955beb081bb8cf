//! What has happened to the traffic of one port of a task.
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Classes of response times. The last one has no upper bound.
pub const ANSWER_CLASSES: usize = 20;
/// Upper bound of the first class, microseconds. Each further bound is twice as high.
const FIRST_BOUND: u64 = 128;

/// What one proxy has seen of one port of a task since its last report.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Id of the task.
    pub task: String,
    /// The task's port.
    pub port: u16,
    /// The counts.
    pub outcomes: Outcomes,
}

/// Counts for some period. A request is counted when it is sent, and again when it ends, which may
/// be in a later period.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcomes {
    /// TCP connections that were opened. Only the kernel counts them.
    pub opened: u64,
    /// Those whose SYN or first request had to be sent again.
    pub retransmitted: u64,
    /// Requests that the task has received completely, as far as that is known.
    pub asked: u64,
    /// Those that got a response, by the class of the time until its start.
    pub answers: [u64; ANSWER_CLASSES],
    /// Those that the task has ended with a reset, a server error, or no response.
    pub failed: u64,
    /// Those whose client has waited and given up.
    pub abandoned: u64,
    /// A sample of the later requests on open connections. Only the kernel counts them.
    pub reused: u64,
    /// Who has asked.
    pub asking: Clients,
    /// Who got a response.
    pub answered: Clients,
    /// Whose requests have failed.
    pub failing: Clients,
}

/// Enough about a sequence of clients to tell one client from several.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Clients {
    /// A hash of the last client. 0: there was none.
    pub last: u32,
    /// Whether there was also another one.
    pub are_several: bool,
}

impl Clients {
    /// Adds the client with this hash.
    pub fn record(&mut self, client: u32) {
        self.add(Clients { last: client | 1, are_several: false });
    }

    /// Adds the clients of a later period.
    pub fn add(&mut self, later: Clients) {
        if later.last != 0 {
            self.are_several |= later.are_several || (self.last != 0 && self.last != later.last);
            self.last = later.last;
        }
    }
}

impl Outcomes {
    /// Counts a request of the client with this hash.
    pub fn record_request(&mut self, client: u32) {
        self.asked += 1;
        self.asking.record(client);
    }

    /// Counts the start of a response that is no error.
    pub fn record_answer(&mut self, client: u32, took: Duration) {
        self.answers[Outcomes::class_of(took)] += 1;
        self.answered.record(client);
    }

    /// Counts a request that the task has failed.
    pub fn record_failure(&mut self, client: u32) {
        self.failed += 1;
        self.failing.record(client);
    }

    /// Adds the counts of a later period, or of another thread.
    pub fn add(&mut self, later: &Outcomes) {
        self.opened = self.opened.saturating_add(later.opened);
        self.retransmitted = self.retransmitted.saturating_add(later.retransmitted);
        self.asked = self.asked.saturating_add(later.asked);
        self.failed = self.failed.saturating_add(later.failed);
        self.abandoned = self.abandoned.saturating_add(later.abandoned);
        self.reused = self.reused.saturating_add(later.reused);
        for (ours, theirs) in self.answers.iter_mut().zip(later.answers) {
            *ours = ours.saturating_add(theirs);
        }
        self.asking.add(later.asking);
        self.answered.add(later.answered);
        self.failing.add(later.failing);
    }

    /// The number of responses.
    pub(crate) fn answer_count(&self) -> u64 {
        self.answers_within(ANSWER_CLASSES - 1)
    }

    /// The number of responses up to and including a class.
    pub(crate) fn answers_within(&self, class: usize) -> u64 {
        self.answers.iter().take(class + 1).fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The median response time, estimated within its class.
    pub(crate) fn median(&self) -> Option<Duration> {
        let mut rest = self.answer_count() as f64 / 2.0;
        for (class, count) in self.answers.iter().enumerate() {
            let count = *count as f64;
            if count > 0.0 && rest <= count {
                return Some(Outcomes::bound(class).mul_f64((rest / count - 1.0).exp2()));
            }
            rest -= count;
        }
        None
    }

    /// The class of a response time.
    pub fn class_of(took: Duration) -> usize {
        let steps = took.as_micros().div_ceil(FIRST_BOUND.into()).next_power_of_two().ilog2();
        (steps as usize).min(ANSWER_CLASSES - 1)
    }

    /// The longest response time of a class. The last class has longer ones, too.
    pub fn bound(class: usize) -> Duration {
        Duration::from_micros(FIRST_BOUND << class.min(ANSWER_CLASSES - 1))
    }
}
