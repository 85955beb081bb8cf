//! Names a task's anonymous volumes after its slot, so that its successor mounts them again.
use super::RunnerContext;
use crate::failure::Failure;
use shoal_containers::{ContainerInfo, ContainerSpec, Mount, add_image_volumes};
use shoal_model::{
    AssignedTask,
    backups::{MAX_ANONYMOUS_PATH, MAX_ANONYMOUS_VOLUMES},
    data::{DataId, anonymous_name},
};
use shoal_volumes::{ANONYMOUS_LABEL, KEPT_ANONYMOUS, LOCAL};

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
