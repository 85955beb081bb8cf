//! Tells overload from the many harmless reasons for which responses are slow or clients leave.
//!
//! Each client that gives up is compared with the responses that came while it waited. The service is
//! overloaded if all of these hold:
//!
//! | sign | what it rules out |
//! |---|---|
//! | nearly all of those responses took over half as long | long polls, mixed endpoints, one bad replica |
//! | the service has recently been much faster | a service that is always slow |
//! | many others have given up after a similar time | occasional cancellations |
//! | hardly any client has waited longer, or most have left | a slow database that clients wait for |
use super::{Ending, Pass};
use std::{collections::VecDeque, time::Duration};

/// Responses, and clients that gave up, which are remembered. More would delay the decision.
pub(super) const REMEMBERED: usize = 32;
/// With fewer responses, chance could make nearly all of them slow.
const MIN_ANSWERS: usize = 16;
/// Fewer clients that give up are no pattern.
pub(super) const MIN_GIVE_UPS: usize = 4;
/// At least one client gives up for this many responses.
const ANSWERS_PER_GIVE_UP: usize = 6;
/// At least one gives up for this many new requests.
const ARRIVALS_PER_GIVE_UP: usize = 10;
/// The signs must last for this fraction of the patience.
const CONFIRMATION: u32 = 5;
/// "Nearly all" and "hardly any" allow one exception in this many.
pub(super) const EXCEPTIONS: usize = 8;
/// Most clients have left if this many give up for each response.
const MOST: usize = 3;
/// Clients wait at least this many times as long as the service took when it was well.
pub(super) const SLOWDOWN: u32 = 3;
/// The usual response time is the lowest mean of this many responses in a row.
const BATCH: u32 = 8;
/// It is remembered for one to two of these periods, after which slowness is the new normal.
pub(super) const MEMORY: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Signs {
    /// Without the quick ones, the oldest first.
    answers: VecDeque<Answer>,
    give_ups: VecDeque<GiveUp>,
    usual: Usual,
    /// Since when the response times have looked like overload.
    suspected: Option<Duration>,
}

/// What the limiter counts without a lock.
#[derive(Clone, Copy)]
pub(super) struct Counts {
    pub(super) pending: u32,
    /// Quick responses so far.
    pub(super) quick: u32,
}

struct Answer {
    at: Duration,
    took: Duration,
    backlog: u32,
    /// The count of quick responses at that time.
    quick: u32,
}

pub(super) struct GiveUp {
    pub(super) at: Duration,
    pub(super) waited: Duration,
    pub(super) client: u32,
}

/// What is known when a limit begins.
pub(super) struct Overload {
    /// How long clients wait.
    pub(super) patience: Duration,
    /// This proxy's requests that the replicas finish in a second.
    pub(super) rate: f64,
    /// The client that has given up most often.
    pub(super) loudest: u32,
    /// How often it has, and how often the others have.
    pub(super) own_give_ups: usize,
    pub(super) other_give_ups: usize,
}

impl Overload {
    /// `None` if no client has given up.
    pub(super) fn new(patience: Duration, rate: f64, give_ups: &[&GiveUp]) -> Option<Overload> {
        let count = |client: u32| give_ups.iter().filter(|other| other.client == client).count();
        let loudest =
            give_ups.iter().map(|other| other.client).max_by_key(|client| count(*client))?;
        Some(Overload {
            patience,
            rate,
            loudest,
            own_give_ups: count(loudest),
            other_give_ups: give_ups.len() - count(loudest),
        })
    }
}

/// Whether a client that has waited so long has about this patience, or more.
pub(super) fn has_run_out(waited: Duration, patience: Duration) -> bool {
    waited >= patience * 4 / 5
}

impl Signs {
    /// The response time of the service when it was last well.
    pub(super) fn usual_time(&self) -> Option<Duration> {
        self.usual.time()
    }

    pub(super) fn handle_end(
        &mut self,
        pass: Pass,
        ending: Ending,
        counts: Counts,
        now: Duration,
    ) -> Option<Overload> {
        match ending {
            Ending::Answer(took) => {
                self.usual.handle_answer(took, now);
                remember(
                    &mut self.answers,
                    Answer { at: now, took, backlog: pass.backlog, quick: counts.quick },
                );
                None
            }
            Ending::GiveUp(waited) => {
                remember(&mut self.give_ups, GiveUp { at: now, waited, client: pass.client });
                self.overload(waited, counts, now)
            }
            Ending::Other => None,
        }
    }

    fn overload(&mut self, patience: Duration, counts: Counts, now: Duration) -> Option<Overload> {
        if self.usual.time()? * SLOWDOWN > patience {
            return None;
        }
        let answers =
            Vec::from_iter(self.answers.iter().filter(|answer| answer.at + patience > now));
        let first = answers.first().filter(|_| answers.len() >= MIN_ANSWERS)?;
        // A server may return static files at once while its application has a queue.
        let quick = counts.quick.wrapping_sub(first.quick) as usize;
        let exceptions = answers.len() / EXCEPTIONS;
        let early = answers.iter().filter(|answer| answer.took < patience / 2).count();
        if early > exceptions || quick > answers.len() {
            return None;
        }
        let late = answers.iter().filter(|answer| answer.took > patience * 11 / 10).count();
        if late > exceptions && !self.have_most_left() {
            self.suspected = None;
            return None;
        }
        // When a database slows down, the first responses look like a growing queue. Only a little later
        // does it show whether other clients wait longer.
        let suspected = self.suspected.filter(|since| *since + patience > now).unwrap_or(now);
        self.suspected = Some(suspected);
        if now < suspected + patience / CONFIRMATION {
            return None;
        }
        let is_alike =
            |other: &&GiveUp| other.at >= first.at && has_run_out(other.waited, patience);
        let give_ups = Vec::from_iter(self.give_ups.iter().filter(is_alike));
        // The pending requests have arrived within the patience.
        let arrivals =
            f64::from(counts.pending) * now.saturating_sub(first.at).div_duration_f64(patience);
        let needed = ((answers.len() + quick) / ANSWERS_PER_GIVE_UP)
            .max(arrivals as usize / ARRIVALS_PER_GIVE_UP);
        if give_ups.len() < needed.clamp(MIN_GIVE_UPS, REMEMBERED / 2) {
            return None;
        }
        // Little's law: a queue of this length took this long.
        let backlog: f64 = answers.iter().map(|answer| f64::from(answer.backlog)).sum();
        let took: Duration = answers.iter().map(|answer| answer.took).sum();
        Overload::new(patience, backlog / took.as_secs_f64(), &give_ups)
    }

    fn have_most_left(&self) -> bool {
        let Some(first) = self.give_ups.front() else { return false };
        let answers = self.answers.iter().filter(|answer| answer.at >= first.at).count();
        self.give_ups.len() == REMEMBERED && answers * MOST <= REMEMBERED
    }
}

pub(super) fn remember<T>(recent: &mut VecDeque<T>, event: T) {
    if recent.len() == REMEMBERED {
        recent.pop_front();
    }
    recent.push_back(event);
}

/// The response time of the service when it was last well. Quick responses do not count, or a cheap
/// endpoint would make every other one look overloaded. A growing queue passes through all times.
#[derive(Default)]
struct Usual {
    sum: Duration,
    count: u32,
    lowest: Option<Duration>,
    lowest_before: Option<Duration>,
    since: Duration,
}

impl Usual {
    fn handle_answer(&mut self, took: Duration, now: Duration) {
        self.sum += took;
        self.count += 1;
        if self.count < BATCH {
            return;
        }
        let mean = std::mem::take(&mut self.sum) / std::mem::take(&mut self.count);
        if now >= self.since + MEMORY {
            self.since = now;
            self.lowest_before = self.lowest.take();
        }
        self.lowest = Some(self.lowest.map_or(mean, |lowest| lowest.min(mean)));
    }

    fn time(&self) -> Option<Duration> {
        self.lowest.into_iter().chain(self.lowest_before).min()
    }
}
