//! Keeps a task withdrawn while its check flaps, since each change rewrites many nodes' maps. Pure.
use shoal_model::checks::CheckResult;
use std::{collections::VecDeque, time::Duration};

/// A check flaps if it goes from passing to failing this often within [`WINDOW`].
const MAX_FALLS: usize = 5;
const WINDOW: Duration = Duration::from_secs(60);
/// A flapping check must pass for this long before it counts again.
const STEADY_TIME: Duration = Duration::from_secs(10);
/// How often the cause of a continuing failure may change.
const CAUSE_INTERVAL: Duration = Duration::from_secs(2);

/// The recent history of one check.
#[derive(Default)]
pub(super) struct Damping {
    falls: VecDeque<Duration>,
    passing_since: Option<Duration>,
    published: CheckResult,
    /// Until then, one failure does not replace another.
    cause_kept_until: Duration,
}

impl Damping {
    /// Returns the result to publish. A withdrawal is never delayed.
    pub(super) fn handle_result(&mut self, result: CheckResult, now: Duration) -> CheckResult {
        if result.has_passed() {
            self.passing_since.get_or_insert(now);
        } else if self.passing_since.take().is_some() {
            self.falls.push_front(now);
            self.falls.truncate(MAX_FALLS);
        }
        self.falls.retain(|fall| now - *fall < WINDOW);
        let is_steady = self.passing_since.is_some_and(|since| now - since >= STEADY_TIME);
        let flaps = self.falls.len() == MAX_FALLS && !is_steady;
        let result = if flaps { CheckResult::Flapping } else { result };
        let changes_traffic = result.has_passed() != self.published.has_passed();
        if changes_traffic || result != self.published && now >= self.cause_kept_until {
            self.published = result;
            self.cause_kept_until = now + CAUSE_INTERVAL;
        }
        self.published
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One result a second: `+` passes, `~` flaps, and a digit is an exit code.
    fn published(results: &str) -> String {
        let mut damping = Damping::default();
        let all = results.chars().zip(0..).map(|(sign, second)| {
            let failure = sign.to_digit(10).map(|code| CheckResult::Exit { code: code as i32 });
            let result = failure.unwrap_or(CheckResult::Passed);
            match damping.handle_result(result, Duration::from_secs(second)) {
                CheckResult::Passed => "+".to_owned(),
                CheckResult::Exit { code } => code.to_string(),
                _ => "~".to_owned(),
            }
        });
        all.collect()
    }

    #[test]
    fn a_flapping_check_stays_withdrawn_until_it_is_steady() {
        assert_eq!(published("+1+1+1+1+1+1++++++++++++"), "+1+1+1+1+~~~~~~~~~~~~~++");
    }

    #[test]
    fn a_check_that_keeps_failing_no_longer_counts_as_flapping() {
        assert!(published(&format!("+1+1+1+1+{}+", "1".repeat(60))).ends_with("1+"));
    }

    #[test]
    fn only_a_change_of_the_cause_is_delayed() {
        assert_eq!(published("12345+6"), "11335+6");
    }
}
