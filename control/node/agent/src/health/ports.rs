//! The ports of services at which this node's connections go on failing. Pure.
use shoal_model::{FailingPort, NodeHealth, Timestamp};
use shoal_network::EjectedPort;
use std::{collections::BTreeMap, time::Duration};

/// A port that is not tried again is reported for this time.
const MAX_AGE: Duration = Duration::from_secs(30);

/// For each port of the last reading, with its service: the number of ejections and the time of the last
/// one when it was first seen. Bounded by the load balancer's table of ejections.
#[derive(Debug, Default)]
pub(super) struct FailingPorts(BTreeMap<(String, u16), (u64, Timestamp)>);

impl FailingPorts {
    /// Handles a reading. Returns the ports that have failed again since an earlier one, without a
    /// success between. So a scan of ports is not reported.
    pub(super) fn update(
        &mut self,
        reading: &BTreeMap<(String, u16), EjectedPort>,
        now: Timestamp,
    ) -> Vec<FailingPort> {
        self.0.retain(|key, _| reading.contains_key(key));
        let mut failing = Vec::new();
        for (key, &EjectedPort { total, age }) in reading {
            let last = Timestamp(now.0.saturating_sub_unsigned(age.as_nanos() as u64));
            let (first, since) = self.0.entry(key.clone()).or_insert((total, last));
            // The total falls when a task is replaced.
            *first = total.min(*first);
            if total > *first && age < MAX_AGE && failing.len() < NodeHealth::MAX_ENTRIES {
                let (service, port) = key.clone();
                failing.push(FailingPort { service, port, since: *since, last });
            }
        }
        failing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_reported_while_it_fails_again_and_again() {
        let (mut ports, time) = (FailingPorts::default(), |s: i64| Timestamp(s * 1_000_000_000));
        for (second, ejected, expected) in [
            (10, Some((7, 1)), None),
            (20, Some((7, 11)), None),
            (30, Some((8, 2)), Some((9, 28))),
            (60, Some((8, 32)), None),
            (70, None, None),
            (80, Some((9, 0)), None),
        ] {
            let reading = BTreeMap::from_iter(ejected.map(|(total, age)| {
                (("db".to_owned(), 5432), EjectedPort { total, age: Duration::from_secs(age) })
            }));
            let found = ports.update(&reading, time(second)).pop().map(|one| (one.since, one.last));
            assert_eq!(found, expected.map(|(a, b)| (time(a), time(b))), "at {second} s");
        }
    }
}
