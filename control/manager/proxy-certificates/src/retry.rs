//! Why an attempt fails, and when the next one follows.
use crate::{DAY, HOUR, MINUTE, records::Failure};

/// Pauses after the CA's refusals; the last one repeats. No hour has more than four attempts, and
/// Let's Encrypt allows five failed validations of a name.
const AFTER_REFUSALS: [i64; 6] = [15, 2 * MINUTE, 15 * MINUTE, 45 * MINUTE, 2 * HOUR, 6 * HOUR];
/// Pauses after failures that count against no limit.
const AFTER_TROUBLE: [i64; 5] = [5, 15, MINUTE, 2 * MINUTE, 5 * MINUTE];
/// The pause at a CA's limit, if it names none.
const AT_A_LIMIT: i64 = HOUR;
/// The longest pause that a CA can ask for. Let's Encrypt's limits span a week at most.
pub(crate) const LONGEST_ASKED: i64 = 7 * DAY;
/// Most characters of a stored error.
const MAX_ERROR: usize = 1000;

/// Why an attempt has failed, in the words that the user sees.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub(crate) enum Setback {
    /// Something is missing or cannot be reached. The order stays open.
    #[error("{0}")]
    Trouble(String),
    /// The CA has refused a name or a proof. The order is lost.
    #[error("{0}")]
    Refused(String),
    /// One of the CA's limits is reached. The order stays open.
    #[error("{0}")]
    Limited(String),
    /// The CA has lost the account, and with it the order.
    #[error("{0}")]
    NoAccount(String),
}

impl From<String> for Setback {
    fn from(text: String) -> Self {
        Self::Trouble(text)
    }
}

impl Setback {
    /// The failure that follows from this. `asked` is the CA's `Retry-After`. `chance`, from 0 to
    /// 1, makes the pause up to a quarter longer.
    pub(crate) fn after(
        &self,
        earlier: Option<&Failure>,
        setup: &str,
        asked: Option<i64>,
        now: i64,
        chance: f64,
    ) -> Failure {
        let (attempts, refusals) = earlier.map_or((0, 0), |f| (f.attempts, f.refusals));
        let step = |pauses: &[i64], count: usize| pauses[count.min(pauses.len() - 1)];
        let is_refusal = matches!(self, Self::Refused(_));
        let pause = match is_refusal {
            true => step(&AFTER_REFUSALS, refusals),
            false => step(&AFTER_TROUBLE, attempts - refusals.min(attempts)),
        };
        let asked = asked.or(matches!(self, Self::Limited(_)).then_some(AT_A_LIMIT));
        let asked = asked.unwrap_or(0).clamp(0, LONGEST_ASKED);
        let pause = pause.max(asked);
        let jitter = ((pause / 4).min(HOUR) as f64 * chance) as i64;
        let printable = |c: char| if c.is_control() { ' ' } else { c };
        Failure {
            error: self.to_string().chars().map(printable).take(MAX_ERROR).collect(),
            setup: setup.to_owned(),
            attempts: attempts + 1,
            refusals: refusals + usize::from(is_refusal),
            failed_at: now,
            retry_at: now + pause + jitter,
            not_before: now + asked,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_hour_has_five_failed_validations() {
        let (mut times, mut failure) = (vec![0], None);
        for _ in 0..20 {
            let now = *times.last().unwrap();
            let next = Setback::Refused(String::new()).after(failure.as_ref(), "", None, now, 0.0);
            times.push(next.retry_at);
            failure = Some(next);
        }
        assert!(times.windows(5).all(|five| five[4] - five[0] > HOUR), "{times:?}");
        assert_eq!(times[20] - times[19], 6 * HOUR);
    }

    #[test]
    fn the_pause_that_a_ca_asks_for_is_kept_within_a_bound() {
        let limited = Setback::Limited(String::new());
        let pause = |asked, chance| limited.after(None, "", asked, 0, chance).retry_at;
        assert_eq!(pause(Some(400), 0.0), 400);
        assert_eq!(pause(Some(400), 1.0), 500);
        assert_eq!(pause(None, 0.0), HOUR);
        assert_eq!(pause(Some(i64::MAX), 1.0), 7 * DAY + HOUR);
    }

    #[test]
    fn an_error_is_stored_as_one_short_line() {
        let failure = Setback::Trouble("a\n\x1b[2J".repeat(999)).after(None, "", None, 0, 0.0);
        assert!(failure.error.starts_with("a  [2J") && failure.error.len() == MAX_ERROR);
    }
}
