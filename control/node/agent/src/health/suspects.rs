//! Confirms a path's problem within seconds, instead of over two readings.
use super::is_same;
use shoal_model::{FaultyPath, NodeHealth};
use std::collections::BTreeSet;

/// Packets are often lost in bursts, which one measurement may miss.
const MAX_MEASUREMENTS: usize = 3;

/// The ids of the tasks that a reading calls faulty.
pub(super) fn blamed_tasks(reading: &NodeHealth) -> BTreeSet<&str> {
    let ejected = reading.ejected.iter().map(|one| one.task.as_str());
    ejected.chain(reading.traffic.avoided.iter().map(|one| one.task.as_str())).collect()
}

/// The problems that two measurements have shown, of the paths to the peers with these public keys.
pub(super) async fn measure_repeatedly<E, F: Future<Output = Result<Vec<FaultyPath>, E>>>(
    mut keys: BTreeSet<String>,
    measure: impl Fn(BTreeSet<String>) -> F,
) -> Result<Vec<FaultyPath>, E> {
    let mut seen: Vec<FaultyPath> = Vec::new();
    let mut confirmed = Vec::new();
    for left in (0..MAX_MEASUREMENTS).rev() {
        for path in measure(keys.clone()).await? {
            if !keys.contains(&path.public_key) {
                continue;
            }
            if seen.iter().any(|earlier| is_same(earlier, &path)) {
                keys.remove(&path.public_key);
                confirmed.push(path);
            } else {
                seen.push(path);
            }
        }
        if left == 1 {
            keys.retain(|key| seen.iter().any(|path| path.public_key == *key));
        }
        if keys.is_empty() {
            break;
        }
    }
    Ok(confirmed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::{PathFault, Timestamp};
    use std::{cell::RefCell, convert::Infallible, future::ready};

    #[tokio::test]
    async fn a_problem_counts_when_two_of_three_measurements_show_it() {
        let path = |is_lossy: bool| FaultyPath {
            node: "beta".to_owned(),
            public_key: if is_lossy { "key" } else { "of another peer" }.to_owned(),
            endpoint: None,
            fault: PathFault::Loss(20),
            has_detour: false,
            is_relayed: false,
            since: Timestamp(1),
        };
        for (results, expected) in [
            (&[true, true][..], 1),
            (&[true, false, true], 1),
            (&[false, true, true], 1),
            (&[true, false, false], 0),
            (&[false, false], 0),
        ] {
            let left = RefCell::new(results.iter());
            let measure = |_| {
                let is_lossy = *left.borrow_mut().next().expect("it measures too often");
                ready(Ok::<_, Infallible>(vec![path(is_lossy)]))
            };
            let Ok(found) = measure_repeatedly(["key".to_owned()].into(), measure).await;
            assert_eq!(found.len(), expected, "{results:?}");
            assert_eq!(left.borrow().len(), 0, "{results:?}");
        }
    }
}
