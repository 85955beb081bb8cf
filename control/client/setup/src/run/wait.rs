//! Polling with a deadline.
use super::Options;
use crate::{Api, Problem};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// Long enough to stay below `ufw limit` if each attempt needs a login.
const MAX_PAUSE: Duration = Duration::from_secs(7);
/// Shorter waits are not reported.
const QUIET: Duration = Duration::from_secs(3);

pub(super) struct Wait<'a> {
    options: &'a Options,
    host: &'a str,
    started: Instant,
    pause: Duration,
    reported: String,
}

impl<'a> Wait<'a> {
    pub(super) fn new(options: &'a Options, host: &'a str) -> Wait<'a> {
        Wait { options, host, started: Instant::now(), pause: FIRST_PAUSE, reported: String::new() }
    }

    /// Repeats a request until it succeeds, because the managers may be electing a leader.
    pub(super) async fn read(&mut self, manager: &dyn Api, path: &str) -> Result<Value, Problem> {
        loop {
            match manager.read(path).await {
                Ok(response) => return Ok(response),
                Err(problem) => self.retry(problem.on(manager.url()).to_string()).await?,
            }
        }
    }

    /// Pauses before the next attempt, or fails with `reason` after the timeout.
    pub(super) async fn retry(&mut self, reason: String) -> Result<(), Problem> {
        let elapsed = self.started.elapsed();
        if elapsed >= self.options.timeout {
            return Err(Problem::Timeout(reason.trim_end_matches('.').to_owned()));
        }
        if elapsed >= QUIET && reason != self.reported {
            self.options.say(self.host, &format!("waiting: {reason}"));
            self.reported = reason;
        }
        sleep(self.pause).await;
        self.pause = MAX_PAUSE.min(self.pause * 2);
        Ok(())
    }
}
