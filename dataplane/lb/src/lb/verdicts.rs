//! What the judge reads and writes.
use super::Lb;
use crate::{LbError, Responses, maps::failed, monotonic_now};
use shoal_judge::{Share, Symptom, VERDICT_LIFETIME, Verdict};
use shoal_maps::{EjectedKey, Ejection, symptom};
use std::collections::BTreeMap;

const SYMPTOMS: [(Symptom, u8); 5] = [
    (Symptom::Silent, symptom::SILENT),
    (Symptom::Failing, symptom::FAILING),
    (Symptom::Lossy, symptom::LOSSY),
    (Symptom::Slow, symptom::SLOW),
    (Symptom::Hasty, symptom::HASTY),
];

const _: () = assert!(Share::FULL.0 == shoal_maps::FULL_SHARE);

/// The verdict in an entry of `EJECTIONS`, if it is in force. `now`: monotonic time, ns.
pub fn verdict_of(entry: &Ejection, now: u64) -> Option<Verdict> {
    let (symptom, _) = SYMPTOMS.into_iter().find(|(_, number)| *number == entry.symptom)?;
    (now < entry.until).then_some(Verdict { share: Share(entry.share), symptom })
}

/// The entry for a verdict that follows `before`.
fn entry_for(verdict: Option<&Verdict>, before: Ejection, now: u64) -> Ejection {
    let Some(verdict) = verdict else { return Ejection { until: 0, ..before } };
    let was_ejected = verdict_of(&before, now).is_some_and(|old| old.share == Share::NONE);
    let is_new_ejection = verdict.share == Share::NONE && !was_ejected;
    let symptom = SYMPTOMS.iter().find(|(symptom, _)| *symptom == verdict.symptom);
    Ejection {
        at: if is_new_ejection { now } else { before.at },
        until: now + VERDICT_LIFETIME.as_nanos() as u64,
        total: before.total + u64::from(is_new_ejection),
        share: verdict.share.0,
        symptom: symptom.map_or(0, |(_, number)| *number),
        ..Ejection::default()
    }
}

impl Lb {
    /// Reads what has become of the connections to each port of each task.
    ///
    /// # Errors
    /// When the map cannot be read.
    pub fn responses(&self) -> Result<Responses, LbError> {
        self.maps.responses.read()
    }

    /// Replaces the verdicts, by the tasks' hashes. They expire unless this is repeated.
    ///
    /// # Errors
    /// When a map cannot be written.
    pub fn set_verdicts(&mut self, verdicts: &BTreeMap<u64, Verdict>) -> Result<(), LbError> {
        let now = monotonic_now().as_nanos() as u64;
        self.judged.extend(verdicts.keys());
        for task in &self.judged {
            let key = EjectedKey::of_task(*task);
            // A missing entry is that of a task without an earlier verdict.
            let before = self.maps.ejected.get(&key, 0).unwrap_or_default();
            let entry = entry_for(verdicts.get(task), before, now);
            self.maps.ejected.insert(&key, &entry, 0).map_err(failed("write", "EJECTIONS"))?;
        }
        self.judged.retain(|task| verdicts.contains_key(task));
        if verdicts.is_empty() {
            return Ok(());
        }
        let map = &mut self.maps.program_maps.ejected_until;
        let until = now + VERDICT_LIFETIME.as_nanos() as u64;
        if map.get(&0, 0).map_err(failed("read", "EJECTED_UNTIL"))? < until {
            map.set(0, &until, 0).map_err(failed("write", "EJECTED_UNTIL"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_expires_and_each_loss_of_the_whole_share_counts_as_one_ejection() {
        let mut entry = Ejection::default();
        for (now, share) in (1..).zip([0, 0, 2, 0, 4]) {
            let verdict = Verdict { share: Share(share), symptom: Symptom::Failing };
            entry = entry_for(Some(&verdict), entry, now);
            assert_eq!(verdict_of(&entry, now), Some(verdict));
            assert_eq!(verdict_of(&entry, now + VERDICT_LIFETIME.as_nanos() as u64), None);
        }
        entry = entry_for(None, entry, 9);
        assert_eq!((verdict_of(&entry, 9), entry.total), (None, 2));
    }
}
