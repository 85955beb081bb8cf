//! The last minutes of all nodes' reports. Only the last seconds keep their classes of latency; of the time
//! before, four numbers for each step remain.
use super::{Figures, PairFigures, RequestOverview, TaskFigures};
use crate::{Tally, Traffic};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    time::Duration,
};

/// Whole seconds that the present figures cover.
const WINDOW: u64 = 10;
/// Seconds of a point of a history. Not more than [`WINDOW`].
const STEP: u64 = 5;
/// Points of a history: five minutes. What had no request in that time is forgotten.
const STEPS: u64 = 60;
/// Further pairs and tasks are not counted until others are forgotten.
const MAX_PAIRS: usize = 2_000;
const MAX_TASKS: usize = 5_000;
/// Pairs, and tasks, that have their history in an overview.
const MAX_PLOTTED: usize = 50;

/// Requests by pair and by task. `now` is the time since it was made.
#[derive(Debug, Default)]
pub struct RequestHistory {
    /// By the names of service and caller.
    pairs: BTreeMap<(String, String), Series>,
    /// By the name of the service and the id of the task.
    tasks: BTreeMap<(String, String), Series>,
    /// The step in which old series were last removed.
    swept: u64,
    /// The last second in which a bound was met.
    full_at: Option<u64>,
}

impl RequestHistory {
    /// Counts a report.
    pub fn handle_report(&mut self, report: &Traffic, now: Duration) {
        let second = now.as_secs();
        if std::mem::replace(&mut self.swept, second / STEP) != second / STEP {
            self.pairs.retain(|_, series| series.is_recent(second));
            self.tasks.retain(|_, series| series.is_recent(second));
        }
        for service in report.services.values() {
            for (all, max, tallies) in [
                (&mut self.pairs, MAX_PAIRS, &service.callers),
                (&mut self.tasks, MAX_TASKS, &service.tasks),
            ] {
                for (name, tally) in tallies.iter().filter(|(_, tally)| tally.count > 0) {
                    let key = (service.name.clone(), name.clone());
                    match all.len() < max || all.contains_key(&key) {
                        true => all.entry(key).or_default().add(tally, second),
                        false => self.full_at = Some(second),
                    }
                }
            }
        }
    }

    /// All pairs, or the pairs and tasks of the service with this name. Of tasks it knows only the ids.
    pub fn overview(&self, of: Option<&str>, has_history: bool, now: Duration) -> RequestOverview {
        let second = now.as_secs();
        let history = |rank: usize, series: &Series| match has_history && rank < MAX_PLOTTED {
            true => series.history(second),
            false => Vec::new(),
        };
        let mut pairs = recent(&self.pairs, second, |(service, caller)| {
            of.is_none_or(|name| name == service || name == caller)
        });
        pairs.sort_by(|(_, _, a), (_, _, b)| {
            (b.error_rate > 0.0).cmp(&(a.error_rate > 0.0)).then(b.rate.total_cmp(&a.rate))
        });
        let pairs = pairs.into_iter().enumerate().map(|(rank, (key, series, now))| {
            let (service, caller) = key.clone();
            PairFigures { caller, service, now, history: history(rank, series) }
        });
        let mut tasks = recent(&self.tasks, second, |(service, _)| of == Some(service));
        // Proxies avoid a slow or failing task, which is just the one that users look for.
        for (_, series, now) in tasks.iter_mut().filter(|(_, _, now)| now.rate == 0.0) {
            let first = series.seconds.front().map_or(second, |(first, _)| second.min(*first));
            *now = series.within(first..second);
        }
        tasks.sort_by_key(|(_, _, now)| std::cmp::Reverse(now.median_micros));
        let tasks = tasks.into_iter().enumerate().map(|(rank, ((_, id), series, now))| {
            let history = history(rank, series);
            TaskFigures { id: id.clone(), now, history, ..TaskFigures::default() }
        });
        RequestOverview {
            seconds: second.min(WINDOW),
            step_seconds: STEP,
            pairs: pairs.collect(),
            tasks: tasks.collect(),
            missing_nodes: Vec::new(),
            truncated: self.full_at.is_some_and(|full| second <= full + WINDOW),
        }
    }
}

/// The wanted series with their present figures.
fn recent<K>(
    all: &BTreeMap<K, Series>,
    second: u64,
    is_wanted: impl Fn(&K) -> bool,
) -> Vec<(&K, &Series, Figures)> {
    let wanted = all.iter().filter(|(key, series)| is_wanted(key) && series.is_recent(second));
    let window = second.saturating_sub(WINDOW)..second;
    wanted.map(|(key, series)| (key, series, series.within(window.clone()))).collect()
}

/// One pair or task. Times without requests have no entries.
#[derive(Debug, Default)]
struct Series {
    /// Its last second with requests, and the [`WINDOW`] before it.
    seconds: VecDeque<(u64, Tally)>,
    /// The steps before that second's.
    steps: VecDeque<(u64, Figures)>,
}

impl Series {
    fn add(&mut self, tally: &Tally, second: u64) {
        if let Some(step) = self.last_step().filter(|step| *step < second / STEP) {
            self.steps.retain(|(old, _)| old + STEPS > step);
            self.steps.push_back((step, self.of_step(step)));
        }
        if self.seconds.back().is_none_or(|(last, _)| *last < second) {
            self.seconds.retain(|(old, _)| old + WINDOW >= second);
            self.seconds.push_back((second, Tally::default()));
        }
        if let Some((_, sum)) = self.seconds.back_mut() {
            sum.add(tally);
        }
    }

    fn last_step(&self) -> Option<u64> {
        self.seconds.back().map(|(second, _)| second / STEP)
    }

    fn is_recent(&self, second: u64) -> bool {
        self.last_step().is_some_and(|step| step + STEPS >= second / STEP)
    }

    fn of_step(&self, step: u64) -> Figures {
        self.within(step * STEP..(step + 1) * STEP)
    }

    fn within(&self, seconds: Range<u64>) -> Figures {
        let mut sum = Tally::default();
        let counted = self.seconds.iter().filter(|(second, _)| seconds.contains(second));
        counted.for_each(|(_, tally)| sum.add(tally));
        Figures::of(&sum, seconds.end - seconds.start)
    }

    /// The steps that have ended.
    fn history(&self, second: u64) -> Vec<Figures> {
        let point = |step: u64| match self.steps.binary_search_by_key(&step, |(step, _)| *step) {
            Ok(at) => self.steps[at].1,
            Err(_) if self.last_step() == Some(step) => self.of_step(step),
            Err(_) => Figures::default(),
        };
        ((second / STEP).saturating_sub(STEPS)..second / STEP).map(point).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ServiceTraffic;

    /// Requests of `caller` to a task of `web`.
    fn report(caller: &str, task: &str, count: u64, errors: u64, ms: u64) -> Traffic {
        let mut tally = Tally::default();
        (0..count).for_each(|n| tally.record(Duration::from_millis(ms), n < errors));
        let service = ServiceTraffic {
            name: "web".into(),
            callers: [(caller.to_owned(), tally.clone())].into(),
            tasks: [(task.to_owned(), tally)].into(),
            ..ServiceTraffic::default()
        };
        Traffic { services: [("id".to_owned(), service)].into(), ..Traffic::default() }
    }

    const fn at(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    #[test]
    fn reports_of_all_nodes_add_up_and_the_slow_task_comes_first() {
        let mut history = RequestHistory::default();
        for second in 0..=30 {
            history.handle_report(&report("api", "fast", 90, 0, 2), at(second));
            history.handle_report(&report("api", "slow", 10, 5, 200), at(second));
        }
        let overview = history.overview(Some("web"), false, at(30));
        let [pair] = &overview.pairs[..] else { panic!("{overview:?}") };
        assert_eq!((pair.now.rate, pair.now.error_rate, pair.history.len()), (100.0, 5.0, 0));
        assert!((1_600..2_300).contains(&pair.now.median_micros.unwrap()), "{pair:?}");
        assert!((145_000..205_000).contains(&pair.now.p99_micros.unwrap()), "{pair:?}");
        let tasks: Vec<_> = overview.tasks.iter().map(|t| (&*t.id, t.now.rate)).collect();
        assert_eq!(tasks, [("slow", 10.0), ("fast", 90.0)]);
        let of_caller = history.overview(Some("api"), false, at(30));
        assert_eq!((of_caller.pairs.len(), of_caller.tasks.len()), (1, 0));
        assert!(history.overview(Some("db"), false, at(30)).pairs.is_empty());
    }

    #[test]
    fn a_task_that_is_avoided_keeps_its_last_figures() {
        let mut history = RequestHistory::default();
        history.handle_report(&report("api", "slow", 4, 2, 200), at(0));
        history.handle_report(&report("api", "fast", 9, 0, 2), at(39));
        let first = history.overview(Some("web"), false, at(40)).tasks.remove(0);
        assert_eq!((&*first.id, first.now.rate, first.now.error_share()), ("slow", 0.1, 0.5));
    }

    #[test]
    fn a_new_leader_divides_by_the_time_that_it_has_counted() {
        let mut history = RequestHistory::default();
        (0..3).for_each(|second| history.handle_report(&report("api", "t", 7, 0, 1), at(second)));
        let overview = history.overview(None, true, at(3));
        assert_eq!((overview.seconds, overview.pairs[0].now.rate), (3, 7.0));
    }

    #[test]
    fn a_history_shows_pauses_and_ends_after_five_minutes() {
        let mut history = RequestHistory::default();
        for (second, count) in [(1, 5), (4, 5), (17, 20)] {
            history.handle_report(&report("api", "t", count, 0, 1), at(second));
        }
        let rates = |second| -> Vec<f64> {
            let pairs = history.overview(None, true, at(second)).pairs;
            pairs.iter().flat_map(|pair| &pair.history).map(|point| point.rate).collect()
        };
        assert_eq!(rates(19), [2.0, 0.0, 0.0]);
        assert_eq!(rates(27), [2.0, 0.0, 0.0, 4.0, 0.0]);
        assert_eq!((rates(319).len(), rates(319)[0]), (60, 4.0));
        assert!(rates(320).is_empty());
        assert_eq!(history.overview(None, false, at(40)).pairs[0].now, Figures::default());
    }

    #[test]
    fn what_is_kept_is_bounded_and_makes_room_again() {
        let mut history = RequestHistory::default();
        for n in 0..MAX_TASKS + 10 {
            history.handle_report(&report(&format!("c{n}"), &format!("t{n}"), 1, 0, 1), at(0));
        }
        let full = history.overview(Some("web"), true, at(6));
        assert_eq!((full.pairs.len(), full.tasks.len()), (MAX_PAIRS, MAX_TASKS));
        assert_eq!(full.pairs.iter().filter(|pair| !pair.history.is_empty()).count(), MAX_PLOTTED);
        assert!(full.truncated);
        (400..2_000)
            .for_each(|second| history.handle_report(&report("a", "t", 1, 0, 1), at(second)));
        assert!(!history.overview(None, false, at(2_000)).truncated);
        let kept: Vec<_> =
            history.pairs.values().map(|s| (s.seconds.len(), s.steps.len())).collect();
        assert_eq!(kept, [(11, 60)]);
    }
}
