//! `service logs`, and how a task's line is shown.
use super::{
    container::{Payloads, log_query},
    service::get,
    task::{Names, slot},
};
use crate::{
    args::LogLines,
    client::Client,
    demux::Origin,
    error::{CliError, CliResult},
    output::put,
    text::{at, escape, id, number},
};
use serde_json::Value;
use std::collections::BTreeMap;

/// Format of service log lines.
#[derive(Clone, Copy, Default)]
pub(super) struct LineFormat {
    pub(super) no_resolve: bool,
    pub(super) no_task_ids: bool,
    pub(super) no_trunc: bool,
    pub(super) raw: bool,
    /// Whether the tasks' errors go to standard output too, as in Compose.
    pub(super) merges_streams: bool,
}

impl LineFormat {
    /// The stream for a task's line.
    pub(super) fn stream(self, origin: Origin) -> Origin {
        if self.merges_streams && origin == Origin::Err { Origin::Out } else { origin }
    }
}

pub(super) async fn logs(
    client: &Client,
    name: &str,
    lines: &LogLines,
    format: LineFormat,
) -> CliResult<()> {
    let query = log_query(lines, None)?;
    let (kind, object, template) = match get(client, name).await {
        Ok(service) => ("services", service, "/Spec/TaskTemplate/ContainerSpec/TTY"),
        Err(e) if e.is_not_found() => {
            let task = client.get(&format!("/tasks/{}", escape(name))).await;
            let task: Value = task.map_err(|e| match e.is_not_found() {
                true => CliError::usage(format!("no such task or service: {name}")),
                false => e,
            })?;
            ("tasks", task, "/Spec/ContainerSpec/TTY")
        }
        Err(e) => return Err(e),
    };
    let tty = object.pointer(template).and_then(Value::as_bool).unwrap_or(false);
    if tty && !format.raw {
        return Err(CliError::usage("tty service logs only supported with --raw"));
    }
    let width = number(&object, "/Spec/Mode/Replicated/Replicas").max(1).to_string().len();
    let path = format!("/{kind}/{}/logs?details=1&{query}", at(&object, "/ID"));
    let answer = client.stream(&path).await?;
    let mut sources = Sources::new(client);
    if !format.raw {
        sources.load(!format.no_resolve).await?;
    }
    let mut payloads = Payloads::new(answer, tty);
    while let Some((origin, bytes)) = payloads.next().await? {
        if tty || origin == Origin::System {
            put(origin, &bytes)?;
        } else {
            put(origin, &line(&mut sources, lines, format, width, &bytes).await?)?;
        }
    }
    Ok(())
}

/// `[time ][details ]service.slot.task@node    | text`.
pub(super) async fn line(
    sources: &mut Sources,
    lines: &LogLines,
    format: LineFormat,
    width: usize,
    bytes: &[u8],
) -> CliResult<Vec<u8>> {
    let invalid = || CliError::usage("invalid context in log message: no details in front of it");
    let mut rest = bytes;
    let mut part = || {
        let blank = rest.iter().position(|b| *b == b' ').ok_or_else(invalid)?;
        let part = String::from_utf8_lossy(&rest[..blank]).into_owned();
        rest = &rest[blank + 1..];
        Ok::<_, CliError>(part)
    };
    let time = if lines.timestamps { format!("{} ", part()?) } else { String::new() };
    // The server escapes details as in a query, but separates them by commas.
    let details = part()?.replace(',', "&");
    let details = form_urlencoded::parse(details.as_bytes()).into_owned();
    let mut details: BTreeMap<String, String> = details.collect();
    let mut take =
        |kind: &str| details.remove(&format!("com.docker.swarm.{kind}.id")).ok_or_else(invalid);
    let (task, node, _) = (take("task")?, take("node")?, take("service")?);
    let mut out = time.into_bytes();
    if !format.raw {
        let shown = sources.describe(&task, &node, format, width).await?;
        out.extend_from_slice(format!("{shown}    | ").as_bytes());
    }
    if lines.details {
        let mut labels: Vec<_> =
            details.iter().map(|(key, value)| format!("{key}={value}")).collect();
        labels.sort();
        out.extend_from_slice(format!("{} ", labels.join(",")).as_bytes());
    }
    out.extend_from_slice(rest);
    Ok(out)
}

/// Names for the ids in log lines.
pub(super) struct Sources {
    client: Client,
    names: Names,
    /// Name and slot of each task, by its id.
    tasks: BTreeMap<String, (String, String)>,
}

impl Sources {
    pub(super) fn new(client: &Client) -> Sources {
        Sources { client: client.clone(), names: Names::default(), tasks: BTreeMap::new() }
    }

    /// Without `resolve`, the ids of services and nodes are shown.
    async fn load(&mut self, resolve: bool) -> CliResult<()> {
        if resolve {
            self.names = Names::load(&self.client).await?;
        }
        let tasks: Vec<Value> = self.client.get("/tasks").await?;
        for task in tasks {
            let entry = (self.names.task(&task), slot(&task));
            self.tasks.insert(at(&task, "/ID").to_owned(), entry);
        }
        Ok(())
    }

    async fn describe(
        &mut self,
        task: &str,
        node: &str,
        format: LineFormat,
        width: usize,
    ) -> CliResult<String> {
        if !self.tasks.contains_key(task) {
            // It is newer than this command, or was removed meanwhile and has no name any more.
            self.load(!format.no_resolve).await?;
        }
        let (mut out, slot) = self.tasks.entry(task.to_owned()).or_default().clone();
        if !format.no_task_ids {
            out = format!("{out}.{}", id(task, format.no_trunc));
        }
        let node = self.names.nodes.get(node).map_or(node, String::as_str);
        Ok(format!("{out}@{node}{}", " ".repeat(width.saturating_sub(slot.len()))))
    }
}
