//! `service logs --ended`.
use super::{
    container::{Payloads, log_query},
    service,
    service_logs::LineFormat,
};
use crate::{
    args::LogLines,
    client::Client,
    error::{CliError, CliResult},
    output::put,
    text::{at, escape, id},
};
use chrono::DateTime;
use shoal_model::api::{EndedTasks, MissingNode, NodeResponses};

/// Prints one task after another, in the order of their ends.
pub(super) async fn run(
    client: &Client,
    name: &str,
    lines: &LogLines,
    format: LineFormat,
) -> CliResult<()> {
    let query = format!("{}&details={}", log_query(lines, None)?, lines.details);
    let found = service::get(client, name).await.ok();
    let name = found.as_ref().map_or(name, |service| at(service, "/Spec/Name"));
    let path = format!("/shoal/ended-logs/{}", escape(name));
    let all: NodeResponses<EndedTasks> = client.get(&format!("{path}?all=1")).await?;
    for MissingNode { node, reason } in &all.missing {
        eprintln!("WARNING: the logs on {node} are missing: {reason}");
    }
    let mut tasks = Vec::from_iter(
        all.nodes
            .iter()
            .flat_map(|(id, ended)| ended.tasks.iter().map(move |task| (id, &ended.node, task))),
    );
    if tasks.is_empty() && found.is_none() {
        return Err(CliError::usage(format!("no node has logs of a service {name}")));
    }
    tasks.sort_by_key(|(.., task)| DateTime::parse_from_rfc3339(&task.finished_at).ok());
    for (node, host, task) in tasks {
        let prefix = source(&task.name, if format.no_resolve { node } else { host }, format);
        let log = format!("{path}/{}?{query}", escape(&task.id));
        let mut payloads = match client.at_node(node)?.stream(&log).await {
            // It has passed a bound since it was listed.
            Err(error) if error.is_not_found() => continue,
            response => Payloads::new(response?, false),
        };
        while let Some((origin, bytes)) = payloads.next().await? {
            let time = bytes.iter().position(|byte| *byte == b' ').filter(|_| lines.timestamps);
            let (time, text) = bytes.split_at(time.map_or(0, |end| end + 1));
            put(format.stream(origin), &[time, prefix.as_bytes(), text].concat())?;
        }
    }
    Ok(())
}

/// A task's container is named `SERVICE.SLOT.TASK`.
fn source(container: &str, node: &str, format: LineFormat) -> String {
    let (slot, task) = container.rsplit_once('.').unwrap_or((container, ""));
    match format {
        LineFormat { raw: true, .. } => String::new(),
        LineFormat { no_task_ids: true, .. } => format!("{slot}@{node}    | "),
        _ => format!("{slot}.{}@{node}    | ", id(task, format.no_trunc)),
    }
}
