//! Saves all data of one task.
use super::{
    node_set::NodeSet,
    work::{Failure, Runner},
};
use shoal_decisions::backups::{self, Series, Work, choose_snapshot};
use shoal_labels::BACKUP_EXCLUDE;
use shoal_manager::edit;
use shoal_model::{
    Node,
    backups::{Captured, Gap, Part, Saved, Snapshot, Stored},
};
use shoal_restic::Access;

/// A new snapshot.
pub(super) struct Written {
    pub(super) snapshot: Snapshot,
    pub(super) saved: Saved,
}

type Outcome = Result<Written, Failure>;

impl Runner {
    /// Saves the series with the others of its task, and records the result of each.
    pub(super) async fn back_up(&self, asked: &Series) -> Result<String, Failure> {
        let store = self.manager.store();
        let set = store.read(|state| backups::saved_with(state, &self.settings, asked));
        tracing::debug!(series = asked.name, parts = set.len(), "saving a set");
        let mut earlier = Vec::new();
        let outcomes = async {
            self.restic.reach(false).await?;
            self.unlock(Access::Shared).await?;
            if asked.place.is_none() {
                return Ok(vec![self.save_state().await]);
            }
            // The history of an earlier version has no sizes, and a new service has no history.
            if set.iter().any(|series| series.last_size().is_none()) {
                earlier = backups::restorable(&self.restic.snapshots().await?);
                earlier.retain(|snapshot| snapshot.cluster == self.cluster());
            }
            self.save_data(asked, &set).await
        };
        let outcomes = outcomes.await;
        let outcomes =
            outcomes.unwrap_or_else(|failure| set.iter().map(|_| Err(failure.clone())).collect());
        let mut lines = Vec::new();
        for (series, outcome) in set.iter().zip(&outcomes) {
            let name = &series.name;
            match outcome {
                Ok(Written { snapshot, saved }) => {
                    let previous = choose_snapshot(earlier.clone(), name, None, self.cluster());
                    let before = series.last_size().unwrap_or(previous.map_or(0, |it| it.size));
                    let record = |state: &_| {
                        Ok(backups::record_saved(state, name, saved, before, snapshot.time))
                    };
                    edit::step(store, record).await?;
                    lines.push(format!("{name} is saved as snapshot {:.8}.", snapshot.id));
                }
                Err(failure) => {
                    self.record(Work::Backup, name, Err(failure)).await?;
                    lines.push(failure.to_string());
                }
            }
        }
        lines.dedup();
        let text = lines.join("\n");
        if outcomes.iter().all(Result::is_ok) { Ok(text) } else { Err(text.into()) }
    }

    /// An error concerns the whole set.
    async fn save_data(&self, asked: &Series, set: &[Series]) -> Result<Vec<Outcome>, Failure> {
        let names = Vec::from_iter(set.iter().map(|series| Part::of(&series.name).to_string()));
        let names = names.join(", ");
        let node =
            self.manager.store().read(|state| state.nodes.get(asked.node.as_ref()?).cloned());
        let node = node.ok_or_else(|| format!("no ready node has volume {names}"))?;
        let new = self.new_snapshot(&asked.name).await?;
        let places = Vec::from_iter(set.iter().filter_map(|series| series.place.clone()));
        let mut copies = NodeSet::new(self, &node.id);
        let reports = copies.open(&places, new.snapshot.order()).await;
        let reports = reports.map_err(|why| format!("cannot back up volume {names}: {why}"))?;
        let outcomes = self.save_copies(new, set, &node, &copies, reports).await;
        copies.close().await;
        outcomes
    }

    /// Saves each copy that the node has reported. `new` is the set's first snapshot.
    async fn save_copies(
        &self,
        mut new: Stored,
        set: &[Series],
        node: &Node,
        copies: &NodeSet<'_>,
        reports: Vec<Captured>,
    ) -> Result<Vec<Outcome>, Failure> {
        let mut outcomes = Vec::new();
        let reported = reports.iter().filter_map(|report| report.sequence);
        let sequence = backups::highest_sequence(new.snapshot.order(), reported);
        self.raise_sequence(sequence).await?;
        new.snapshot.sequence = Some(sequence);
        new.set_size = reports.iter().filter(|report| report.error.is_none()).count();
        for (index, (series, report)) in set.iter().zip(reports).enumerate() {
            let Captured { error, is_empty, outside, size, .. } = report;
            if let Some(why) = error {
                outcomes.push(Err(Failure {
                    cause: format!(
                        "cannot back up {}: {why} (the label {BACKUP_EXCLUDE} does not list it)",
                        Part::of(&series.name)
                    ),
                    remedy: Some("fix the cause, or add its mount to that label"),
                }));
                continue;
            }
            new.snapshot.series.clone_from(&series.name);
            let snapshot = self.write_sized(&new, &copies.download(index)?, size).await?;
            let gaps = outside.iter().map(|path| Gap {
                what: format!("{path}, which a symbolic link leads to"),
                remedy: "mount it by its real path".to_owned(),
            });
            outcomes.push(Ok(Written::new(snapshot, node, is_empty, gaps.collect())));
        }
        Ok(outcomes)
    }
}

impl Written {
    fn new(snapshot: Snapshot, node: &Node, is_empty: bool, gaps: Vec<Gap>) -> Written {
        let node = node.id.clone();
        let saved = Saved {
            size: snapshot.size,
            is_empty,
            node,
            gaps,
            stopped: Vec::new(),
            sequence: snapshot.sequence,
        };
        Written { snapshot, saved }
    }
}
