//! Tasks that the load balancer has ejected.
use shoal_lb::Ejection;
use std::{collections::BTreeMap, time::Duration};

/// For so long after an ejection's end the programs note that the task has accepted a connection.
const MEMORY_NANOS: u64 = 60_000_000_000;

/// What the load balancer knows of a task that it has ejected.
#[derive(Clone, Copy, Debug)]
pub struct Ejected {
    /// How often, in all.
    pub total: u64,
    /// What has become of it.
    pub standing: Standing,
}

/// What has become of an ejected task.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It is still ejected.
    Avoided,
    /// Its ejection is over, and it has not been tried since.
    Untried,
    /// It has accepted a connection since.
    Restored,
    /// The same, and none has failed for some seconds.
    Recovered,
    /// It is no backend, or its node does not answer. Its ejections say nothing of the task itself.
    Excused,
}

/// A port of a service at which the last connection to every task has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EjectedPort {
    /// The ejections of its tasks, in all.
    pub total: u64,
    /// The time since the last of them.
    pub age: Duration,
}

/// The ports at which all of these tasks are ejected. `now`: monotonic time, ns.
pub(crate) fn ejected_ports(
    ejections: &BTreeMap<(u64, u16), Ejection>,
    tasks: &[u64],
    now: u64,
) -> Vec<(u16, EjectedPort)> {
    let Some(&first) = tasks.first() else { return Vec::new() };
    let is_open = |one: &&Ejection| one.until != 0 && now < one.until.saturating_add(MEMORY_NANOS);
    let ports = ejections.range((first, 0)..=(first, u16::MAX)).filter_map(|(&(_, port), _)| {
        let (mut total, mut last) = (0, 0);
        for task in tasks {
            let ejection = ejections.get(&(*task, port)).filter(is_open)?;
            (total, last) = (total + ejection.total, ejection.at.max(last));
        }
        Some((port, EjectedPort { total, age: Duration::from_nanos(now.saturating_sub(last)) }))
    });
    ports.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_counts_only_while_every_task_fails_at_it() {
        let failed = |at| Ejection { at, until: at + 2, total: 3, ..Ejection::default() };
        let accepts = Ejection { until: 0, ..failed(5) };
        let ejections = BTreeMap::from([
            ((1, 80), failed(5)),
            ((2, 80), failed(7)),
            ((1, 81), failed(5)),
            ((2, 81), accepts),
            ((1, 82), failed(5)),
        ]);
        let expected = EjectedPort { total: 6, age: Duration::from_nanos(3) };
        assert_eq!(ejected_ports(&ejections, &[1, 2], 10), [(80, expected)]);
        assert_eq!(ejected_ports(&ejections, &[1, 2], MEMORY_NANOS + 8), []);
    }
}
