//! Changes the specification of existing containers.

use std::sync::Arc;

use serde_json::Value;

use crate::controllers::discard_limits;
use crate::error::{IoContext, RuntimeError};
use crate::runtime::{Container, Runtime, Shared, Stored, blocking, run_to_completion};
use crate::spec::ContainerSpec;
use crate::start::check;

/// Stores a changed specification.
type Replace = fn(&Container, Stored) -> Result<(), RuntimeError>;

impl Runtime {
    /// Changes a container's specification durably. Changed resource limits apply at once to a
    /// running container, other changes at the next start. Id and name stay, and so does what was
    /// resolved at the creation: image, command, environment, user, stop signal, health check.
    ///
    /// # Errors
    /// An error if the new limits are invalid or the kernel refuses them. Nothing is changed then.
    pub async fn update(
        &self,
        reference: &str,
        change: impl FnOnce(&mut ContainerSpec) + Send + 'static,
    ) -> Result<(), RuntimeError> {
        self.update_with(reference, change, Container::replace).await
    }

    /// Like [`Runtime::update`], for what a container gets at its start. If it is removed after its
    /// end, the change does not survive a power cut.
    ///
    /// # Errors
    /// As for [`Runtime::update`].
    pub async fn update_for_start(
        &self,
        reference: &str,
        change: impl FnOnce(&mut ContainerSpec) + Send + 'static,
    ) -> Result<(), RuntimeError> {
        self.update_with(reference, change, Container::replace_for_start).await
    }

    async fn update_with(
        &self,
        reference: &str,
        change: impl FnOnce(&mut ContainerSpec) + Send + 'static,
        replace: Replace,
    ) -> Result<(), RuntimeError> {
        let (shared, container) = (Arc::clone(&self.shared), self.shared.find(reference)?);
        run_to_completion(async move {
            let _busy = container.busy.lock().await;
            let it = Arc::clone(&container);
            blocking(move || update(&shared, &it, change, replace)).await
        })
        .await
    }
}

fn update(
    shared: &Shared,
    container: &Container,
    change: impl FnOnce(&mut ContainerSpec),
    replace: Replace,
) -> Result<(), RuntimeError> {
    container.check_kept()?;
    let before = container.stored();
    let mut stored = Stored::clone(&before);
    change(&mut stored.spec);
    stored.spec.id.clone_from(&before.spec.id);
    stored.spec.name.clone_from(&before.spec.name);
    let limited = !same_limits(&stored.spec, &before.spec);
    let visible = limited || host_config(&stored.spec) != host_config(&before.spec);
    if limited {
        check(&stored.spec)?;
    }
    let limit = |spec: &ContainerSpec| {
        if !limited || !container.running() {
            return Ok(());
        }
        let mut enforced = spec.clone();
        discard_limits(&shared.missing_controllers, &mut enforced);
        shared.cgroups.limit(&container.cgroup, &enforced)
    };
    let node = shared.cgroups.v2_node(&container.cgroup);
    // The limits come first, since the kernel may refuse them.
    let changed = limit(&stored.spec)
        .at("change the resource limits of", &node)
        .and_then(|()| replace(container, stored));
    if let Err(error) = changed {
        if let Err(error) = limit(&before.spec) {
            tracing::warn!(
                container = container.id(), %error,
                "cannot restore a container's resource limits"
            );
        }
        return Err(error);
    }
    if visible {
        shared.events.publish(container, "update", &[]);
    }
    Ok(())
}

/// Whether two specifications have the same resource limits.
fn same_limits(one: &ContainerSpec, other: &ContainerSpec) -> bool {
    let memory = |s: &ContainerSpec| (s.memory, s.swap, s.swappiness, s.memory_reservation);
    let cpu = |s: &ContainerSpec| (s.nano_cpus, s.cpu_shares, s.cpu_quota, s.cpu_period);
    let rest = |s: &ContainerSpec| (s.pids, s.blkio_weight);
    memory(one) == memory(other)
        && cpu(one) == cpu(other)
        && rest(one) == rest(other)
        && one.cpuset_cpus == other.cpuset_cpus
        && one.cpuset_mems == other.cpuset_mems
}

/// The part of the request that a client can update. The rest is the notes of the caller, whose
/// changes are no event.
fn host_config(spec: &ContainerSpec) -> Option<&Value> {
    spec.request.as_ref()?.get("HostConfig")
}
