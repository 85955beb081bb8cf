//! Notices that clients give up on all tasks of a service that used to respond promptly.
use crate::{Outcomes, ROUND};
use std::time::Duration;

/// Fewer requests in the last seconds show nothing.
const MIN_REQUESTS: u64 = 10;
/// A shorter overload is not reported.
const MIN_TIME: Duration = Duration::from_secs(2);
/// The overload has ended if it has not shown for this time.
const LINGER: Duration = Duration::from_secs(10);
/// A service that answers many requests promptly for this long while many clients leave is one whose
/// clients do that routinely.
const ROUTINE: Duration = Duration::from_secs(10);

/// The state of one channel.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    /// The recent requests when most were last answered promptly. A service that never was prompt,
    /// such as one for long polls, is never overloaded.
    prompt_requests: Option<u64>,
    /// How long clients have since left although many requests were answered promptly.
    routine: Duration,
    period: Option<Period>,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    first: Duration,
    last: Duration,
}

impl Overload {
    /// Handles the recent outcomes of each task. `usual` is the channel's usual response time.
    pub(crate) fn handle_round(&mut self, tasks: &[Outcomes], usual: Duration, now: Duration) {
        let mut all = Outcomes::default();
        tasks.iter().for_each(|task| all.add(task));
        let prompt = all.answers_within(Outcomes::class_of(4 * usual)) as f64;
        let asked = all.asked as f64;
        if all.asked >= MIN_REQUESTS && prompt >= asked / 2.0 && all.abandoned <= all.asked / 8 {
            self.prompt_requests = Some(all.asked);
            self.routine = Duration::ZERO;
        } else if prompt > asked / 4.0 && all.abandoned > all.asked / 4 {
            self.routine += ROUND;
        }
        if self.routine >= ROUTINE {
            self.prompt_requests = None;
        }
        let deserted = tasks.iter().filter(|task| task.abandoned > 0).count();
        let is_overloaded = all.abandoned >= MIN_REQUESTS.max(all.asked / 4)
            && 2 * deserted > tasks.len()
            && prompt < asked / 8.0
            && self.prompt_requests.is_some_and(|earlier| all.asked >= earlier / 4);
        if is_overloaded {
            let first = self.period.map_or(now, |period| period.first);
            self.period = Some(Period { first, last: now });
        }
        self.period = self.period.filter(|period| now < period.last + LINGER);
    }

    pub(crate) fn since(&self) -> Option<Duration> {
        let lasting = self.period.filter(|period| period.last >= period.first + MIN_TIME);
        lasting.map(|period| period.first)
    }
}
