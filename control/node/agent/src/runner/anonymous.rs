//! Names a task's anonymous volumes after its slot, so that its successor mounts them again, and
//! reports the ones that have been written, so that the managers keep the slot with them.
use super::RunnerContext;
use crate::failure::Failure;
use shoal_common::{spawn_blocking, tick};
use shoal_containers::{ContainerInfo, ContainerSpec, Mount, add_image_volumes};
use shoal_model::{
    AssignedTask,
    backups::{MAX_ANONYMOUS_PATH, MAX_ANONYMOUS_VOLUMES},
    data::{DataId, anonymous_name},
};
use shoal_volumes::{ANONYMOUS_LABEL, KEPT_ANONYMOUS, LOCAL};
use std::{
    convert::Infallible,
    future::pending,
    time::{Duration, Instant},
};

/// What a program keeps below these paths is not worth an outage.
const SCRATCH: [&str; 6] = ["/run", "/tmp", "/var/cache", "/var/log", "/var/run", "/var/tmp"];
/// The shortest pause between two checks for a first write.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause is at least this many times as long as a check, for a tree such as `node_modules`.
const PAUSE_FACTOR: u32 = 200;

impl RunnerContext {
    pub(super) async fn keep_anonymous_volumes(
        &self,
        assigned: &AssignedTask,
        spec: &mut ContainerSpec,
    ) -> Result<(), Failure> {
        if !assigned.config().keeps_anonymous_volumes {
            return Ok(());
        }
        let image = self.images.find(&spec.image).await?;
        add_image_volumes(spec, &image);
        let prefix = assigned.anonymous_owner().slot_prefix(assigned.task.slot);
        for mount in &mut spec.mounts {
            let Mount::Volume(volume) = mount else { continue };
            if !volume.name.is_empty() {
                continue;
            }
            volume.name = anonymous_name(&prefix, &volume.target);
            volume.named = true;
            // `volume prune` removes it once its service is removed, as after `compose down`.
            volume.labels.insert(ANONYMOUS_LABEL.to_owned(), KEPT_ANONYMOUS.to_owned());
            if volume.driver.is_empty() {
                LOCAL.clone_into(&mut volume.driver);
            }
            tracing::debug!(name = volume.name, path = ?volume.target, "keeping an anonymous volume");
        }
        Ok(())
    }

    /// Reports the first write to each of the container's kept volumes.
    pub(super) async fn follow_first_writes(&self, task: &str, container: &str) -> Infallible {
        // A container that is gone has none, and its task is about to end.
        let count = self.runtime.inspect(container).map_or(0, |info| kept_for_data(&info).len());
        while self.reports.written_volumes(task).len() < count {
            let began = Instant::now();
            let written = self.written_volumes(task, container).await;
            self.reports.set_written_volumes(task, written);
            tick(CHECK_INTERVAL.max(began.elapsed() * PAUSE_FACTOR)).await;
        }
        pending().await
    }

    /// The names of the container's kept volumes that have data now, or had it at an earlier check.
    pub(super) async fn written_volumes(&self, task: &str, container: &str) -> Vec<String> {
        let known = self.reports.written_volumes(task);
        let all = match self.runtime.inspect(container) {
            Ok(info) if !info.has_never_run() => kept_for_data(&info),
            _ => return known,
        };
        let mut written = Vec::new();
        for name in all {
            if known.contains(&name) || self.is_written(&name).await {
                written.push(name);
            }
        }
        written
    }

    /// A volume that cannot be read counts as written, so that no task leaves its data behind.
    async fn is_written(&self, name: &str) -> bool {
        let volumes = self.runtime.volumes().clone();
        let volume = name.to_owned();
        match spawn_blocking(move || volumes.is_written(&volume)).await {
            Ok(Ok(is_written)) => is_written,
            failure => {
                tracing::debug!(name, ?failure, "cannot tell whether a volume has been written");
                true
            }
        }
    }
}

/// The names of the container's kept anonymous volumes that may get data.
fn kept_for_data(container: &ContainerInfo) -> Vec<String> {
    let names = container.spec.mounts.iter().filter_map(|mount| {
        let Mount::Volume(volume) = mount else { return None };
        let is_kept = matches!(DataId::parse(&volume.name), DataId::Anonymous(_));
        let is_scratch = SCRATCH.iter().any(|path| volume.target.starts_with(path));
        let is_here = volume.driver == LOCAL && !volume.read_only;
        (is_kept && is_here && !is_scratch).then(|| volume.name.clone())
    });
    names.take(MAX_ANONYMOUS_VOLUMES).collect()
}

/// The paths of the container's writable anonymous volumes.
pub(super) fn paths(container: &ContainerInfo) -> Vec<String> {
    let paths = container.spec.mounts.iter().filter_map(|mount| {
        let Mount::Volume(volume) = mount else { return None };
        let is_anonymous =
            !volume.named || matches!(DataId::parse(&volume.name), DataId::Anonymous(_));
        let path = volume.target.to_string_lossy();
        (is_anonymous && !volume.read_only).then(|| format!("{path:.MAX_ANONYMOUS_PATH$}"))
    });
    paths.take(MAX_ANONYMOUS_VOLUMES).collect()
}
