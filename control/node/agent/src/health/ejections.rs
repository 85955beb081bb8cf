//! Which tasks this node ejects again and again at present, from the totals of the load balancer.
//! Pure.
use shoal_model::{EjectedTask, NodeHealth, Timestamp};
use shoal_network::{Ejected, Standing};
use std::{collections::BTreeMap, time::Duration};

/// Ejections that are further apart do not count together.
const WINDOW: Duration = Duration::from_secs(600);
/// A task that is not tried again is reported for this time after its last ejection.
const MAX_AGE: Duration = Duration::from_secs(30);
/// A task is reported from this number of ejections on. A restarted task may be ejected once.
const MIN_EJECTIONS: u64 = 3;

/// Recent ejections by task. Bounded by the tasks of the node's table.
#[derive(Debug, Default)]
pub(super) struct Ejections {
    /// `None` until the first reading, whose ejections may be old.
    totals: Option<BTreeMap<String, Ejected>>,
    series: BTreeMap<String, Series>,
}

/// The ejections of a task since it last served.
#[derive(Debug)]
struct Series {
    times: u64,
    first: Timestamp,
    last: Timestamp,
}

impl Ejections {
    /// Handles a reading. Returns the tasks that were ejected repeatedly and do not serve again.
    pub(super) fn update(
        &mut self,
        reading: &BTreeMap<String, Ejected>,
        now: Timestamp,
    ) -> Vec<EjectedTask> {
        let Some(before) = self.totals.replace(reading.clone()) else { return Vec::new() };
        self.series
            .retain(|task, series| reading.contains_key(task) && now.since(series.last) < WINDOW);
        let mut repeated = Vec::new();
        for (task, &Ejected { total, standing }) in reading {
            let more = total.saturating_sub(before.get(task).map_or(0, |before| before.total));
            // An overloaded task accepts some connections between those that fail.
            let accepts = matches!(standing, Standing::Restored | Standing::Recovered);
            if standing == Standing::Excused || accepts && more == 0 {
                self.series.remove(task);
            } else if more > 0 {
                let new = Series { times: 0, first: now, last: now };
                let series = self.series.entry(task.clone()).or_insert(new);
                (series.times, series.last) = (series.times + more, now);
            }
            if let Some(&Series { times, first, last }) = self.series.get(task)
                && times >= MIN_EJECTIONS
                && standing != Standing::Recovered
                && (standing == Standing::Avoided || now.since(last) < MAX_AGE)
            {
                repeated.push(EjectedTask { task: task.clone(), times, since: first });
            }
        }
        repeated.truncate(NodeHealth::MAX_ENTRIES);
        repeated
    }
}

#[cfg(test)]
mod tests {
    use super::{Standing::*, *};

    /// Second, total and standing of a reading, and the number and first second that it reports.
    type Reading = (i64, u64, Standing, Option<(u64, i64)>);

    fn check(readings: &[Reading]) {
        let mut ejections = Ejections::default();
        let time = |second: i64| Timestamp(second * 1_000_000_000);
        for &(second, total, standing, expected) in readings {
            let reading = BTreeMap::from([("web".to_owned(), Ejected { total, standing })]);
            let found = ejections.update(&reading, time(second)).pop();
            let expected = expected.map(|(times, since)| (times, time(since)));
            assert_eq!(found.map(|task| (task.times, task.since)), expected, "at {second} s");
        }
    }

    #[test]
    fn only_repeated_and_recent_ejections_are_reported_with_the_time_of_the_first() {
        check(&[
            (0, 50, Avoided, None),
            (10, 52, Avoided, None),
            (20, 53, Avoided, Some((3, 10))),
            (70, 53, Avoided, Some((3, 10))),
            (80, 53, Untried, None),
            (500, 54, Untried, Some((4, 10))),
            (900, 55, Avoided, Some((5, 10))),
            (1_500, 56, Avoided, None),
        ]);
    }

    #[test]
    fn a_task_that_serves_again_is_not_reported() {
        check(&[
            (0, 0, Restored, None),
            (10, 5, Restored, Some((5, 10))),
            (20, 5, Restored, None),
            (30, 6, Avoided, None),
            (40, 20, Recovered, None),
        ]);
    }

    #[test]
    fn ejections_of_a_time_in_which_its_node_did_not_answer_do_not_count() {
        check(&[
            (0, 0, Restored, None),
            (10, 2, Avoided, None),
            (20, 5, Excused, None),
            (30, 6, Avoided, None),
        ]);
    }
}
