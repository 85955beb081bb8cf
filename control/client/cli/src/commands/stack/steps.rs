//! Executes the steps of a plan that come before and after its services.

use super::{
    ENDED, POLL_INTERVAL,
    deployment::{Deployment, Prepared},
    facts,
};
use crate::{
    commands::file_ids,
    error::{CliError, CliResult},
    text::{at, escape},
};
use serde_json::Value;
use shoal_stack_plan::{FileIds, Plan, Step, StoredFile};
use std::{collections::BTreeSet, time::Instant};
use tokio::time::sleep;

/// Returns the ids of all secrets and configs, including the new ones.
pub(super) async fn run(deployment: &Deployment<'_>, prepared: &Prepared) -> CliResult<FileIds> {
    let mut ids = FileIds::of(&prepared.cluster.files);
    for step in &prepared.plan.steps {
        deployment.output.step(step.announcement());
        match take(deployment, step, &mut ids).await {
            // An upgrade must not stop deployments that worked before it.
            Err(error) if matches!(step, Step::SetAttachable { .. }) && is_too_old(&error) => {
                deployment.output.warn(format!("{}: upgrade the managers first", step.failure()));
            }
            Err(CliError::Daemon { status, message }) => {
                return Err(CliError::Daemon {
                    status,
                    message: format!("{}: {message}", step.failure()),
                });
            }
            result => result?,
        }
    }
    Ok(ids)
}

async fn take(deployment: &Deployment<'_>, step: &Step, ids: &mut FileIds) -> CliResult<()> {
    let client = &deployment.client;
    match step {
        Step::NameImage { id, name } => {
            let name = escape(name);
            client.post_empty(&format!("/shoal/image-fetches/{name}?id={}", escape(id))).await?;
            client.post_empty(&format!("/shoal/image-copies/{name}")).await.map(drop)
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

/// Whether the manager or its leader has a version that lacks the request.
fn is_too_old(error: &CliError) -> bool {
    let signs = ["page not found", "needs the role admin", "does not know the call"];
    matches!(error, CliError::Daemon { message, .. } if signs.iter().any(|sign| message.contains(sign)))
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
