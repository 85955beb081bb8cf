//! `stack deploy|ls|ps|rm|services`. The objects of a stack have its name as a label.

use super::{bundle, each, file_ids, progress, query, service, task};
use crate::{
    args::{StackCommand, StackDeploy},
    client::Client,
    compose::{self, NAMESPACE, Stack},
    error::{CliError, CliResult},
    paths,
    table::Table,
    text::{at, escape, natural, number},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use std::{collections::BTreeMap, env, fs, io, path::Path, time::Duration};
use tokio::time::sleep;

/// Interval between requests while a stack ends.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// States in which a task has no running container.
const ENDED: [&str; 6] = ["complete", "shutdown", "failed", "rejected", "remove", "orphaned"];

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
        StackCommand::Deploy(args) => deploy(client, args).await,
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

/// Reads a stack file, or standard input for `-`. The files that it names are relative to it.
pub(super) fn read_file(path: &Path) -> CliResult<Stack> {
    let from_input = path == Path::new("-");
    let text = if from_input { io::read_to_string(io::stdin()) } else { fs::read_to_string(path) };
    let text = text.map_err(|e| CliError::io(format!("read {}", path.display()), e))?;
    let directory = path.parent().unwrap_or(Path::new(""));
    let absolute = paths::absolute(&directory.to_string_lossy())
        .map_err(|e| CliError::io(format!("find {}", directory.display()), e))?;
    let files = |name: &str| fs::read(directory.join(name));
    let variable = |name: &str| env::var(name).ok();
    let (stack, ignored) = compose::read(&text, &absolute, &files, &variable)
        .map_err(|e| CliError::usage(format!("{}: {e}", path.display())))?;
    let dropped = &stack.dropped_by_docker;
    if !dropped.is_empty() {
        eprintln!(
            "`docker stack deploy` would ignore these options, and so replace their services' tasks: \
             {}. Both clients read an entry of `volumes` with `type: tmpfs`.",
            dropped.join(", ")
        );
    }
    if !ignored.is_empty() {
        eprintln!("Ignoring unsupported options: {}", ignored.join(", "));
    }
    Ok(stack)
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
fn labelled(label: &str) -> String {
    query(&json!({ "label": { label: true } }))
}

async fn deploy(client: &Client, args: StackDeploy) -> CliResult<()> {
    let label = label(&args.stack)?;
    let [path] = &args.compose_file[..] else {
        return Err(CliError::usage(
            "a stack has one file here: `docker stack config -c FILE -c FILE` merges several",
        ));
    };
    let stack = read_file(path)?.named(&args.stack);
    let secrets = secrets(&stack, path.parent().unwrap_or(Path::new("")))?;
    if args.prune {
        prune(client, &label, &stack).await?;
    }
    bundle::networks(client, &stack).await?;
    for secret in &secrets {
        put(client, "secret", secret).await?;
    }
    for config in stack.configs.values() {
        put(client, "config", config).await?;
    }
    let ids = file_ids::read(client).await?;
    let mut deployed = Vec::new();
    for spec in stack.services.into_values() {
        let (spec, resolve) = (file_ids::set(spec, &ids), Some(args.resolve_image));
        deployed.push(bundle::service(client, spec, args.with_registry_auth, resolve).await?);
    }
    if !args.detach {
        for service in deployed {
            progress::wait(client, &service, args.quiet).await?;
        }
    }
    Ok(())
}

/// The requests for a stack's secrets, with the contents of their files.
fn secrets(stack: &Stack, directory: &Path) -> CliResult<Vec<Value>> {
    let with_content = |(name, request): (&String, &Value)| -> CliResult<Value> {
        let file = stack.secret_files.get(name);
        let file =
            file.ok_or_else(|| CliError::usage(format!("secrets.{name}: it has no file")))?;
        let content = fs::read(directory.join(file));
        let content = content.map_err(|e| CliError::io(format!("secrets.{name}: {file}"), e))?;
        let mut request = request.clone();
        request["Data"] = BASE64_STANDARD.encode(content).into();
        Ok(request)
    };
    stack.secrets.iter().map(with_content).collect()
}

/// Creates a secret or config, or updates its labels. The daemon refuses another content.
async fn put(client: &Client, kind: &str, request: &Value) -> CliResult<()> {
    let name = at(request, "/Name");
    let present: CliResult<Value> = client.get(&format!("/{kind}s/{}", escape(name))).await;
    let (action, path) = match present {
        Ok(present) => {
            let (id, version) = (at(&present, "/ID"), number(&present, "/Version/Index"));
            ("update", format!("/{kind}s/{id}/update?version={version}"))
        }
        Err(error) if error.is_not_found() => {
            println!("Creating {kind} {name}");
            ("create", format!("/{kind}s/create"))
        }
        Err(error) => return Err(error),
    };
    let done = client.post(&path, request).await;
    done.map_err(|e| CliError::io(format!("failed to {action} {kind} {name}"), e))?;
    Ok(())
}

/// Removes the services that are no longer in the stack file.
async fn prune(client: &Client, label: &str, stack: &Stack) -> CliResult<()> {
    let present: Vec<Value> = client.get(&format!("/services?{}", labelled(label))).await?;
    for service in &present {
        let name = at(service, "/Spec/Name");
        if !stack.services.values().any(|spec| at(spec, "/Name") == name) {
            println!("Removing service {name}");
            client.delete(&format!("/services/{}", at(service, "/ID"))).await?;
        }
    }
    Ok(())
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
    let runs = |task: &Value| !ENDED.contains(&at(task, "/Status/State"));
    loop {
        let tasks: Vec<Value> = client.get(&format!("/tasks?{of_stack}")).await?;
        if !tasks.iter().any(runs) {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
}
