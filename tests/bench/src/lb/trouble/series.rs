//! The course of the overload, second by second.

use super::{
    scenario::{Frontend, Scenario},
    trial::{CAPACITY, Trial, select},
};
use crate::report::median;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, iter, time::Duration};

/// Each list has a value for each second of the peak and of the time after it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Overload {
    /// Requests a second that the replicas can answer.
    pub(super) capacity: f64,
    /// The mean rate of the clients' random arrivals.
    pub(super) offered: Vec<f64>,
    /// Successful responses that arrived in that second: the median of the runs.
    pub(super) successful: BTreeMap<Frontend, Vec<f64>>,
}

impl Overload {
    /// Its key in the benchmark's JSON.
    pub(crate) const KEY: &str = "overload";

    pub(super) fn of(trials: &[Trial], length: Duration) -> anyhow::Result<Option<Overload>> {
        let phase = |load| iter::repeat_n(load * CAPACITY, length.as_secs() as usize);
        let offered: Vec<f64> = Scenario::Overload.loads().iter().flat_map(phase).collect();
        let mut successful = BTreeMap::new();
        for frontend in Scenario::Overload.frontends() {
            let runs = select(trials, Scenario::Overload, frontend);
            if runs.is_empty() {
                continue;
            }
            let mut series = Vec::new();
            for second in 0..offered.len() as u64 {
                let counts = runs.iter().map(|trial| successes_in(trial, second));
                series.push(median(counts.collect())?.value);
            }
            successful.insert(frontend, series);
        }
        if successful.is_empty() {
            return Ok(None);
        }
        Ok(Some(Overload { capacity: CAPACITY, offered, successful }))
    }
}

fn successes_in(trial: &Trial, second: u64) -> f64 {
    let arrivals = trial.samples.iter().filter_map(|sample| Some(sample.sent + sample.latency?));
    arrivals.filter(|arrival| arrival.as_secs() == second).count() as f64
}
