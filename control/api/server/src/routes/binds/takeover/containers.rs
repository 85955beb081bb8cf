//! Stops a project's containers for good, or starts them again as they were.
use super::{
    Journal,
    engine::{EngineApi, unless_gone},
    engines,
};
use crate::{context::ApiContext, error::ApiError};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_common::Backoff;
use shoal_containers::{ContainerInfo, ContainerState};
use shoal_model::{
    engines::{ComposeLabels, Container, DockerState, Engine},
    stack_in,
};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const FIRST_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(1);
/// The time for the tasks of removed services to stop.
const TASK_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The time for a container to become healthy. Its dependents then start anyway.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for Docker to write the state of a container that it has stopped.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// A container as it was before the takeover.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct FormerContainer {
    pub(super) id: String,
    name: String,
    labels: ComposeLabels,
    was_running: bool,
    restart_policy: Value,
    /// Its endpoint in each network, by the network's name.
    pub(super) endpoints: Value,
}

/// Adds the containers that the journal lacks.
pub(super) async fn note(
    ctx: &ApiContext,
    api: &EngineApi,
    journal: &mut Journal,
) -> Result<(), ApiError> {
    for container in of_project(ctx, journal).await? {
        if api.is_stopped() && !container.is_active() {
            continue;
        }
        let Container { id, name, compose: Some(labels), is_running, .. } = container else {
            continue;
        };
        let Some(details) = api.get(&format!("/containers/{id}/json")).await? else { continue };
        journal.containers.entry(id.clone()).or_insert(FormerContainer {
            id,
            name,
            labels,
            was_running: is_running,
            restart_policy: details["HostConfig"]["RestartPolicy"].clone(),
            endpoints: details["NetworkSettings"]["Networks"].clone(),
        });
    }
    Ok(())
}

async fn of_project(ctx: &ApiContext, journal: &Journal) -> Result<Vec<Container>, ApiError> {
    let report = engines::of_this_node(ctx).await?;
    let engine = journal.orders.engine;
    if let (Engine::Docker, DockerState::Unreadable(reason)) = (engine, &report.docker) {
        return Err(ApiError::conflict(reason));
    }
    let containers = report.containers_of(&journal.orders.project);
    Ok(containers.filter(|container| container.engine == engine).cloned().collect())
}

/// Stops a database after its clients, as Compose does.
pub(super) async fn stop(
    ctx: &ApiContext,
    api: &EngineApi,
    journal: &Journal,
) -> Result<(), ApiError> {
    for wave in waves(journal.containers.values().collect()).iter().rev() {
        let results = join_all(wave.iter().map(|container| container.stop(api))).await;
        results.into_iter().collect::<Result<(), _>>()?;
    }
    let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
    let at_rest = timeout(RECORD_TIMEOUT, async {
        while of_project(ctx, journal).await?.iter().any(Container::is_active) {
            sleep(backoff.advance()).await;
        }
        Ok(())
    });
    at_rest.await.map_err(|_| {
        ApiError::conflict(
            "something starts the project's containers again, such as a systemd unit",
        )
    })?
}

/// Starts all that it can, even if it fails.
pub(super) async fn start(api: &EngineApi, journal: &Journal) -> Result<(), ApiError> {
    let waves = waves(journal.containers.values().collect());
    let mut results = Vec::new();
    for (index, wave) in waves.iter().enumerate() {
        results.extend(join_all(wave.iter().map(|container| container.start(api))).await);
        let checks = join_all(wave.iter().map(|container| container.await_health(api)));
        if index + 1 < waves.len() && timeout(HEALTH_TIMEOUT, checks).await.is_err() {
            tracing::debug!(stack = journal.stack, "a restarted container is not healthy yet");
        }
    }
    results.into_iter().collect()
}

/// Returns when no task of the stack runs on this node, or is about to.
pub(super) async fn await_tasks(ctx: &ApiContext, stack: &str) -> Result<(), ApiError> {
    let may_write = |container: &ContainerInfo| {
        container.spec.request.is_none()
            && stack_in(Some(&container.labels)) == Some(stack)
            && !matches!(container.state, ContainerState::Exited(_))
    };
    let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
    let stopped = timeout(TASK_TIMEOUT, async {
        while ctx.runtime.list().iter().any(may_write) {
            sleep(backoff.advance()).await;
        }
    });
    stopped.await.map_err(|_| ApiError::conflict(format!("tasks of {stack} still run")))
}

/// Groups that can start together, each after the services that it depends on.
fn waves(mut waiting: Vec<&FormerContainer>) -> Vec<Vec<&FormerContainer>> {
    let mut waves = Vec::new();
    while !waiting.is_empty() {
        let (blocked, ready): (Vec<&FormerContainer>, Vec<_>) =
            waiting.iter().partition(|container| {
                let needs = &container.labels.depends_on;
                waiting.iter().any(|other| needs.contains(&other.labels.service))
            });
        // Containers from different versions of a file can depend on each other.
        if ready.is_empty() {
            waves.push(blocked);
            break;
        }
        waves.push(ready);
        waiting = blocked;
    }
    waves
}

impl FormerContainer {
    async fn stop(&self, api: &EngineApi) -> Result<(), ApiError> {
        unless_gone(self.set_policy(api, &json!({ "Name": "no" })).await)?;
        unless_gone(self.post(api, "stop", Value::Null).await).map(drop)
    }

    async fn start(&self, api: &EngineApi) -> Result<(), ApiError> {
        if api.get(&format!("/containers/{}/json", self.id)).await?.is_none() {
            tracing::debug!(container = self.name, "removed during the takeover");
            return Ok(());
        }
        self.set_policy(api, &self.restart_policy).await?;
        if self.was_running { self.post(api, "start", Value::Null).await } else { Ok(()) }
    }

    async fn await_health(&self, api: &EngineApi) {
        let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
        while let Ok(Some(details)) = api.get(&format!("/containers/{}/json", self.id)).await
            && details["State"]["Health"]["Status"] == "starting"
        {
            sleep(backoff.advance()).await;
        }
    }

    async fn set_policy(&self, api: &EngineApi, policy: &Value) -> Result<(), ApiError> {
        if matches!(self.restart_policy["Name"].as_str(), Some("" | "no")) {
            return Ok(());
        }
        self.post(api, "update", json!({ "RestartPolicy": policy })).await
    }

    async fn post(&self, api: &EngineApi, verb: &str, body: Value) -> Result<(), ApiError> {
        api.post(&format!("/containers/{}/{verb}", self.id), body).await.map_err(|error| {
            ApiError::new(error.status, format!("cannot {verb} {}: {}", self.name, error.message))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_follow_their_dependencies_and_a_cycle_comes_last() {
        let all = [("web", "db"), ("db", "gone"), ("a", "b"), ("b", "a")].map(|(name, need)| {
            let mut container = FormerContainer::default();
            container.labels.service = name.to_owned();
            container.labels.depends_on.insert(need.to_owned());
            container
        });
        let names = waves(all.iter().collect()).into_iter().map(|wave| {
            String::from_iter(wave.iter().map(|container| container.labels.service.as_str()))
        });
        assert_eq!(Vec::from_iter(names), ["db", "web", "ab"]);
    }
}
