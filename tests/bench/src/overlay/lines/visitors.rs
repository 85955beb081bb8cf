//! Visitors who request a page while something else uses the line.

use shoal_tests::Host;
use std::{
    thread,
    time::{Duration, Instant},
};

/// Each request has a new connection, and does not wait for earlier ones.
const INTERVAL: Duration = Duration::from_millis(100);

/// Milliseconds of a request.
#[derive(Clone, Copy)]
pub(super) struct Latency {
    pub(super) median: f64,
    pub(super) p95: f64,
}

pub(super) struct Visited<T> {
    pub(super) result: T,
    pub(super) latency: Latency,
}

/// Requests the page until `work` ends. Fails if a request does.
pub(super) fn during<T: Send>(
    visitor: &Host,
    url: &str,
    work: impl FnOnce() -> anyhow::Result<T> + Send,
) -> anyhow::Result<Visited<T>> {
    let visit = || -> anyhow::Result<f64> {
        let began = Instant::now();
        visitor.http_get_patiently(url)?;
        Ok(began.elapsed().as_secs_f64() * 1e3)
    };
    thread::scope(|scope| {
        let work = scope.spawn(work);
        let mut visits = vec![scope.spawn(visit)];
        while !work.is_finished() {
            thread::sleep(INTERVAL);
            visits.push(scope.spawn(visit));
        }
        let result = work.join().expect("a transfer does not panic")?;
        let times = visits.into_iter().map(|visit| visit.join().expect("a visit does not panic"));
        let mut times = times.collect::<anyhow::Result<Vec<f64>>>()?;
        times.sort_by(f64::total_cmp);
        let latency =
            Latency { median: times[times.len() / 2], p95: times[times.len() * 95 / 100] };
        Ok(Visited { result, latency })
    })
}
