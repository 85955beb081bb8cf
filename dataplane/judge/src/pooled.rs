//! Adds up a task's silence, its failures and its losses, each over all of its channels.
//!
//! A lossy path or a hung or broken process hits every port alike, and each channel alone may need
//! seconds to show it. That takes even longer because the task gets less of a channel's traffic the
//! more it leaves open, and less from a proxy that has seen it fail.
use crate::{
    Channel, Symptom, Verdict,
    channel::{Comparison, WHOLE},
    contrast::Contrast,
    sentence::Sign,
};
use std::collections::BTreeMap;

/// The worst first.
const POOLED: [Symptom; 3] = [Symptom::Silent, Symptom::Failing, Symptom::Lossy];

/// The signs that a task's channels show together.
pub(crate) fn signs(
    comparisons: &BTreeMap<Channel, Comparison<'_>>,
    task: &str,
    verdict: Option<Verdict>,
) -> impl Iterator<Item = Sign> {
    let is_on_trial = verdict.is_some_and(|old| old.symptom != Symptom::Hasty);
    let symptoms = POOLED.into_iter().filter(|_| comparisons.len() > 1);
    symptoms.filter_map(move |symptom| sign(comparisons, task, symptom, is_on_trial))
}

/// The sign names the channel with the most bad events.
fn sign(
    comparisons: &BTreeMap<Channel, Comparison<'_>>,
    task: &str,
    symptom: Symptom,
    is_on_trial: bool,
) -> Option<Sign> {
    (0..=WHOLE).find_map(|window| {
        let mut sum = Contrast::default();
        let mut most = 0;
        let mut worst = None;
        for (channel, comparison) in comparisons {
            let Some(events) = comparison.rare_events(task, symptom, window) else { continue };
            sum = sum.plus(events);
            if events.own.bad > most {
                most = events.own.bad;
                worst = Some(*channel);
            }
        }
        let channel = worst.filter(|_| sum.shows(symptom, is_on_trial))?;
        Some(Sign { symptom, channel })
    })
}

#[cfg(test)]
mod tests;
