//! Holds back a task whose volume has lost its data.
//!
//! The node decides, because the managers hear of a deletion too late. It checks before it creates
//! the container, which would create an empty volume, and again before the start, when the container
//! already protects its volumes from `volume rm`.
use super::{Order, RunnerContext, Stop, check_stop, failed, stop_requested};
use crate::inventory::describe_volumes;
use shoal_common::{chain, spawn_blocking};
use shoal_containers::Mount;
use shoal_model::{AssignedTask, DISPOSABLE_LABEL, Task, TaskState};
use shoal_volumes::{LOCAL, VolumeError, Volumes};
use std::{collections::BTreeMap, time::Duration};
use tokio::{sync::watch, time::sleep};

/// Time between two checks. Nothing announces a directory that an operator puts back.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A named volume of a task's container.
#[derive(Clone)]
pub(super) struct NamedVolume {
    name: String,
    /// Whether creating it again loses nothing: it is a cache, or the mount says where its data is.
    is_replaceable: bool,
}

pub(super) fn named_volumes(mounts: &[Mount]) -> Vec<NamedVolume> {
    let named = mounts.iter().filter_map(|mount| match mount {
        Mount::Volume(volume) if volume.named => Some(volume),
        _ => None,
    });
    let described = named.map(|volume| NamedVolume {
        name: volume.name.clone(),
        is_replaceable: is_disposable(&volume.labels)
            || volume.options.0.contains_key("device")
            || !["", LOCAL].contains(&volume.driver.as_str()),
    });
    described.collect()
}

impl RunnerContext {
    /// Waits until the lost ones among these volumes are restored or given up.
    pub(super) async fn wait_for_data(
        &self,
        task: &str,
        named: &[NamedVolume],
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        if named.is_empty() {
            return Ok(());
        }
        let outcome = self.check_until_none_is_lost(named, orders).await;
        self.reported.send_if_modified(|node| node.awaited_volumes.remove(task).is_some());
        outcome
    }

    /// The named volumes of an existing container.
    pub(super) fn volumes_of(&self, container: &str) -> Result<Vec<NamedVolume>, Stop> {
        let info = self.runtime.inspect(container).map_err(|error| failed(error.to_string()))?;
        Ok(named_volumes(&info.spec.mounts))
    }

    /// Records that the task's service has data in these volumes.
    pub(super) async fn note_data(&self, task: &Task, named: Vec<NamedVolume>) -> Result<(), Stop> {
        if named.is_empty() {
            return Ok(());
        }
        let service = task.service_id.clone();
        self.with_volumes(move |volumes| {
            let mut kept = named.iter().filter(|volume| is_worth_keeping(volumes, volume));
            kept.try_for_each(|volume| volumes.note_service(&volume.name, &service))
        })
        .await
    }

    /// The same for a container that an earlier version may have started without a record.
    pub(super) async fn note_earlier_data(&self, task: &Task, container: Option<&str>) {
        if let Some(Ok(named)) = container.map(|id| self.volumes_of(id))
            && let Err(Stop::Failed(failure)) = self.note_data(task, named).await
        {
            tracing::warn!(task = task.id, "{}", failure.text);
        }
    }

    async fn check_until_none_is_lost(
        &self,
        named: &[NamedVolume],
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        let mut reported = Vec::new();
        loop {
            let order = orders.borrow().clone();
            let Order::Assigned(assigned) = order else { return Err(Stop::Requested) };
            let id = assigned.task.id.clone();
            let named = named.to_vec();
            let lost = self.with_volumes(move |volumes| lost(volumes, &assigned, &named)).await?;
            if lost.is_empty() {
                return check_stop(orders);
            }
            if lost != reported {
                self.report_lost(&id, &lost);
                reported = lost;
            }
            tokio::select! {
                () = stop_requested(orders) => return Err(Stop::Requested),
                () = sleep(CHECK_INTERVAL) => {}
            }
        }
    }

    fn report_lost(&self, task: &str, lost: &[String]) {
        tracing::warn!(task, ?lost, "a task waits, because its volumes have lost their data");
        self.reported.send_modify(|node| {
            describe_volumes(self.runtime.volumes(), node);
            node.awaited_volumes.insert(task.to_owned(), lost.to_vec());
        });
        let state = self.reports.get(task).map_or(TaskState::Preparing, |status| status.state);
        let text = format!("volume {} is gone from this node; see `shoal status`", lost.join(", "));
        self.report(task, state, "waiting for a lost volume", Some(text.into()), None);
    }

    async fn with_volumes<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Volumes) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, Stop> {
        let volumes = self.runtime.volumes().clone();
        let done = spawn_blocking(move || work(&volumes)).await;
        let done = done.map_err(|error| failed(error.to_string()))?;
        done.map_err(|error| failed(format!("cannot record the task's volumes: {}", chain(&error))))
    }
}

/// The names of the lost volumes without which the task must not start.
fn lost(
    volumes: &Volumes,
    assigned: &AssignedTask,
    named: &[NamedVolume],
) -> Result<Vec<String>, VolumeError> {
    let task = &assigned.task;
    let owner = assigned.anonymous_owner();
    // A renamed service needs the data of its predecessor.
    let users = [task.service_id.as_str(), owner.as_str()];
    let mut lost = Vec::new();
    for volume in named {
        let name = &volume.name;
        // Other services may have lost it, even if this one never had it here.
        let is_given_up = task.empty_volumes.contains(name);
        if !is_given_up && !users.iter().any(|user| volumes.is_lost(name, user)) {
            continue;
        }
        if is_given_up || !is_worth_keeping(volumes, volume) {
            tracing::debug!(task = task.id, name, is_given_up, "starting without a volume's data");
            volumes.accept_loss(name)?;
        } else if !lost.contains(name) {
            lost.push(name.clone());
        }
    }
    Ok(lost)
}

fn is_worth_keeping(volumes: &Volumes, volume: &NamedVolume) -> bool {
    if volume.is_replaceable {
        return false;
    }
    match volumes.driver_and_path(&volume.name) {
        Some((driver, _)) if driver == LOCAL => {
            !volumes.inspect(&volume.name).is_ok_and(|info| is_disposable(&info.labels))
        }
        Some(_) => false,
        None => true,
    }
}

fn is_disposable(labels: &BTreeMap<String, String>) -> bool {
    shoal_labels::is_on(labels, DISPOSABLE_LABEL)
}
