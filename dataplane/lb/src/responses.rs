//! The maps `RESPONSES` and `REFUSALS`, and the outcomes that they show the judge.
use crate::{
    Contents, LbError,
    maps::{failed, missing_is_fine, take},
    program_maps::entries,
};
use aya::{
    Ebpf,
    maps::{HashMap, MapData},
};
use shoal_judge::{Clients, Outcomes};
use shoal_maps::{LastClient, Reach, ResponseKey, ResponseStats};
use std::collections::{BTreeMap, BTreeSet};

/// A UDP port that got at most this many flows, and answered none, was probably only scanned.
const SCANNED: u64 = 2;

/// A reading of `RESPONSES`.
pub type Responses = BTreeMap<ResponseKey, ResponseStats>;

pub(crate) struct ResponseMaps {
    responses: HashMap<MapData, ResponseKey, ResponseStats>,
    refusals: HashMap<MapData, u64, u64>,
}

impl ResponseMaps {
    pub(crate) fn take(ebpf: &Ebpf) -> Result<ResponseMaps, LbError> {
        Ok(ResponseMaps { responses: take(ebpf, "RESPONSES")?, refusals: take(ebpf, "REFUSALS")? })
    }

    pub(crate) fn read(&self) -> Result<Responses, LbError> {
        entries(&self.responses).map_err(failed("read", "RESPONSES"))
    }

    /// The sum of each task's TCP ports.
    pub(crate) fn read_tasks(&self) -> Result<BTreeMap<u64, ResponseStats>, LbError> {
        let mut tasks: BTreeMap<u64, ResponseStats> = BTreeMap::new();
        for (key, stats) in self.read()? {
            if key.reach != Reach::Datagrams as u8 {
                tasks.entry(key.task).or_default().add(&stats);
            }
        }
        Ok(tasks)
    }

    pub(crate) fn read_refusals(&self) -> Result<BTreeMap<u64, u64>, LbError> {
        entries(&self.refusals).map_err(failed("read", "REFUSALS"))
    }

    /// Removes the entries of tasks and services that are not in `contents`, and of scanned ports.
    pub(crate) fn forget_ended(&mut self, contents: &Contents) -> Result<(), LbError> {
        for (key, stats) in self.read()? {
            let is_scanned = key.reach == Reach::Datagrams as u8
                && stats.asked <= SCANNED
                && stats.answered.client == 0;
            if is_scanned || contents.stats.index(key.task).is_none() {
                let removed = self.responses.remove(&key);
                missing_is_fine(removed).map_err(failed("write", "RESPONSES"))?;
            }
        }
        let refusals = self.read_refusals()?;
        if refusals.is_empty() {
            return Ok(());
        }
        let services: BTreeSet<u64> = contents.vips.values().map(|vip| vip.service).collect();
        for service in refusals.keys().filter(|service| !services.contains(service)) {
            missing_is_fine(self.refusals.remove(service)).map_err(failed("write", "REFUSALS"))?;
        }
        Ok(())
    }
}

/// What has happened between two readings of a port. Pure.
pub fn outcomes_between(before: &ResponseStats, now: &ResponseStats) -> Outcomes {
    // The entry was removed and added again.
    let before = if now.asked < before.asked { &ResponseStats::default() } else { before };
    let more = |count: fn(&ResponseStats) -> u64| count(now).saturating_sub(count(before));
    let answers: [u64; _] =
        std::array::from_fn(|bucket| now.first[bucket].saturating_sub(before.first[bucket]));
    let asked = more(|stats| stats.asked);
    let failed = more(|stats| stats.reset + stats.closed);
    Outcomes {
        opened: more(|stats| stats.opened),
        retransmitted: more(|stats| stats.retransmitted),
        asked,
        answers,
        failed,
        abandoned: more(|stats| stats.abandoned),
        reused: more(|stats| stats.later.iter().sum()),
        asking: clients(before.asking, now.asking, asked),
        answered: clients(before.answered, now.answered, answers.iter().sum()),
        failing: clients(before.failing, now.failing, failed),
    }
}

/// The clients of `count` events.
fn clients(before: LastClient, now: LastClient, count: u64) -> Clients {
    if count == 0 {
        return Clients::default();
    }
    // One change may lie between the two periods, or within this one. In doubt it is one client.
    Clients { last: now.client, are_several: now.changes.wrapping_sub(before.changes) > 1 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_programs_and_the_judge_have_the_same_buckets() {
        for micros in (0..30).flat_map(|bit| [(1 << bit) - 1, 1 << bit, (1 << bit) + 1]) {
            let class = Outcomes::class_of(Duration::from_micros(micros));
            assert_eq!(shoal_maps::response_bucket(micros), class, "{micros} µs");
        }
    }

    #[test]
    fn outcomes_are_the_difference_also_after_an_entry_was_replaced() {
        let asking = LastClient { client: 7, changes: 4 };
        let before = ResponseStats { asked: 10, reset: 2, asking, ..ResponseStats::default() };
        let now = ResponseStats { asked: 13, closed: 1, ..before };
        let outcomes = outcomes_between(&before, &now);
        assert_eq!((outcomes.asked, outcomes.failed), (3, 1));
        assert_eq!(outcomes.asking, Clients { last: 7, are_several: false });
        assert_eq!(outcomes_between(&now, &now), Outcomes::default());
        assert_eq!(outcomes_between(&now, &before).asked, 10);
    }
}
