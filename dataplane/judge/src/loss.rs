//! Adds up a task's losses over all of its channels.
//!
//! A lossy path hits every port and protocol alike. Each channel alone may need many seconds to show
//! it, and TCP sends the fewer connections to the task the more of its SYNs are lost.
use crate::{
    Channel, Symptom, Verdict,
    channel::{Comparison, WHOLE},
    contrast::Contrast,
    sentence::Sign,
};
use std::collections::BTreeMap;

/// The sign of a task whose channels show losses together. It names the one with the most.
pub(crate) fn pooled_sign(
    comparisons: &BTreeMap<Channel, Comparison<'_>>,
    task: &str,
    verdict: Option<Verdict>,
) -> Option<Sign> {
    if comparisons.len() < 2 {
        return None;
    }
    let is_on_trial = verdict.is_some_and(|old| old.symptom != Symptom::Hasty);
    (0..=WHOLE).find_map(|window| {
        let mut sum = Contrast::default();
        let mut most = 0;
        let mut worst = None;
        for (channel, comparison) in comparisons {
            let Some(losses) = comparison.rare_losses(task, window) else { continue };
            sum = sum.plus(losses);
            if losses.own.bad > most {
                most = losses.own.bad;
                worst = Some(*channel);
            }
        }
        let channel = worst.filter(|_| sum.shows(Symptom::Lossy, is_on_trial))?;
        Some(Sign { symptom: Symptom::Lossy, channel })
    })
}

#[cfg(test)]
mod tests;
