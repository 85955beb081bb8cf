//! Tasks that run in the network namespace of another service's task, the *owner*.
//!
//! Such a container is created without a network, and gets the owner's just before its start. A
//! process cannot change its namespace, so the task ends with the owner, and its successor waits
//! for the next one.
use super::{Order, RunnerContext, Stop, failed, stop_requested};
use crate::container::task_of;
use shoal_containers::{ContainerInfo, ContainerSpec, ContainerState, HealthStatus, Mount};
use shoal_model::{AssignedTask, NodeAssignment, PlacementGroup, SharedNetwork, TaskState};
use std::{
    collections::BTreeMap,
    future::pending,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{sync::watch, time::sleep};

/// Time between two searches for an owner while a task waits for one.
const WAIT_INTERVAL: Duration = Duration::from_millis(200);
/// Time between two searches for a newer owner while a task runs.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// For each task that shares a network, the wanted tasks whose namespace it may join.
#[derive(Default)]
pub(crate) struct NetworkOwners(BTreeMap<String, Vec<String>>);

impl NetworkOwners {
    /// An owner has to be in the task's placement group, and so in its stack.
    pub(crate) fn of(assignment: &NodeAssignment) -> NetworkOwners {
        let entries = assignment.tasks.iter().filter_map(|assigned| {
            let shared = SharedNetwork::of(&assigned.task.spec)?;
            let group = group_of(assigned)?;
            let owners = assignment.tasks.iter().filter(|other| {
                other.service_name == shared.owner
                    && other.task.is_wanted()
                    && group_of(other) == Some(group)
            });
            Some((assigned.task.id.clone(), owners.map(|it| it.task.id.clone()).collect()))
        });
        NetworkOwners(entries.collect())
    }
}

fn group_of(assigned: &AssignedTask) -> Option<PlacementGroup<'_>> {
    PlacementGroup::of_labels(|name| assigned.service_labels.get(name))
}

impl RunnerContext {
    /// Waits for an owner, and gives its network to a container that has not been started.
    pub(super) async fn join_network(
        &self,
        assigned: &AssignedTask,
        id: &str,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<(), Stop> {
        let task = &assigned.task.id;
        let Some(shared) = SharedNetwork::of(&assigned.task.spec) else { return Ok(()) };
        let state = if shared.needs_health { "healthy" } else { "running" };
        let message = format!("it waits for a {state} task of {} on its node", shared.owner);
        self.report(task, TaskState::Ready, &message, None, None);
        let owner = loop {
            if let Some(owner) = self.newest_owner(task, shared) {
                break owner;
            }
            tokio::select! {
                () = stop_requested(orders) => return Err(Stop::Requested),
                () = sleep(WAIT_INTERVAL) => {}
            }
        };
        tracing::debug!(task, owner = owner.name, "joining another task's network");
        if let Some((task, pid)) = task_of(&owner).zip(owner.pid) {
            let added = self.owner_watch.add(task, pid);
            added.map_err(|e| failed(format!("cannot record the shared network: {e}")))?;
        }
        let joined = self.runtime.update_for_start(id, |spec| share(owner, spec)).await;
        joined.map_err(|e| failed(format!("cannot join the network of {}: {e}", shared.owner)))
    }

    /// Returns when the container's owner has ended or has a successor; never for other tasks.
    pub(super) async fn network_lost(&self, assigned: &AssignedTask, id: &str) {
        let Some(shared) = SharedNetwork::of(&assigned.task.spec) else { return pending().await };
        let Some(owner) = self.owner_of(id) else { return };
        // In a `start-first` update the new owner waits for the ports that this task serves.
        let superseded = async {
            let is_newer = |newest: ContainerInfo| newest.created > owner.created;
            while !self.newest_owner(&assigned.task.id, shared).is_some_and(is_newer) {
                shoal_common::tick(FOLLOW_INTERVAL).await;
            }
        };
        tokio::select! {
            _ = self.runtime.wait(&owner.id) => {}
            () = superseded => {}
        }
    }

    /// The task whose network namespace this task has joined.
    pub(crate) fn network_owner(&self, task: &str) -> Option<String> {
        let container = self.reports.get(task)?.container?;
        task_of(&self.owner_of(&container.id)?).map(str::to_owned)
    }

    /// Whether a container was stopped while it shared a network, as [`Self::stop_sharers`] does.
    pub(super) fn is_stopped_sharer(&self, id: &str) -> bool {
        self.runtime.inspect(id).is_ok_and(|it| is_sharer(&it)) && self.runtime.was_stopped(id)
    }

    /// Stops the containers in this one's namespace. A VPN removes its routes when it stops, and
    /// their traffic would then leave directly.
    pub(super) async fn stop_sharers(&self, owner: &str) {
        let mut stops = tokio::task::JoinSet::new();
        for id in self.sharers(owner) {
            tracing::debug!(container = id, owner, "stopping a container before its network");
            let runtime = self.runtime.clone();
            stops.spawn(async move { runtime.stop(&id, None).await });
        }
        for error in stops.join_all().await.into_iter().filter_map(Result::err) {
            tracing::error!(owner, %error, "cannot stop a container that shares a network");
        }
    }

    /// Removes the interfaces of an ended task at once if other containers may still use them.
    pub(super) async fn cut_off_sharers(&self, task: &str) {
        if self.owner_watch.has(task) {
            tracing::debug!(task, "removing the network that an ended task has shared");
            self.plane.detach(task).await;
        }
    }

    /// The ids of the containers that have joined this one.
    fn sharers(&self, owner: &str) -> Vec<String> {
        let is_shared = |it: &ContainerInfo| task_of(it).is_some_and(|t| self.owner_watch.has(t));
        let owner = self.runtime.inspect(owner).ok().filter(is_shared);
        let netns = owner.and_then(|owner| self.own_netns(&owner));
        let Some(netns) = netns else { return Vec::new() };
        let sharers = self
            .runtime
            .list()
            .into_iter()
            .filter(|other| is_sharer(other) && other.spec.netns.as_ref() == Some(&netns));
        sharers.map(|container| container.id).collect()
    }

    fn owner_of(&self, id: &str) -> Option<ContainerInfo> {
        let netns = self.runtime.inspect(id).ok()?.spec.netns?;
        self.runtime.list().into_iter().find(|it| self.own_netns(it).as_ref() == Some(&netns))
    }

    fn newest_owner(&self, task: &str, shared: SharedNetwork<'_>) -> Option<ContainerInfo> {
        let owners = self.network_owners.lock().0.get(task)?.clone();
        let containers = owners.iter().filter_map(|owner| self.reports.get(owner)?.container);
        let containers = containers.filter_map(|status| self.runtime.inspect(&status.id).ok());
        let usable = containers.filter(|container| {
            let is_fit = match container.health.as_ref().map(|health| health.status) {
                Some(HealthStatus::Healthy) => true,
                Some(HealthStatus::Unhealthy) => false,
                _ => !shared.needs_health || container.health_check.is_none(),
            };
            is_fit
                && container.state == ContainerState::Running
                && self.own_netns(container).is_some()
                && !self.runtime.was_stopped(&container.id)
        });
        usable.max_by_key(|container| container.created)
    }

    /// The namespace that was made for a container's task. It is never the host's.
    fn own_netns(&self, container: &ContainerInfo) -> Option<PathBuf> {
        self.plane.netns_of(task_of(container)?)
    }
}

fn is_sharer(container: &ContainerInfo) -> bool {
    task_of(container).is_some() && container.labels.contains_key(shoal_labels::NETWORK_OF)
}

fn share(owner: ContainerInfo, spec: &mut ContainerSpec) {
    // The same file, not a copy: a VPN writes its own name server into it.
    let is_resolv_conf = |mount: &&Mount| mount.target() == Path::new(RESOLV_CONF);
    if !spec.mounts.iter().any(|mount| is_resolv_conf(&mount)) {
        let source = match owner.spec.mounts.iter().find(is_resolv_conf) {
            Some(Mount::Bind { source, .. }) => source.clone(),
            _ => owner.directory.join("resolv.conf"),
        };
        let is_of_host = !source.starts_with(&owner.directory);
        spec.mounts.push(Mount::bind(source, RESOLV_CONF, is_of_host || spec.read_only));
    }
    spec.netns = owner.spec.netns;
    spec.hostname = owner.spec.hostname;
    spec.hosts.extend(owner.spec.hosts);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::tests::assigned;
    use serde_json::json;
    use std::sync::Arc;

    fn task(id: &str, stack: &str, desired: TaskState) -> AssignedTask {
        let labels = json!({ "com.docker.stack.namespace": stack, "shoal.placement.group": "g" });
        let service_labels = serde_json::from_value(labels).unwrap();
        AssignedTask { service_labels, ..assigned(id, TaskState::Running, desired) }
    }

    #[test]
    fn only_a_wanted_task_of_the_same_stack_and_group_is_an_owner() {
        let mut client = task("client", "shop", TaskState::Running);
        let template = json!({ "ContainerSpec": { "Labels": { "shoal.network.of": "web" } } });
        client.task.spec = Arc::new(serde_json::from_value(template).unwrap());
        client.service_name = "client".to_owned();
        let tasks = vec![
            client,
            task("own", "shop", TaskState::Running),
            task("stopping", "shop", TaskState::Shutdown),
            task("foreign", "blog", TaskState::Running),
            assigned("ungrouped", TaskState::Running, TaskState::Running),
        ];
        let owners = NetworkOwners::of(&NodeAssignment { tasks, ..NodeAssignment::default() });
        assert_eq!(owners.0["client"], ["own"]);
    }
}
