//! Executes the steps of a plan, and then rolls out its services.

use super::{
    ENDED, POLL_INTERVAL, bridges,
    deployment::{Deployment, Prepared},
    facts, rollout, takeover,
};
use crate::{
    commands::file_ids,
    error::{CliError, CliResult},
    text::{at, escape},
};
use serde_json::Value;
use shoal_model::ErrorCode;
use shoal_stack_plan::{FileIds, Plan, Step, StoredFile};
use std::{collections::BTreeSet, time::Instant};
use tokio::time::sleep;

pub(super) async fn run(deployment: &Deployment<'_>, prepared: &Prepared) -> CliResult<()> {
    let mut ids = FileIds::of(&prepared.cluster.files);
    let mut open_takeover = None;
    let attempt = async {
        for step in &prepared.plan.steps {
            if let Step::TakeOver { takeover, .. } = step {
                open_takeover = Some(takeover);
            }
            announce_and_take(deployment, step, &mut ids).await?;
        }
        rollout::run(deployment, prepared, &ids).await
    };
    let result = attempt.await;
    match open_takeover {
        Some(takeover) => takeover::conclude(deployment, takeover, result).await,
        None => result,
    }
}

async fn announce_and_take(
    deployment: &Deployment<'_>,
    step: &Step,
    ids: &mut FileIds,
) -> CliResult<()> {
    deployment.output.step(step.announcement());
    match take(deployment, step, ids).await {
        // Docker's daemon cannot change a network, and its own deployments go on.
        Err(error)
            if matches!(step, Step::SetAttachable { .. }) && error.is(ErrorCode::NoSuchRoute) =>
        {
            deployment.output.warn(format!("{}: the daemon does not support this", step.failure()));
            Ok(())
        }
        Err(CliError::Daemon { status, code, message }) => Err(CliError::Daemon {
            status,
            code,
            message: format!("{}: {message}", step.failure()),
        }),
        result => result,
    }
}

/// Adds new secrets and configs to `ids`.
async fn take(deployment: &Deployment<'_>, step: &Step, ids: &mut FileIds) -> CliResult<()> {
    let client = &deployment.client;
    match step {
        Step::NameImage { id, name } => {
            let name = escape(name);
            client.post_empty(&format!("/shoal/image-fetches/{name}?id={}", escape(id))).await?;
            client.post_empty(&format!("/shoal/image-copies/{name}")).await.map(drop)
        }
        Step::ReplaceBridge { bridge, overlay } => {
            bridges::replace(deployment, bridge, overlay).await
        }
        Step::TakeOver { takeover, claims_volumes } => {
            takeover::begin(deployment, takeover, *claims_volumes).await
        }
        Step::CreateFile { kind, spec } => {
            let created: Value = client.post_json(&format!("/{kind}s/create"), spec).await?;
            ids.insert(*kind, &spec.name, at(&created, "/ID"));
            Ok(())
        }
        Step::LabelFile { stored: StoredFile { kind, id, version, .. }, spec } => {
            client.post(&format!("/{kind}s/{id}/update?version={version}"), spec).await.map(drop)
        }
        Step::CreateNetwork(request) => client.post("/networks/create", request).await.map(drop),
        Step::SetAttachable { id, attachable, .. } => {
            client.post(&format!("/shoal/networks/{id}/attachable"), attachable).await.map(drop)
        }
        Step::RemoveService { id, .. } => client.delete(&format!("/services/{id}")).await.map(drop),
        Step::AwaitStop { service_ids } => await_stop(deployment, service_ids).await,
    }
}

async fn await_stop(deployment: &Deployment<'_>, service_ids: &BTreeSet<String>) -> CliResult<()> {
    let started = Instant::now();
    loop {
        let tasks = facts::tasks(&deployment.client, deployment.stack).await?;
        let running = tasks.iter().find(|task| {
            service_ids.contains(at(task, "/ServiceID"))
                && !ENDED.contains(&at(task, "/Status/State"))
        });
        let Some(task) = running else { return Ok(()) };
        if deployment.flags.time_limit().is_some_and(|limit| started.elapsed() > limit) {
            return Err(CliError::usage(format!(
                "task {} of a removed service has not stopped within --timeout, and may still write \
                 its data. Repeat the command to keep waiting",
                at(task, "/ID")
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Removes the versions that no service has now, or would have after a rollback.
pub(super) async fn remove_old_versions(deployment: &Deployment<'_>, plan: &Plan) -> CliResult<()> {
    let Deployment { client, output, history, .. } = deployment;
    let mut expired = Vec::from_iter(&plan.old_versions);
    expired.retain(|file| !history.keeps(file.kind, &file.name));
    if expired.is_empty() {
        return Ok(());
    }
    let services: Vec<Value> = client.get("/services").await?;
    let specs = services.iter().flat_map(|service| [&service["Spec"], &service["PreviousSpec"]]);
    let needed = BTreeSet::from_iter(specs.flat_map(file_ids::of));
    expired.retain(|file| !needed.contains(file.id.as_str()));
    for StoredFile { kind, id, name, .. } in expired {
        match client.delete(&format!("/{kind}s/{id}")).await {
            Ok(_) => output.step(format!("Removing {kind} {name}")),
            // The leader knows of further users, such as the HTTP proxy.
            Err(CliError::Daemon { status: 400..500, .. }) => {}
            Err(error) => output.warn(format!("failed to remove {kind} {name}: {error}")),
        }
    }
    Ok(())
}
