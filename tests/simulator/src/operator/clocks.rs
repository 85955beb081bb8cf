//! The leader's clock is wrong during some backups.
use super::Site;
use crate::{Violation, clocks::random_error, rng::Rng};
use shoal_decisions::backups::{choose_snapshot, next_sequence};
use shoal_model::{Timestamp, backups::Snapshot};

impl Site {
    /// The date and the number of the next set of snapshots.
    pub(super) fn next_set(&mut self) -> Snapshot {
        let now = self.moment();
        // A separate generator, so that saved seeds keep their commands.
        let mut rng = Rng::new(now.0.unsigned_abs());
        let time = Timestamp(now.0 + if rng.chance(100) { random_error(&mut rng) } else { 0 });
        let last = self.repository.last().map_or(0, |saved| saved.snapshot.order());
        Snapshot { time, sequence: Some(next_sequence(last, time)), ..Snapshot::default() }
    }

    /// A restore has to choose the snapshot that was made last.
    pub(super) fn check_newest_snapshot(&mut self) {
        let all = Vec::from_iter(self.repository.iter().map(|saved| saved.snapshot.clone()));
        let Some(last) = all.last().cloned() else { return };
        let chosen =
            choose_snapshot(all, &last.series, None, &last.cluster).map(|chosen| chosen.id);
        if chosen.as_ref() != Ok(&last.id) {
            let text = format!("a restore chooses {chosen:?} instead of {}", last.id);
            self.violation.get_or_insert(Violation { invariant: "snapshots", text });
        }
    }
}
