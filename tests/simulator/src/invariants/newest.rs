//! A task finds in its volume what the last one has left, or what an operator has chosen. No prune
//! takes that content, and only a restore makes it disputed.
use super::Verdict;
use crate::{
    log::{Author, Txn},
    stats::Count,
    volumes::{NAMES, Place},
    world::World,
};
use shoal_decisions::{course::MoveKey, volume_copies};

/// The truth about a volume since its first claim or the last choice.
pub(crate) struct Lineage {
    /// The newest content. `None` after a restore that no node could notice.
    content: Option<u64>,
    /// The host that has got the claim last, whatever was restored since.
    home: usize,
    /// The host with the claim in the true state.
    claimed: Option<usize>,
    /// Version of the state at its beginning.
    since: u64,
    /// Host and id of the last task.
    pub(super) writer: Option<(usize, String)>,
}

impl Lineage {
    /// A node that has not heard of a choice may still start a task on the copy that was given up.
    pub(super) fn binds(&self, host: usize, generation: u64) -> bool {
        self.content.is_some() && (host == self.home || generation >= self.since)
    }
}

impl World {
    fn content(&self, place: Place) -> u64 {
        self.volumes.copies.get(&place).map_or(0, |copy| copy.content)
    }

    /// Host and generation of the newest claim in the true state.
    fn claim(&self, volume: &str) -> Option<(usize, u64)> {
        let all = self.checks.state().volume_claims(volume);
        let (claim, node) = all.into_iter().max_by_key(|(claim, _)| claim.since)?;
        Some((self.host_of_node(&node?.id), claim.generation))
    }

    fn begin_lineage(&mut self, place @ (home, volume): Place, since: u64) {
        let content = Some(self.content(place));
        let lineage = Lineage { content, home, claimed: Some(home), since, writer: None };
        self.volumes.lineages.insert(volume, lineage);
    }

    /// The true state has got these transactions, with these versions.
    pub(crate) fn follow_claims<'a>(&mut self, applied: impl Iterator<Item = (&'a Txn, u64)>) {
        for (txn, version) in applied {
            if let Author::Choice(place) = txn.author {
                self.stats.add(Count::CopiesChosen);
                self.begin_lineage(place, version);
            }
        }
        for volume in NAMES {
            let Some((host, _)) = self.claim(volume) else { continue };
            match self.volumes.lineages.get_mut(volume) {
                None => self.begin_lineage((host, volume), self.checks.state().version),
                Some(it) if it.claimed != Some(host) => (it.claimed, it.home) = (Some(host), host),
                Some(_) => {}
            }
        }
        if !self.volumes.was_restored
            && let Some(copy) =
                volume_copies(self.checks.state()).iter().find(|c| c.state == "disputed")
        {
            self.fail_newest(format!("{} is disputed without a restore", copy.name));
        }
    }

    /// A restored claim is harmless if it is right, or if its node knows better. Otherwise tasks may
    /// run on the wrong copy until the right one is reported.
    pub(crate) fn note_restore(&mut self) {
        for volume in NAMES {
            let claim = self.claim(volume);
            let Some(lineage) = self.volumes.lineages.get_mut(volume) else { continue };
            let is_harmless = claim.is_some_and(|(host, generation)| {
                let mark = self.volumes.copies.get(&(host, volume)).map(|copy| copy.mark);
                host == lineage.home
                    || mark.is_some_and(|it| it.superseded && it.generation >= generation)
            });
            lineage.claimed = claim.map(|(host, _)| host);
            lineage.content = lineage.content.filter(|_| is_harmless);
        }
    }

    /// A task mounts its volume, by an assignment of this generation, and writes `content`.
    pub(crate) fn check_newest(
        &mut self,
        place @ (host, volume): Place,
        task: &str,
        generation: u64,
        content: u64,
    ) {
        let found = self.content(place);
        let lineage = self.volumes.lineages.get_mut(volume);
        let Some(lineage) = lineage.filter(|it| it.binds(host, generation)) else { return };
        self.stats.add(Count::MountsChecked);
        lineage.writer = Some((host, task.to_owned()));
        if let Some(newest) = lineage.content.replace(content).filter(|newest| *newest != found) {
            self.fail_newest(format!(
                "{task} finds {found} in {volume} on host {host}, not {newest}"
            ));
        }
    }

    /// A copy is about to be deleted.
    pub(crate) fn check_pruned(&mut self, place @ (host, volume): Place) {
        let newest = self.volumes.lineages.get(volume).and_then(|lineage| lineage.content);
        let holders = (0..self.config.hosts).filter(|h| Some(self.content((*h, volume))) == newest);
        if self.content(place) != 0 && holders.eq([host]) {
            self.fail_newest(format!("only host {host} had the newest {volume}, and it is pruned"));
        }
    }

    /// In the end no move is left, and no task writes a copy that another has superseded.
    pub(super) fn volumes_are_at_rest(&self) -> Verdict {
        if let Some(key) = MoveKey::under_way(self.checks.state()).first() {
            return Err(format!("a move from {} does not end", key.from));
        }
        let copies = &self.volumes.copies;
        for (place, copy) in copies.iter().filter(|(place, _)| !self.writers(**place).is_empty()) {
            let mut others = copies.iter().filter(|(other, _)| other.1 == place.1);
            // The note of a move may be that of an earlier version, and then the task goes on.
            let is_behind = others.any(|(_, other)| {
                other.mark.generation > copy.mark.generation.max(1) && other.mark.copied.is_none()
            });
            if copy.mark.superseded || is_behind {
                return Err(format!("{place:?} is written, and is {:?}", copy.mark));
            }
        }
        Ok(())
    }

    fn fail_newest(&mut self, text: String) {
        self.checks.check_convergence("newest", Err(text));
    }
}
