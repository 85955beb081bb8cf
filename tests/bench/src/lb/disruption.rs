//! Removing one of 100 backends: flows that no connection table contains should stay with the other
//! backends.

use crate::report::{Aim, Row};
use shoal_lb::port_task;
use shoal_maps::mix;

const BACKENDS: u32 = 100;
const FLOWS: u64 = 10_000;
/// Maximum share of moved flows of the remaining backends, in per cent.
const AIM: f64 = 2.0;

/// Returns the mean over all backends that could be removed.
pub(super) fn row() -> Row {
    let tasks: Vec<u32> = (1..=BACKENDS).collect();
    let choose = |tasks: &[u32]| -> Vec<Option<u32>> {
        (0..FLOWS).map(|flow| port_task(tasks, mix(flow))).collect()
    };
    let before = choose(&tasks);
    let (mut moved, mut stayed) = (0_u32, 0_u32);
    for gone in 1..=BACKENDS {
        let left: Vec<u32> = tasks.iter().copied().filter(|task| *task != gone).collect();
        let changes = before.iter().zip(choose(&left));
        for (old, new) in changes.filter(|(old, _)| **old != Some(gone)) {
            if *old == new { stayed += 1 } else { moved += 1 }
        }
    }
    Row {
        what: "unknown flows that move though their backend stays, 1 of 100 gone".to_owned(),
        unit: "%",
        ours: (f64::from(moved) * 100.0 / f64::from(moved + stayed)).into(),
        aim: Aim::AtMost(AIM),
    }
}
