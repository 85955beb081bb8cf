//! Notices an overload in which no response comes in time any more, as after a stall of all replicas
//! or in a very sharp peak. `signs` then has no responses to judge.
//!
//! | sign | what it rules out |
//! |---|---|
//! | many clients give up, with no response between them | one bad replica, occasional cancellations |
//! | the service has recently been prompt, and hardly any client left | long polls that clients end |
//! | clients give up at least half as fast as it then responded | pollers that wait for an event |
use super::{
    Pass,
    signs::{EXCEPTIONS, GiveUp, MEMORY, Overload, REMEMBERED, SLOWDOWN, remember},
};
use std::{collections::VecDeque, time::Duration};

/// One in this many responses is looked at, so that quick ones rarely take the lock.
pub(super) const SAMPLED: u32 = 8;
/// Fewer clients in a row may be chance.
const MIN_GIVE_UPS: u32 = 16;
/// A period lasts at least this long, so that a burst does not set its rate.
const MIN_PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Silence {
    /// Periods in which hardly any client gave up, the oldest first.
    well: VecDeque<Well>,
    period: Option<Period>,
    streak: Option<Streak>,
}

struct Well {
    ended: Duration,
    /// Responses a second.
    rate: f64,
    mean_time: Duration,
}

/// The period that has not ended yet.
#[derive(Default)]
struct Period {
    began: Duration,
    samples: u32,
    took: Duration,
    give_ups: usize,
}

/// Clients that have given up since the last response.
struct Streak {
    began: Duration,
    /// The limiter's count of responses at that time.
    answers: u32,
    count: u32,
    latest: VecDeque<GiveUp>,
}

impl Silence {
    /// Handles one of [`SAMPLED`] responses.
    pub(super) fn handle_sample(&mut self, took: Duration, now: Duration) {
        let next = Period { began: now, ..Period::default() };
        let Some(period) = &mut self.period else {
            self.period = Some(next);
            return;
        };
        period.samples += 1;
        period.took += took;
        let length = now.saturating_sub(period.began);
        if length < MIN_PERIOD {
            return;
        }
        let answers = period.samples.saturating_mul(SAMPLED);
        if period.give_ups <= answers as usize / EXCEPTIONS {
            let rate = f64::from(answers) / length.as_secs_f64();
            let mean_time = period.took / period.samples;
            remember(&mut self.well, Well { ended: now, rate, mean_time });
        }
        *period = next;
    }

    /// `answers` is the count of all responses so far.
    pub(super) fn handle_give_up(
        &mut self,
        pass: Pass,
        waited: Duration,
        answers: u32,
        now: Duration,
    ) -> Option<Overload> {
        if let Some(period) = &mut self.period {
            period.give_ups += 1;
        }
        let unbroken = self.streak.take().filter(|streak| streak.answers == answers);
        let streak = self.streak.insert(unbroken.unwrap_or_else(|| Streak {
            began: now,
            answers,
            count: 0,
            latest: VecDeque::with_capacity(REMEMBERED),
        }));
        streak.count = streak.count.saturating_add(1);
        remember(&mut streak.latest, GiveUp { at: now, waited, client: pass.client });
        if streak.count < MIN_GIVE_UPS {
            return None;
        }
        let mut waits = Vec::from_iter(streak.latest.iter().map(|give_up| give_up.waited));
        waits.sort_unstable();
        let patience = waits[waits.len() / 2];
        let length = now.saturating_sub(streak.began);
        let is_prompt =
            |well: &&Well| well.mean_time * SLOWDOWN <= patience && now < well.ended + MEMORY;
        let prompt = Vec::from_iter(self.well.iter().filter(is_prompt));
        if prompt.is_empty() || length < patience / 2 {
            return None;
        }
        let rate = prompt.iter().map(|well| well.rate).sum::<f64>() / prompt.len() as f64;
        let expected = rate * length.max(patience).as_secs_f64();
        if f64::from(streak.count) < expected / 2.0 {
            return None;
        }
        let overload = Overload::new(patience, rate, &Vec::from_iter(&streak.latest));
        self.streak = None;
        overload
    }
}
