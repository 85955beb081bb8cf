//! `stack`. The objects of a stack have its name as a label.

mod binds;
mod bridges;
mod cluster_check;
pub(super) mod compose;
mod deploy;
mod deployment;
mod facts;
mod history;
mod images;
mod lease;
mod logs;
mod marks;
mod output;
mod reading;
mod rollback;
mod rollout;
mod routes;
mod slots;
mod standing;
mod steps;
mod submission;
mod takeover;
mod variables;

pub(super) use deploy::of_bundle as deploy_bundle;
pub(super) use output::Output;
pub(super) use reading::{Project, secret_content};

use super::{each, query, service, service_logs::LineFormat, task};
use crate::{
    args::StackCommand,
    client::Client,
    demux::Origin,
    error::{CliError, CliResult},
    output::put,
    table::Table,
    text::{at, natural},
};
use lease::Lease;
use serde_json::{Value, json};
use shoal_model::stacks::Outcome;
use shoal_stackfile::NAMESPACE;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep;

/// Interval between requests while a stack ends.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// States in which a task has no running container.
pub(super) const ENDED: [&str; 6] =
    ["complete", "shutdown", "failed", "rejected", "remove", "orphaned"];

/// Kinds of objects, in the order in which a stack's are removed: path in the API, word for users,
/// and pointers to the name and the id.
const KINDS: [(&str, &str, &str, &str); 4] = [
    ("services", "service", "/Spec/Name", "/ID"),
    ("secrets", "secret", "/Spec/Name", "/ID"),
    ("configs", "config", "/Spec/Name", "/ID"),
    ("networks", "network", "/Name", "/Id"),
];

pub(crate) async fn run(client: &Client, command: StackCommand) -> CliResult<()> {
    match command {
        StackCommand::Config(files) => {
            let yaml = Project::read(&files, None, &Output::new(true))?.into_yaml()?;
            put(Origin::Out, yaml.as_bytes())
        }
        StackCommand::Deploy(args) => deploy::run(client, args).await,
        StackCommand::Logs { stack, services, lines, until } => {
            logs::run(client, &stack, &services, lines, until.as_deref(), LineFormat::default())
                .await
        }
        StackCommand::History { stack, revisions, format } => {
            history::run(client, &stack, &revisions, format.as_deref()).await
        }
        StackCommand::Ls { format } => ls(client, format.as_deref()).await,
        StackCommand::Ps { stack, listing } => {
            let tasks = task::find(client, "label", &[label(&stack)?], &listing.filter).await?;
            if tasks.is_empty() {
                return Err(CliError::usage(format!("nothing found in stack: {stack}")));
            }
            task::show(client, &tasks, &listing).await
        }
        StackCommand::Rm { stacks, detach } => {
            each(&stacks, async |stack| remove(client, stack, detach).await).await
        }
        StackCommand::Rollback(args) => rollback::run(client, args).await,
        StackCommand::Services { stack, mut listing } => {
            listing.filter.push(format!("label={}", label(&stack)?));
            let services = service::find(client, &listing.filter).await?;
            if services.is_empty() {
                eprintln!("Nothing found in stack: {stack}");
                return Ok(());
            }
            service::show_list(client, &services, &listing)
        }
    }
}

/// The pause before the next poll. It grows with the wait, so that a quick start is seen quickly.
fn poll_delay(waited: Duration) -> Duration {
    (waited / 10).clamp(Duration::from_millis(15), POLL_INTERVAL)
}

/// The label of a stack's objects, with its value.
fn label(stack: &str) -> CliResult<String> {
    let surrounds = |c: char| c.is_whitespace() || matches!(c, '"' | '\'');
    match stack.trim_matches(surrounds) {
        "" => Err(CliError::usage(format!("invalid stack name: {stack:?}"))),
        _ => Ok(format!("{NAMESPACE}={stack}")),
    }
}

/// The filter for objects with a label.
pub(super) fn labelled(label: &str) -> String {
    query(&json!({ "label": { label: true } }))
}

async fn ls(client: &Client, format: Option<&str>) -> CliResult<()> {
    let services: Vec<Value> = client.get(&format!("/services?{}", labelled(NAMESPACE))).await?;
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for service in &services {
        let stack = service["Spec"]["Labels"][NAMESPACE].as_str().unwrap_or_default();
        *counts.entry(stack).or_default() += 1;
    }
    let mut stacks: Vec<(&str, usize)> = counts.into_iter().collect();
    stacks.sort_by(|(a, _), (b, _)| natural(a, b));
    let mut table = Table::of(&[("NAME", "Name"), ("SERVICES", "Services")], &[]);
    for (name, services) in stacks {
        table.row(vec![name.to_owned(), services.to_string()]);
    }
    table.print_as(format)
}

async fn remove(client: &Client, stack: &str, detach: bool) -> CliResult<()> {
    let of_stack = labelled(&label(stack)?);
    let lease = Lease::acquire(client, stack, &Output::new(true)).await?;
    let result = remove_objects(lease.client(), stack, &of_stack, detach).await;
    result.and(lease.finish(Outcome::Succeeded).await)
}

async fn remove_objects(
    client: &Client,
    stack: &str,
    of_stack: &str,
    detach: bool,
) -> CliResult<()> {
    let (mut found, mut failed) = (false, false);
    for (path, kind, name, id) in KINDS {
        let mut objects: Vec<Value> = client.get(&format!("/{path}?{of_stack}")).await?;
        objects.sort_by(|a, b| at(a, name).cmp(at(b, name)));
        for object in &objects {
            found = true;
            println!("Removing {kind} {}", at(object, name));
            if let Err(e) = client.delete(&format!("/{path}/{}", at(object, id))).await {
                eprintln!("Failed to remove {kind} {}: {e}", at(object, name));
                failed = true;
            }
        }
    }
    if !found {
        eprintln!("Nothing found in stack: {stack}");
    }
    if failed {
        let text = format!("failed to remove some resources from stack: {stack}");
        return Err(CliError::usage(text));
    }
    if detach || !found {
        return Ok(());
    }
    await_end(client, of_stack).await
}

/// Waits until the tasks with this filter have ended.
async fn await_end(client: &Client, of_stack: &str) -> CliResult<()> {
    let runs = |task: &Value| !ENDED.contains(&at(task, "/Status/State"));
    loop {
        let tasks: Vec<Value> = client.get(&format!("/tasks?{of_stack}")).await?;
        if !tasks.iter().any(runs) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}
