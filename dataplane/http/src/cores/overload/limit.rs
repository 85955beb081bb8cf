//! The limit during one overload. It allows as many requests as the replicas finish well within their
//! clients' patience, and needs to know neither the replicas' capacity nor the other proxies.
use super::{
    Change, Ending, Pass,
    signs::{MIN_GIVE_UPS, Overload, has_run_out},
};
use std::time::Duration;

/// The share of the clients' patience within which three quarters of the responses should come. The
/// rest of the patience is for the slowest quarter.
const TARGET: f64 = 0.65;
/// The limit falls only beyond this share, so a service that is slow but in time is never throttled.
const TOO_SLOW: f64 = 0.8;
/// A request whose client has given up counts as having taken this share.
const UNANSWERED: f64 = 1.25;
/// This many requests may always be pending. Their responses show when the queue has gone.
const MIN_PLACES: u32 = 2;
/// The limit changes after a quarter of its places have been used, but within these bounds.
const MIN_BATCH: usize = 8;
const MAX_BATCH: usize = 256;
/// A limit is futile if this many batches in a row are too slow at a quarter of its first value.
const FUTILE_BATCHES: u32 = 3;
/// A limit ends when no request has had to wait for this long. Peaks often come in waves.
const HOLD: Duration = Duration::from_secs(15);

pub(super) struct Limit {
    patience: Duration,
    began: Duration,
    places: f64,
    first_places: f64,
    /// When a request last found no place.
    needed: Duration,
    /// The only client that is limited, until other clients give up too.
    loudest: u32,
    other_give_ups: usize,
    abandoned: Abandoned,
    batch: Vec<Sample>,
    futile_batches: u32,
}

struct Sample {
    /// The response time, as a share of the patience.
    time: f64,
    backlog: f64,
    is_answer: bool,
}

/// Requests that probably still occupy replicas, although their clients have left.
struct Abandoned {
    count: f64,
    counted: Duration,
    /// When the latest of them was admitted.
    admitted: Duration,
}

impl Limit {
    pub(super) fn new(overload: &Overload, now: Duration) -> Limit {
        let places = overload.rate * overload.patience.as_secs_f64() * TARGET;
        let places = places.max(MIN_PLACES.into());
        Limit {
            patience: overload.patience,
            began: now,
            places,
            first_places: places,
            needed: now,
            loudest: overload.loudest,
            other_give_ups: overload.other_give_ups,
            abandoned: Abandoned {
                count: (overload.own_give_ups + overload.other_give_ups) as f64,
                counted: now,
                admitted: now.saturating_sub(overload.patience),
            },
            batch: Vec::new(),
            futile_batches: 0,
        }
    }

    pub(super) fn places(&self) -> u32 {
        self.places as u32
    }

    /// Whether a request is admitted whatever the limit is. One client that hangs up limits only itself.
    pub(super) fn exempts(&self, client: u32, pending: u32) -> bool {
        pending < MIN_PLACES || (client != self.loudest && self.other_give_ups < MIN_GIVE_UPS)
    }

    pub(super) fn abandoned(&self, now: Duration) -> u32 {
        self.unfinished(now) as u32
    }

    /// Replicas work off abandoned requests as fast as any others.
    fn unfinished(&self, now: Duration) -> f64 {
        let passed = now.saturating_sub(self.abandoned.counted).div_duration_f64(self.patience);
        (self.abandoned.count - passed * self.first_places.max(self.places) / TARGET).max(0.0)
    }

    pub(super) fn handle_excess(&mut self, now: Duration) {
        self.needed = now;
    }

    pub(super) fn handle_end(
        &mut self,
        pass: Pass,
        ending: Ending,
        now: Duration,
    ) -> Option<Change> {
        if now >= self.needed + HOLD.max(self.patience) {
            return Some(Change::Unneeded);
        }
        let backlog = f64::from(pass.backlog);
        let sample = match ending {
            Ending::Answer(took) => {
                if pass.admitted > self.abandoned.admitted + self.patience / 4 {
                    // The queue has moved past them, or the replicas have cancelled them.
                    self.abandoned.count = 0.0;
                }
                let time = took.div_duration_f64(self.patience).min(UNANSWERED);
                Sample { time, backlog, is_answer: true }
            }
            Ending::GiveUp(waited) if has_run_out(waited, self.patience) => {
                self.other_give_ups += usize::from(pass.client != self.loudest);
                self.abandoned = Abandoned {
                    count: self.unfinished(now) + 1.0,
                    counted: now,
                    admitted: self.abandoned.admitted.max(pass.admitted),
                };
                Sample { time: UNANSWERED, backlog, is_answer: false }
            }
            Ending::GiveUp(_) | Ending::Other => return None,
        };
        // A request that joined a longer queue says nothing about this limit.
        if pass.admitted < self.began || (!sample.is_answer && backlog > 2.0 * self.places) {
            return None;
        }
        self.batch.push(sample);
        if self.batch.len() < (self.places() as usize / 4).clamp(MIN_BATCH, MAX_BATCH) {
            return None;
        }
        self.adjust(pass.admitted)
    }

    /// `admitted`: when the request that completes the batch was admitted.
    fn adjust(&mut self, admitted: Duration) -> Option<Change> {
        let mut batch = std::mem::take(&mut self.batch);
        batch.sort_by(|one, other| one.time.total_cmp(&other.time));
        let time = batch[batch.len() * 3 / 4].time;
        let backlog = batch.iter().map(|sample| sample.backlog).sum::<f64>() / batch.len() as f64;
        let answers = batch.iter().filter(|sample| sample.is_answer).count();
        let fitting = backlog * TARGET / time.max(f64::EPSILON);
        let before = self.places();
        self.places = if time > TOO_SLOW {
            fitting.min(self.places).max(MIN_PLACES.into())
        } else if admitted < self.began + self.patience {
            // The first requests may find a short queue only because other proxies admit none yet.
            self.places
        } else {
            // The root favours small limits, so that the proxies' limits converge.
            let probing = backlog + backlog.sqrt() / 4.0;
            fitting.max(probing).clamp(self.places, 2.0 * self.places)
        };
        let is_low = self.places <= (self.first_places / 4.0).max(MIN_PLACES.into());
        // Without responses, the replicas may still be working off an old queue.
        let is_futile = time > TOO_SLOW && is_low && answers >= batch.len() / 4;
        self.futile_batches = if is_futile { self.futile_batches + 1 } else { 0 };
        if self.futile_batches >= FUTILE_BATCHES {
            return Some(Change::Futile);
        }
        (self.places() != before).then(|| Change::Adjusted { limit: self.places() })
    }
}
