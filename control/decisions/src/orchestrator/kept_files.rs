//! Lets a restarted task continue with the files of its slot's last container, as Compose does.
//!
//! That container's task is the *holder*. It stays in the state, and so its container on its node, until
//! a later task of the slot has a container. That includes the time in which the service is stopped.
use super::plan::{Plan, SlotId};
use serde_json::{Value, json};
use shoal_labels::{BIND_STAMP, ContainerFiles, SEED};
use shoal_model::{
    KeptFiles, Service, State, Task, TaskState, Timestamp, binds::FilesImage, comparable,
    docker::TaskSpec,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A slot leaves its files behind if their node has created no container for it in this time.
const PATIENCE: Duration = Duration::from_secs(60);

/// The holders of one service.
#[derive(Default)]
pub(super) struct Holders<'a>(BTreeMap<SlotId<'a>, &'a Task>);

impl<'a> Holders<'a> {
    pub(super) fn of(state: &'a State, service: &Service) -> Holders<'a> {
        let mut holders = Holders::default();
        if !ContainerFiles::Keep.is_in(&service.spec.labels) || service.mode().is_job() {
            return holders;
        }
        for task in state.tasks_of_service(&service.id) {
            let has_node = task.node_id.as_ref().is_some_and(|id| state.nodes.contains_key(id));
            if has_node && task.status.container.is_some() {
                let last = holders.0.entry(SlotId::of(service, task)).or_insert(task);
                if (task.meta.created, &task.id) > (last.meta.created, &last.id) {
                    *last = task;
                }
            }
        }
        holders
    }

    pub(super) fn contains(&self, service: &Service, task: &Task) -> bool {
        self.0.get(&SlotId::of(service, task)).is_some_and(|last| last.id == task.id)
    }

    /// The holders whose slots were removed by a stop or by scaling.
    pub(super) fn of_removed_slots(&self) -> Vec<&'a Task> {
        self.0.values().copied().filter(|task| task.desired == TaskState::Remove).collect()
    }
}

impl Plan<'_> {
    /// The files that a new task of the slot gets. `failing_since` is that task's.
    pub(super) fn files_for(
        &self,
        slot_id: SlotId<'_>,
        template: &Arc<TaskSpec>,
        failing_since: Option<Timestamp>,
    ) -> Option<Box<KeptFiles>> {
        let holder = *self.holders.0.get(&slot_id)?;
        let has_run = holder.times.running.is_some() || holder.status.state == TaskState::Complete;
        let has_files = has_run || holder.origin_of_files() != holder.id;
        let is_stuck = failing_since
            .zip(holder.times.ended)
            .is_some_and(|(first, ended)| self.now.since(first.max(ended)) > PATIENCE);
        let is_same =
            Arc::ptr_eq(&holder.spec, template) || essence(&holder.spec) == essence(template);
        tracing::debug!(holder = holder.id, has_files, is_stuck, is_same, "judged a slot's files");
        if !has_files || is_stuck || !is_same {
            return None;
        }
        let origin = holder.origin_of_files().to_owned();
        Some(Box::new(KeptFiles { origin, node: holder.node_id.clone()? }))
    }
}

/// The part of a template whose change makes Compose create a new container.
fn essence(template: &TaskSpec) -> Value {
    let mut essence = TaskSpec {
        placement: None,
        force_update: Some(template.force_update.unwrap_or(0) % KeptFiles::RESTART),
        ..template.clone()
    };
    let container = essence.container_spec.get_or_insert_default();
    // A running task's tag can get its digest later. The node compares the images themselves.
    if let Some(image) = &mut container.image {
        image.truncate(image.find('@').unwrap_or(image.len()));
    }
    // The rest follows the content of the project's files.
    container.labels.get_or_insert_default().remove(BIND_STAMP);
    for mount in container.mounts.iter_mut().flatten() {
        if mount.source.as_deref().and_then(FilesImage::parse).is_some() {
            mount.source = None;
        }
        if let Some(labels) = mount.volume_options.as_mut().and_then(|it| it.labels.as_mut()) {
            labels.remove(SEED);
        }
    }
    comparable(json!(essence))
}

#[cfg(test)]
mod tests;
