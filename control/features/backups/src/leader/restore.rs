//! Restores the snapshots of one set.
use super::{
    node_set::NodeSet,
    work::{Failure, Runner},
};
use shoal_decisions::{
    backups::{self, Plan, Step, choose_snapshot},
    copies, utc,
};
use shoal_labels::ANONYMOUS;
use shoal_manager::{clock, edit};
use shoal_model::{
    State,
    backups::{Installed, Part, Place, RestoreRequest, Snapshot, volume_and_service},
    data::anonymous_name,
};
use std::{path::Path, time::Duration};
use tokio::time::timeout;

/// Time for a node to report its new volumes.
const REPORT_TIME: Duration = Duration::from_secs(10);

impl Runner {
    pub(super) async fn restore(&self, request: &RestoreRequest) -> Result<String, Failure> {
        let store = self.manager.store();
        self.restic.reach(false).await?;
        let all = self.restorable(self.restic.snapshots_to_restore().await?);
        // A restored state may not know the last snapshots, which the next syncs have to outrank.
        let own = all.iter().filter(|snapshot| snapshot.cluster == self.cluster());
        self.raise_sequence(own.map(Snapshot::order).fold(0, i64::max)).await?;
        let id = request.snapshot.as_deref();
        let chosen = choose_snapshot(all.clone(), &request.name, id, self.cluster())?;
        let misdated = backups::future_warning(&all, &chosen, clock::now());
        let mut set = match request.rename {
            Some(_) => vec![chosen],
            None => backups::with_siblings(&all, &chosen),
        };
        if request.without_volumes {
            let is_volume = |sibling: &mut Snapshot| Part::of(&sibling.series).is_volume();
            set.extract_if(1.., is_volume).for_each(drop);
        }
        let plan = store.read(|state| backups::plan(state, &set, request))?;
        tracing::debug!(?plan, "restoring a set");
        let there = RestoreRequest { node: Some(plan.node.clone()), ..request.clone() };
        let mut lines = self.install_at_once(&plan, &set, &there).await?;
        for step in &plan.steps {
            lines.extend(self.make_current(&plan, step, &there).await?);
        }
        let shrunk = set.iter().filter_map(|snapshot| shrunk(&all, snapshot));
        lines.extend(
            plan.warnings
                .into_iter()
                .chain(shrunk)
                .chain(misdated)
                .map(|it| format!("WARNING: {it}.")),
        );
        Ok(lines.join("\n"))
    }

    /// Nothing is replaced until the node has unpacked and verified every part.
    async fn install_at_once(
        &self,
        plan: &Plan,
        set: &[Snapshot],
        there: &RestoreRequest,
    ) -> Result<Vec<String>, Failure> {
        let mut copies = NodeSet::new(self, &plan.node);
        copies.open_empty().await?;
        for (index, step) in plan.steps.iter().enumerate() {
            self.feed(&step.snapshot, &copies.archive("put", index)?).await?;
        }
        // A task may have started during the download.
        self.manager.store().read(|state| backups::plan(state, set, there))?;
        let mut lines = Vec::from_iter(self.keep_anonymous_volumes(plan).await?);
        let places = Vec::from_iter(plan.steps.iter().map(|step| step.place.clone()));
        let installed = copies.install(&places).await?;
        self.await_report(&plan.node, &installed).await;
        for (step, part) in plan.steps.iter().zip(installed) {
            lines.push(restored(plan, step));
            let kept =
                |name| format!("The previous content is kept in the volume {name} on that node.");
            lines.extend(part.replaced.map(kept));
        }
        Ok(lines)
    }

    async fn keep_anonymous_volumes(&self, plan: &Plan) -> Result<Option<String>, Failure> {
        let step = plan.steps.iter().find(|step| matches!(step.place, Place::Anonymous { .. }));
        let Some(step) = step else { return Ok(None) };
        let service = volume_and_service(&step.snapshot.series).1;
        let changes = |state: &State| backups::keep_anonymous_volumes(state, service, clock::now());
        if self.manager.store().read(changes).is_empty() {
            return Ok(None);
        }
        edit::step(self.manager.store(), |state| Ok(changes(state))).await?;
        Ok(Some(format!(
            "{service} now has the label {ANONYMOUS}=keep, so that its next task gets the restored data."
        )))
    }

    /// The scheduler must know the volumes before the user starts the service.
    async fn await_report(&self, node: &str, installed: &[Installed]) {
        let store = self.manager.store();
        let lacks_some = |state: &State| {
            let mut names = installed.iter().flat_map(|part| &part.reported);
            state.nodes.get(node).is_some_and(|node| names.any(|name| !node.has_volume(name)))
        };
        let mut changes = store.watch();
        let reported = async { while store.read(lacks_some) && changes.changed().await.is_ok() {} };
        if timeout(REPORT_TIME, reported).await.is_err() {
            tracing::debug!(node, "the node has not reported its restored volumes");
        }
    }

    /// Lets the restored copy replace a lost one. Returns a note if tasks may not use it.
    async fn make_current(
        &self,
        plan: &Plan,
        step: &Step,
        there: &RestoreRequest,
    ) -> Result<Option<String>, Failure> {
        let store = self.manager.store();
        let series = &step.snapshot.series;
        let Plan { node, host, .. } = plan;
        if let Some(volume) = step.claimed() {
            // The node with the newer data may have come back meanwhile.
            let target = store.read(|state| backups::target(state, series, there));
            let is_in_place = store.read(|state| copies::is_only_current(state, volume, node));
            if is_in_place || target.is_ok_and(|target| target.replaces_lost) {
                self.manager.choose_volume(volume, Some(node)).await?;
            }
            let is_elsewhere = store.read(|state| {
                let claims = state.volume_claims(volume);
                !claims.is_empty()
                    && claims.iter().all(|(_, at)| at.is_none_or(|at| at.id != *node))
            });
            if is_elsewhere {
                let command = format!("shoal volume use {volume} {host}");
                return Ok(Some(format!("Tasks use this copy only after `{command}`.")));
            }
        }
        // Restored files have old times, so no task would report the volume as written.
        if let Place::Anonymous { prefix, target, .. } = &step.place {
            let volume = anonymous_name(prefix, Path::new(target));
            self.manager.choose_volume(&volume, Some(node)).await?;
        }
        if there.rename.is_none() {
            edit::step(store, |state| Ok(backups::record_restored(state, series, node))).await?;
        }
        let moves_freely =
            plan.steps.iter().all(|step| matches!(step.place, Place::HostPath { kept: None, .. }));
        let part = Part::of(series);
        Ok(moves_freely.then(|| format!("Only a task that runs on {host} sees this {part}.")))
    }
}

fn restored(plan: &Plan, step: &Step) -> String {
    let Snapshot { id, series, time, .. } = &step.snapshot;
    let part = match &step.place {
        Place::Volume(name) => Part::Volume(name),
        _ => Part::of(series),
    };
    format!("{part} on {} has the content of {} (snapshot {id:.8}).", plan.host, utc(*time))
}

/// The newest snapshot may have been made after the accident.
fn shrunk(all: &[Snapshot], snapshot: &Snapshot) -> Option<String> {
    let Snapshot { series, cluster, size, .. } = snapshot;
    let own = all.iter().filter(|one| one.series == *series && one.cluster == *cluster);
    let larger = own
        .filter(|one| one.order() < snapshot.order() && backups::is_far_smaller(*size, one.size));
    let last = larger.max_by_key(|one| one.order())?;
    Some(format!(
        "this snapshot of {} is less than half the size of snapshot {:.8} from {}",
        Part::of(series),
        last.id,
        utc(last.time)
    ))
}
