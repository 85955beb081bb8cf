//! Recognises a growing queue at the replicas before any client has given up.
//!
//! A request that would wait in that queue anyway can spend the first part of its wait in the proxy.
//! It gets its response no later, and can still be rejected if a limit begins meanwhile. Otherwise the
//! replicas would have a whole patience of requests by then, and finish each one too late.
use super::{Pass, signs::Counts};
use std::time::Duration;

/// Slow responses that are judged together. With fewer, chance would decide their rate.
const WINDOW: u32 = 24;
/// Responses are healthy up to this multiple of the usual time.
const HEALTHY: u32 = 2;
/// Deferring begins at this multiple of the usual time, which a brief burst does not reach.
const SLOWDOWN: u32 = 4;
/// Arrivals exceed responses by this factor. A smaller excess leaves few requests to save.
const EXCESS: f64 = 1.25;
/// Saturated replicas respond at this multiple of the healthy rate. The margin is for chance.
const BUSY: f64 = 1.15;
/// In a queue, no response is this many times as fast as the mean.
const SPREAD: u32 = 3;
/// In a queue, the requests ahead explain at least this share of the response time.
const EXPLAINED: f64 = 0.7;
/// The weight of a window in the healthy rate. It is low, because a peak's first windows look healthy.
const WEIGHT: f64 = 0.125;
/// A request is deferred for this share of the response time. The rest keeps the replicas busy.
const DEFERRED: f64 = 0.6;
/// The most that a wrong judgement can cost a request.
const MAX_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Growth {
    window: Option<Window>,
    /// The mean response time in the previous window.
    time: Duration,
    healthy: Option<Healthy>,
    queue: Option<Queue>,
}

struct Window {
    began: Duration,
    /// At that time.
    counts: Counts,
    answers: u32,
    /// Sums over its responses.
    took: Duration,
    backlog: f64,
    fastest: Duration,
}

/// The last time at which the service was well.
struct Healthy {
    /// Requests a second until then.
    rate: f64,
    until: Duration,
    pending: u32,
    responses_since: f64,
}

struct Queue {
    /// Responses a second.
    rate: f64,
    /// Responses may stop, and then nothing is known about the queue.
    expires: Duration,
}

impl Growth {
    /// Takes a response that was not quick. `usual`: the response time when the service was well.
    pub(super) fn handle_answer(
        &mut self,
        pass: Pass,
        took: Duration,
        usual: Option<Duration>,
        counts: Counts,
        now: Duration,
    ) {
        let Some(window) = &mut self.window else {
            self.window = Some(Window::new(counts, now));
            return;
        };
        window.answers += 1;
        window.took += took;
        window.backlog += f64::from(pass.backlog);
        window.fastest = window.fastest.min(took);
        if window.answers >= WINDOW
            && now > window.began
            && let Some(usual) = usual
        {
            let window = std::mem::replace(window, Window::new(counts, now));
            self.judge(&window, usual, counts, now);
        }
    }

    pub(super) fn has_queue(&self, now: Duration) -> bool {
        self.queue.as_ref().is_some_and(|queue| now < queue.expires)
    }

    /// How long a new request stays in the proxy. `None`: no queue is known.
    pub(super) fn delay(&self, pending: u32, now: Duration) -> Option<Duration> {
        let queue = self.queue.as_ref().filter(|queue| now < queue.expires)?;
        // Response times lag behind a queue that shrinks, and the number of requests does not.
        let wait = self.time.min(Duration::from_secs_f64(f64::from(pending) / queue.rate));
        Some(wait.mul_f64(DEFERRED).min(MAX_DELAY))
    }

    fn judge(&mut self, window: &Window, usual: Duration, counts: Counts, now: Duration) {
        let quick = counts.quick.wrapping_sub(window.counts.quick);
        let responses = f64::from(window.answers) + f64::from(quick);
        let rate = responses / (now - window.began).as_secs_f64();
        let time = window.took / window.answers;
        let before = std::mem::replace(&mut self.time, time);
        if time <= usual * HEALTHY {
            // Arrivals count, because a stall at the end of the window would understate the responses.
            let unanswered = f64::from(counts.pending.saturating_sub(window.counts.pending));
            let rate = rate * (1.0 + unanswered / responses);
            let known = self.healthy.as_ref().map_or(rate, |healthy| healthy.rate);
            self.healthy = Some(Healthy {
                rate: known + (rate - known) * WEIGHT,
                until: now,
                pending: counts.pending,
                responses_since: 0.0,
            });
            self.queue = None;
            return;
        }
        let Some(healthy) = &mut self.healthy else { return };
        healthy.responses_since += responses;
        // A request that bypasses the queue, such as one for a static file, must not be deferred.
        let do_all_wait = quick == 0 && window.fastest * SPREAD >= time && time >= usual * SLOWDOWN;
        let arrivals =
            healthy.responses_since + f64::from(counts.pending) - f64::from(healthy.pending);
        let backlog = window.backlog / f64::from(window.answers);
        // Arrivals have exceeded responses both since the service was well and while these requests waited.
        let is_growing = time > before
            && arrivals >= healthy.responses_since * EXCESS
            && f64::from(counts.pending) >= backlog * EXCESS;
        // A slow database lowers the rate, and its response times do not depend on the requests ahead.
        let expected = healthy.rate * now.saturating_sub(healthy.until).as_secs_f64();
        let is_saturated = healthy.responses_since >= expected * BUSY
            && backlog / rate >= time.as_secs_f64() * EXPLAINED;
        let persists =
            self.has_queue(now) && (time > before || counts.pending > window.counts.pending);
        let is_queue = do_all_wait && (persists || (is_growing && is_saturated));
        self.queue = is_queue.then(|| Queue { rate, expires: now + time + (now - window.began) });
    }
}

impl Window {
    fn new(counts: Counts, now: Duration) -> Window {
        Window {
            began: now,
            counts,
            answers: 0,
            took: Duration::ZERO,
            backlog: 0.0,
            fastest: Duration::MAX,
        }
    }
}
