//! Names a task's anonymous volumes after its slot, so that its successor mounts them again.
use super::RunnerContext;
use crate::failure::Failure;
use sha2::{Digest as _, Sha256};
use shoal_containers::{ContainerSpec, Mount, add_image_volumes};
use shoal_labels::{ANONYMOUS, word};
use shoal_model::{AssignedTask, binds::anonymous_prefix};
use shoal_volumes::{ANONYMOUS_LABEL, KEPT_ANONYMOUS, LOCAL};

impl RunnerContext {
    pub(super) async fn keep_anonymous_volumes(
        &self,
        assigned: &AssignedTask,
        spec: &mut ContainerSpec,
    ) -> Result<(), Failure> {
        if assigned.service_labels.get(ANONYMOUS).is_none_or(|value| word(value) != "keep") {
            return Ok(());
        }
        let image = self.images.find(&spec.image).await?;
        add_image_volumes(spec, &image);
        let prefix = anonymous_prefix(&assigned.task.service_id, assigned.task.slot);
        for mount in &mut spec.mounts {
            let Mount::Volume(volume) = mount else { continue };
            if !volume.name.is_empty() {
                continue;
            }
            let target = Sha256::digest(volume.target.as_os_str().as_encoded_bytes());
            volume.name = format!("{prefix}{target:.12x}");
            volume.named = true;
            // `volume prune` removes it once no container uses it, as after `compose down`.
            volume.labels.insert(ANONYMOUS_LABEL.to_owned(), KEPT_ANONYMOUS.to_owned());
            if volume.driver.is_empty() {
                LOCAL.clone_into(&mut volume.driver);
            }
            tracing::debug!(name = volume.name, path = ?volume.target, "keeping an anonymous volume");
        }
        Ok(())
    }
}
