//! The load of one service within the last seconds.
use shoal_model::{Task, Timestamp};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

const SECOND: i64 = 1_000_000_000;
/// Seconds over which requests are averaged.
const WINDOW: i64 = 4;
/// How far back [`InProgress::mean`] looks. It leaves out the present second and the one before, of which
/// some proxies have not reported yet.
pub(super) const REQUEST_HORIZON: Duration = Duration::from_secs(WINDOW as u64 + 2);
/// Time over which a task's CPU use is averaged. Nodes report it every two seconds.
const CPU_WINDOW: Duration = Duration::from_secs(6);
/// Most readings of one task. Older ones are dropped.
const MAX_READINGS: usize = 8;
/// Programs use much CPU at their start. If that counted, each new task would ask for the next.
const WARM_UP: Duration = Duration::from_secs(10);

/// What one proxy has counted of one service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestLoad {
    /// The time that it covers, which has just ended.
    pub period: Duration,
    /// The sum of the times for which requests were in progress or waited.
    pub busy: Duration,
    /// Whether there was any request, also one that has only begun to wait.
    pub is_used: bool,
}

/// The mean number of requests in progress in each of the last seconds.
#[derive(Debug, Default)]
pub(super) struct InProgress(BTreeMap<i64, f64>);

impl InProgress {
    /// Spreads a report over the seconds that it covers, so that it does not matter when it arrives.
    pub(super) fn add(&mut self, load: RequestLoad, now: Timestamp) {
        let period = load.period.max(Duration::from_millis(1));
        let (mean, last) = (load.busy.div_duration_f64(period), now.0 / SECOND);
        let start = now.0 - period.min(REQUEST_HORIZON).as_nanos() as i64;
        for second in start.div_euclid(SECOND)..=last {
            let covered = now.0.min((second + 1) * SECOND) - start.max(second * SECOND);
            *self.0.entry(second).or_default() += mean * covered as f64 / SECOND as f64;
        }
        self.0.retain(|second, _| *second >= last - 1 - WINDOW);
    }

    pub(super) fn mean(&self, now: Timestamp) -> f64 {
        let end = now.0 / SECOND - 1;
        let sum: f64 = self.0.range(end - WINDOW..end).map(|(_, mean)| mean).sum();
        // Rounding errors must not add a replica.
        (sum / WINDOW as f64 * 1e4).floor() / 1e4
    }
}

/// The CPU use of running tasks, by their ids.
#[derive(Debug, Default)]
pub(super) struct CpuUse(BTreeMap<String, Readings>);

#[derive(Debug)]
struct Readings {
    first: Timestamp,
    last: VecDeque<(Timestamp, u64)>,
}

impl CpuUse {
    pub(super) fn add(&mut self, task: &str, millicores: u64, now: Timestamp) {
        let new = Readings { first: now, last: VecDeque::new() };
        let readings = &mut self.0.entry(task.to_owned()).or_insert(new).last;
        readings.push_front((now, millicores));
        readings.truncate(MAX_READINGS);
    }

    /// Thousandths of a CPU: those of the tasks that are past their start, and those of all tasks if all
    /// are known. Other tasks are forgotten.
    pub(super) fn sum(&mut self, running: &[&Task], now: Timestamp) -> (f64, Option<f64>) {
        let running: BTreeSet<&String> = running.iter().map(|task| &task.id).collect();
        self.0.retain(|task, _| running.contains(task));
        let (mut warm, mut all, mut known) = (0.0, 0.0, 0);
        for Readings { first, last } in self.0.values_mut() {
            last.retain(|(at, _)| now.since(*at) < CPU_WINDOW);
            if last.is_empty() {
                continue;
            }
            let mean = last.iter().map(|(_, used)| *used as f64).sum::<f64>() / last.len() as f64;
            warm += if now.since(*first) >= WARM_UP { mean } else { 0.0 };
            all += mean;
            known += 1;
        }
        (warm, (known == running.len()).then_some(all))
    }
}
