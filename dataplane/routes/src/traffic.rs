//! What the proxies have counted, for the leader's verdicts, its scaler and the map of who calls whom.
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The caller of requests that come by a route.
pub const OUTSIDE_CALLER: &str = "outside";
/// Classes of latency in a [`Tally`]. The last is for 74 s and more.
pub const LATENCY_CLASSES: usize = 41;
/// The upper bound of the first class, microseconds. Every second class doubles it.
const FIRST_BOUND: f64 = 100.0;
/// Rejected requests raise a service's demand at most this many times. A proxy that rejects nearly all
/// requests has too few others to estimate their cost.
const MAX_DEMAND_FACTOR: u64 = 10;

/// What one proxy, or one node, has counted since its last report.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// The time that it covers, microseconds.
    pub micros: u64,
    /// By the ids of the services that were called. Those without traffic are left out.
    pub services: BTreeMap<String, ServiceTraffic>,
    /// Requests by the names of their routers, also those that reach no service. Without classes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub routes: BTreeMap<String, Tally>,
    /// Only if the daemon has asked for them. They do not go to the leader.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spans: Vec<Span>,
}

impl Traffic {
    /// The key in [`Traffic::routes`] for the connections of routers for TCP that lead to this pool.
    pub fn tcp_route(pool: &str) -> String {
        format!("tcp {pool}")
    }

    /// Whether it has anything for the leader.
    pub fn has_counts(&self) -> bool {
        !self.services.is_empty() || !self.routes.is_empty()
    }
}

/// The requests to one service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceTraffic {
    /// Its name.
    pub name: String,
    /// Requests as their callers saw them, by [`crate::Caller::name`] or [`OUTSIDE_CALLER`].
    pub callers: BTreeMap<String, Tally>,
    /// Attempts, by the ids of the tasks.
    pub tasks: BTreeMap<String, Tally>,
    /// The sum of the times for which its requests were in progress or waited within [`Traffic::micros`],
    /// also of those that have not ended. Divided by that time it is their mean number.
    pub busy_micros: u64,
    /// Requests that wait for a task now.
    pub waiting: u32,
    /// Requests that were rejected because the service is overloaded. They are errors of their callers,
    /// and no attempts of any task.
    pub shed: u64,
}

impl ServiceTraffic {
    /// The requests of all callers.
    pub fn requests(&self) -> u64 {
        self.callers.values().fold(0, |sum, tally| sum.saturating_add(tally.count))
    }

    /// [`ServiceTraffic::busy_micros`] as it would be if each rejected request had taken as long as the others.
    pub fn demand(&self) -> Duration {
        let requests = self.requests();
        let admitted = requests.saturating_sub(self.shed).max(1);
        let factor = (requests as f64 / admitted as f64).clamp(1.0, MAX_DEMAND_FACTOR as f64);
        Duration::from_micros((self.busy_micros as f64 * factor) as u64)
    }
}

/// Requests or attempts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tally {
    /// All of them.
    pub count: u64,
    /// Those without an answer, with a status from 500, or with a status of gRPC that blames the server.
    pub errors: u64,
    /// Those errors that are attempts without a connection. A task that has just started may not listen yet.
    pub refused: u64,
    /// Attempts that are no errors, but got a status from 400 to 499, or one of gRPC that blames the caller.
    pub rejected: u64,
    /// Requests that are no errors, but whose clients left before the response.
    pub abandoned: u64,
    /// The sum of their times to the head of the response, microseconds.
    pub micros: u64,
    /// How many had each class of that time. Zeros at the end are left out.
    pub classes: Vec<u64>,
}

impl Tally {
    /// Counts one.
    pub fn record(&mut self, took: Duration, is_error: bool) {
        let micros = took.as_micros() as u64;
        let steps = (2.0 * (micros as f64 / FIRST_BOUND).log2()).ceil();
        let class = (steps as usize).min(LATENCY_CLASSES - 1);
        self.count += 1;
        self.errors += u64::from(is_error);
        self.micros = self.micros.saturating_add(micros);
        if self.classes.len() <= class {
            self.classes.resize(class + 1, 0);
        }
        self.classes[class] += 1;
    }

    /// Counts an attempt that got no connection.
    pub fn record_refusal(&mut self, took: Duration) {
        self.record(took, true);
        self.refused += 1;
    }

    /// Adds another's, which may come from a node that lies.
    pub fn add(&mut self, other: &Tally) {
        self.count = self.count.saturating_add(other.count);
        self.errors = self.errors.saturating_add(other.errors.min(other.count));
        self.refused =
            self.refused.saturating_add(other.refused.min(other.errors).min(other.count));
        let answers = other.count.saturating_sub(other.errors);
        self.rejected = self.rejected.saturating_add(other.rejected.min(answers));
        self.abandoned = self.abandoned.saturating_add(other.abandoned.min(answers));
        self.micros = self.micros.saturating_add(other.micros);
        self.classes.resize(self.classes.len().max(other.classes.len().min(LATENCY_CLASSES)), 0);
        for (ours, theirs) in self.classes.iter_mut().zip(&other.classes) {
            *ours = ours.saturating_add(*theirs);
        }
    }

    /// The longest time of a class. The last class has longer ones, too.
    pub fn bound(class: usize) -> Duration {
        Duration::from_secs_f64(FIRST_BOUND * (class as f64 / 2.0).exp2() / 1e6)
    }

    /// The time within which this share was answered, estimated within its class.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let mut rest = share * self.classes.iter().map(|count| *count as f64).sum::<f64>();
        let mut used = self.classes.iter().enumerate().filter(|(_, count)| **count > 0);
        used.find_map(|(class, count)| {
            let within = rest / *count as f64;
            rest -= *count as f64;
            let low = class.checked_sub(1).map_or(Duration::ZERO, Tally::bound);
            (within <= 1.0).then(|| low + (Tally::bound(class) - low).mul_f64(within))
        })
    }
}

/// A request of a sampled trace, as the proxy saw it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Span {
    /// In hexadecimal, as in `traceparent`.
    pub trace: String,
    /// The id that the task was given as its parent.
    pub id: String,
    /// The caller's span. Empty if the proxy began the trace.
    pub parent: String,
    /// Nanoseconds since 1970.
    pub start: u64,
    /// The same.
    pub end: u64,
    /// As in [`ServiceTraffic::callers`].
    pub caller: String,
    /// Name of the service.
    pub service: String,
    /// Id of the task of the last attempt, if there was one.
    pub task: String,
    /// The method.
    pub method: String,
    /// The path, without the query.
    pub path: String,
    /// The status of HTTP.
    pub status: u16,
    /// As in [`Tally::errors`].
    pub is_error: bool,
    /// How often it was tried.
    pub attempts: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_requests_count_as_demand() {
        let demand = |count, shed| {
            let callers = [("web".to_owned(), Tally { count, ..Tally::default() })].into();
            ServiceTraffic { callers, shed, busy_micros: 600, ..Default::default() }
                .demand()
                .as_micros()
        };
        assert_eq!([demand(0, 0), demand(90, 0), demand(90, 30)], [600, 600, 900]);
        assert_eq!([demand(90, 90), demand(90, u64::MAX)], [6000, 6000]);
    }

    #[test]
    fn quantiles_of_a_sum_are_near_the_true_ones() {
        let (mut sum, mut slow) = (Tally::default(), Tally::default());
        assert_eq!(sum.quantile(0.5), None);
        (1..=900).for_each(|ms| sum.record(Duration::from_millis(ms), false));
        (901..=1000).for_each(|ms| slow.record(Duration::from_millis(ms), true));
        sum.add(&slow);
        assert_eq!((sum.count, sum.errors, sum.micros), (1000, 100, 500_500_000));
        let ms = |share| sum.quantile(share).unwrap().as_millis();
        assert!((490..510).contains(&ms(0.5)) && (950..1160).contains(&ms(0.99)));
        sum.record(Duration::ZERO, false);
        sum.record(Duration::from_secs(3600), false);
        assert_eq!((sum.classes[0], sum.classes.len()), (1, LATENCY_CLASSES));
    }
}
