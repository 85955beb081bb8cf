//! Whether a request that a task may have processed is sent again.
use http::{Method, StatusCode};
use shoal_routes::RetryOn;
use std::time::Duration;

/// A retry costs as much as so many requests earn.
const PRICE: u64 = 5;
/// Time earns as much as a request, so that a quiet caller has ten retries a second.
const EARNING_TIME: Duration = Duration::from_millis(20);
/// Retries that can be saved up.
const MAX_SAVED: u64 = 20;

/// How an attempt has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ending {
    /// With the status of gRPC, if the head has one.
    Answer(StatusCode, Option<u8>),
    Reset,
    Timeout,
}

/// Whether the label asks for another attempt.
pub(crate) fn is_asked_for(causes: &RetryOn, method: &Method, ending: Ending) -> bool {
    let is_named = match ending {
        // Every call of gRPC is a POST, so who names a status means these.
        Ending::Answer(_, Some(status)) => return causes.grpc.contains(&status),
        Ending::Answer(status, None) => {
            causes.statuses.iter().any(|(first, last)| (*first..=*last).contains(&status.as_u16()))
        }
        Ending::Reset => causes.reset,
        Ending::Timeout => causes.timeout,
    };
    is_named && (causes.non_idempotent || method.is_idempotent())
}

/// Keeps retries to a fifth of the requests, so that they cannot finish off a service that is failing.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Budget {
    spent: u64,
    since: Duration,
}

impl Budget {
    pub(crate) fn handle_request(&mut self) {
        self.spent = self.spent.saturating_sub(1);
    }

    /// Returns whether it could be paid for.
    pub(crate) fn handle_retry(&mut self, now: Duration) -> bool {
        let earned = now.saturating_sub(self.since).div_duration_f64(EARNING_TIME) as u32;
        self.since += EARNING_TIME * earned;
        self.spent = self.spent.saturating_sub(earned.into());
        let is_paid = self.spent + PRICE <= MAX_SAVED * PRICE;
        self.spent += if is_paid { PRICE } else { 0 };
        is_paid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn when_all_requests_fail_a_fifth_and_ten_a_second_are_retried() {
        let mut budget = Budget::default();
        let mut retries = |millis: std::ops::Range<u64>, step| {
            let paid = millis.step_by(step).filter(|ms| {
                budget.handle_request();
                budget.handle_retry(Duration::from_millis(*ms))
            });
            paid.count()
        };
        assert!((2100..=2120).contains(&retries(0..10_000, 1)));
        assert_eq!(retries(11_000..21_000, 100), 100);
    }

    #[test]
    fn a_post_is_sent_again_only_if_the_label_says_so_or_names_its_status_of_grpc() {
        let mut causes = RetryOn {
            statuses: vec![(503, 503)],
            grpc: vec![14],
            reset: true,
            ..RetryOn::default()
        };
        let [ok, busy] = [StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE];
        for (ending, for_get, for_post) in [
            (Ending::Answer(busy, None), true, false),
            (Ending::Answer(ok, None), false, false),
            (Ending::Answer(ok, Some(14)), true, true),
            (Ending::Answer(ok, Some(13)), false, false),
            (Ending::Reset, true, false),
            (Ending::Timeout, false, false),
        ] {
            causes.non_idempotent = false;
            assert_eq!(is_asked_for(&causes, &Method::GET, ending), for_get, "{ending:?}");
            assert_eq!(is_asked_for(&causes, &Method::POST, ending), for_post, "{ending:?}");
            causes.non_idempotent = true;
            assert_eq!(is_asked_for(&causes, &Method::POST, ending), for_get, "{ending:?}");
        }
    }
}
