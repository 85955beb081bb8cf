//! Decides when all tasks are observed, and collects the services that they call. Observing slows
//! each new connection a little, so it is done only for a small part of the time. Pure.
use shoal_model::{CallCounts, CallReport, CallTarget, MAX_CALL_TARGETS, OutgoingCalls};
use std::time::Duration;
use tokio::time::Instant;

/// How long a sample lasts.
const LENGTH: Duration = Duration::from_secs(10);
/// The pause between two samples. With it, the period is no multiple of a minute, so that a call
/// that is made every few minutes falls into some samples.
const PAUSE: Duration = Duration::from_secs(97);

/// What to do with the next reading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Turn {
    /// No sample is being taken.
    Pause,
    /// It is part of a sample.
    Sample,
    /// It completes the sample.
    Last,
}

pub(super) struct Sampler {
    next_start: Instant,
    /// Set during a sample.
    end: Option<Instant>,
    sample: CallReport,
}

impl Sampler {
    pub(super) fn new(now: Instant) -> Sampler {
        Sampler { next_start: now, end: None, sample: CallReport::new() }
    }

    /// `is_wanted`: the leader asks for samples, and the node has tasks.
    pub(super) fn poll_turn(&mut self, is_wanted: bool, now: Instant) -> Turn {
        match self.end {
            _ if !is_wanted => {
                self.end = None;
                Turn::Pause
            }
            None if now < self.next_start => Turn::Pause,
            None => {
                self.sample.clear();
                self.end = Some(now + LENGTH);
                self.next_start = now + LENGTH + PAUSE;
                Turn::Sample
            }
            Some(end) if now < end => Turn::Sample,
            Some(_) => {
                self.end = None;
                Turn::Last
            }
        }
    }

    /// When a pause ends.
    pub(super) fn poll_timeout(&self) -> Instant {
        self.next_start
    }

    /// Keeps each service that a task has reached, once.
    pub(super) fn handle_calls(&mut self, report: CallReport) {
        for (task, all) in report {
            for OutgoingCalls { target, counts } in all {
                if counts.succeeded == 0 || !matches!(target, CallTarget::Service { .. }) {
                    continue;
                }
                let known = self.sample.entry(task.clone()).or_default();
                if known.len() < MAX_CALL_TARGETS && known.iter().all(|old| old.target != target) {
                    let counts = CallCounts { succeeded: 1, ..CallCounts::default() };
                    known.push(OutgoingCalls { target, counts });
                }
            }
        }
    }

    pub(super) fn take_sample(&mut self) -> CallReport {
        std::mem::take(&mut self.sample)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_observed_for_a_tenth_of_the_time_and_only_on_request() {
        let start = Instant::now();
        let turns = |is_wanted| {
            let mut sampler = Sampler::new(start);
            let times = (0..1_070).map(|second| start + Duration::from_secs(second));
            Vec::from_iter(times.map(|now| sampler.poll_turn(is_wanted, now)))
        };
        let count = |turns: &[Turn], wanted| turns.iter().filter(|turn| **turn == wanted).count();
        assert_eq!(count(&turns(true), Turn::Sample), 100);
        assert_eq!(count(&turns(true), Turn::Last), 10);
        assert_eq!(count(&turns(false), Turn::Pause), 1_070);
    }

    #[test]
    fn a_sample_has_each_reached_service_once_and_nothing_else() {
        let service = |name: &str| CallTarget::Service { name: name.to_owned(), port: 80 };
        let calls = |target, succeeded| OutgoingCalls {
            target,
            counts: CallCounts { succeeded, failed: 1, denied: 0 },
        };
        let all = vec![
            calls(service("db"), 7),
            calls(service("closed"), 0),
            calls(CallTarget::Internet { port: 443 }, 1),
            calls(CallTarget::Name("cache".to_owned()), 1),
        ];
        let report = CallReport::from([("app".to_owned(), all), ("quiet".to_owned(), Vec::new())]);
        let mut sampler = Sampler::new(Instant::now());
        sampler.handle_calls(report.clone());
        sampler.handle_calls(report);
        let sample = sampler.take_sample();
        assert_eq!(Vec::from_iter(sample.keys()), ["app"]);
        assert_eq!(Vec::from_iter(sample["app"].iter().map(|one| &one.target)), [&service("db")]);
    }
}
