//! Restart policies: whether a container that ended is started again, and after which delay. Pure.
//!
//! Docker's rules, with one difference: a start that fails counts as a run that failed, so a
//! container waits for its networks and volumes. Docker gives up.

use std::time::Duration;

use shoal_model::docker::{self, RestartPolicyNameEnum as Name};

/// Delay before the first restart. It is doubled for each further one.
const FIRST_DELAY: Duration = Duration::from_millis(100);
/// Longest delay before a restart.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// After a run of this length the next delay is the first one again.
const LONG_RUN: Duration = Duration::from_secs(10);

/// When a container is started without a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Never.
    #[default]
    No,
    /// After every end, and with the daemon.
    Always,
    /// As `Always`, but not with the daemon if a user has stopped it.
    UnlessStopped,
    /// After a failure, at most this number of times. `None`: no limit.
    OnFailure(Option<u64>),
}

impl Policy {
    /// The policy in a request.
    pub(crate) fn of(host: &docker::HostConfig) -> Policy {
        let policy = host.restart_policy.as_ref();
        let limit = policy.and_then(|p| p.maximum_retry_count);
        match policy.and_then(|p| p.name) {
            None | Some(Name::EMPTY | Name::NO) => Policy::No,
            Some(Name::ALWAYS) => Policy::Always,
            Some(Name::UNLESS_STOPPED) => Policy::UnlessStopped,
            Some(Name::ON_FAILURE) => {
                Policy::OnFailure(limit.and_then(|n| u64::try_from(n).ok()).filter(|n| *n > 0))
            }
        }
    }

    /// Whether a container that ended with this exit code is started again. `count` is the number
    /// of its restarts since a user started it. Not for containers that a user has stopped.
    pub(crate) fn restarts(self, code: i32, count: u64) -> bool {
        match self {
            Policy::No => false,
            Policy::Always | Policy::UnlessStopped => true,
            Policy::OnFailure(limit) => code != 0 && limit.is_none_or(|limit| count < limit),
        }
    }

    /// Whether a container that has run before is started with the daemon. `code` and `count` are as
    /// for [`Policy::restarts`].
    pub(crate) fn starts_with_daemon(self, stopped_by_user: bool, code: i32, count: u64) -> bool {
        match self {
            Policy::No => false,
            Policy::Always => true,
            Policy::UnlessStopped => !stopped_by_user,
            // It failed while no daemon was running, or waited for its restart.
            Policy::OnFailure(_) => !stopped_by_user && self.restarts(code, count),
        }
    }
}

/// The delay before the next restart, after a run of this length. `last` is the delay before that
/// run; zero if a user started it.
pub(crate) fn next_delay(last: Duration, ran: Duration) -> Duration {
    if last.is_zero() || ran >= LONG_RUN { FIRST_DELAY } else { (last * 2).min(MAX_DELAY) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(name: &str, limit: i64) -> Policy {
        let policy = serde_json::json!({ "Name": name, "MaximumRetryCount": limit });
        let restart_policy = Some(serde_json::from_value(policy).unwrap());
        Policy::of(&docker::HostConfig { restart_policy, ..docker::HostConfig::default() })
    }

    #[test]
    fn the_exit_code_and_the_count_decide() {
        assert_eq!(Policy::of(&docker::HostConfig::default()), Policy::No);
        for (name, limit, code, count, restarts) in [
            ("", 0, 1, 0, false),
            ("no", 0, 1, 0, false),
            ("always", 0, 0, 900, true),
            ("unless-stopped", 0, 0, 900, true),
            ("on-failure", 0, 0, 0, false),
            ("on-failure", 0, 1, 900, true),
            ("on-failure", 3, 1, 2, true),
            ("on-failure", 3, 1, 3, false),
        ] {
            assert_eq!(policy(name, limit).restarts(code, count), restarts, "{name}:{limit}");
        }
    }

    #[test]
    fn a_stopped_container_starts_with_the_daemon_only_by_always() {
        for (name, stopped, starts) in [
            ("no", false, false),
            ("always", false, true),
            ("always", true, true),
            ("unless-stopped", false, true),
            ("unless-stopped", true, false),
            ("on-failure", false, true),
            ("on-failure", true, false),
        ] {
            assert_eq!(policy(name, 0).starts_with_daemon(stopped, 1, 0), starts, "{name}");
        }
    }

    #[test]
    fn a_container_that_has_not_failed_or_too_often_does_not_start_with_the_daemon() {
        let starts = |code, count| policy("on-failure", 2).starts_with_daemon(false, code, count);
        assert_eq!([starts(0, 0), starts(1, 1), starts(1, 2)], [false, true, false]);
    }

    #[test]
    fn the_delay_doubles_up_to_a_minute_and_is_short_again_after_a_long_run() {
        let short = Duration::from_secs(1);
        let mut delay = Duration::ZERO;
        let delays = std::iter::repeat_with(|| {
            delay = next_delay(delay, short);
            delay.as_millis()
        });
        let delays: Vec<u128> = delays.take(12).collect();
        let expected =
            [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 51_200, 60_000, 60_000];
        assert_eq!(delays, expected);
        assert_eq!(next_delay(MAX_DELAY, LONG_RUN), FIRST_DELAY);
    }
}
