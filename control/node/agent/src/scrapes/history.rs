//! Counts each task's running and failed scrapes. Pure.
use super::ScrapeError;
use shoal_model::{Timestamp, scrapes::MetricsEndpoint};
use std::{collections::BTreeMap, time::Duration};

/// Concurrent scrapes of one task, enough for several Prometheus servers. Further ones are rejected.
const MAX_RUNNING: usize = 4;
/// Consecutive failures that are reported. A starting task may fail once or twice.
const MIN_FAILURES: u32 = 3;
/// Failures are forgotten after this time without a scrape.
const RETENTION: Duration = Duration::from_secs(600);

/// By task id.
#[derive(Default)]
pub(super) struct History(BTreeMap<String, Scrapes>);

#[derive(Default)]
struct Scrapes {
    running: usize,
    failures: Option<Failures>,
}

/// Consecutive failures of one endpoint.
pub(super) struct Failures {
    pub(super) error: ScrapeError,
    pub(super) since: Timestamp,
    last: Timestamp,
    count: u32,
    endpoint: MetricsEndpoint,
}

impl History {
    /// Admits a scrape. The caller must [`History::end`] it.
    pub(super) fn begin(&mut self, task: &str) -> Result<(), ScrapeError> {
        let scrapes = self.0.entry(task.to_owned()).or_default();
        if scrapes.running >= MAX_RUNNING {
            return Err(ScrapeError::Busy);
        }
        scrapes.running += 1;
        Ok(())
    }

    pub(super) fn end(
        &mut self,
        task: &str,
        endpoint: MetricsEndpoint,
        result: &Result<(), ScrapeError>,
        now: Timestamp,
    ) {
        let Some(scrapes) = self.0.get_mut(task) else { return };
        scrapes.running -= 1;
        match result {
            Ok(()) => scrapes.failures = None,
            Err(ScrapeError::Abandoned) => {}
            Err(error) => {
                let earlier = scrapes.failures.as_ref().filter(|it| it.endpoint == endpoint);
                scrapes.failures = Some(Failures {
                    error: error.clone(),
                    since: earlier.map_or(now, |earlier| earlier.since),
                    last: now,
                    count: earlier.map_or(1, |earlier| earlier.count.saturating_add(1)),
                    endpoint,
                });
            }
        }
    }

    pub(super) fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, scrapes| {
            scrapes.failures.take_if(|failures| now.since(failures.last) >= RETENTION);
            scrapes.running > 0 || scrapes.failures.is_some()
        });
    }

    pub(super) fn lasting_failures(
        &self,
        task: &str,
        endpoint: &MetricsEndpoint,
    ) -> Option<&Failures> {
        let failures = self.0.get(task)?.failures.as_ref();
        failures.filter(|it| it.count >= MIN_FAILURES && it.endpoint == *endpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(5);

    fn endpoint() -> MetricsEndpoint {
        "80".parse().unwrap()
    }

    /// Returns whether the task is reported afterwards.
    fn scrape(history: &mut History, result: Result<(), ScrapeError>) -> bool {
        history.begin("a").unwrap();
        history.end("a", endpoint(), &result, NOW);
        history.lasting_failures("a", &endpoint()).is_some()
    }

    #[test]
    fn a_hanging_task_blocks_only_its_own_scrapes() {
        let mut history = History::default();
        (0..MAX_RUNNING).for_each(|_| history.begin("a").unwrap());
        history.expire(NOW);
        assert_eq!(history.begin("a"), Err(ScrapeError::Busy));
        assert_eq!(history.begin("b"), Ok(()));
    }

    #[test]
    fn repeated_failures_are_reported_until_a_success_or_a_new_label() {
        let mut history = History::default();
        assert!(!scrape(&mut history, Err(ScrapeError::Redirect)));
        assert!(!scrape(&mut history, Err(ScrapeError::Redirect)));
        assert!(!scrape(&mut history, Err(ScrapeError::Abandoned)));
        assert!(scrape(&mut history, Err(ScrapeError::Malformed)));
        assert!(history.lasting_failures("a", &"81".parse().unwrap()).is_none());
        assert!(!scrape(&mut history, Ok(())));
    }

    #[test]
    fn a_task_that_is_no_longer_scraped_is_forgotten() {
        let mut history = History::default();
        scrape(&mut history, Err(ScrapeError::Redirect));
        history.expire(NOW.after(RETENTION));
        assert!(history.0.is_empty());
    }
}
