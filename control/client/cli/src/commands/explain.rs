//! `service explain`: why tasks do not run, where the next one would go, what an update waits for,
//! and why running tasks get no connections.
use super::{
    balancer::supported,
    status::{findings, printable},
};
use crate::{
    args::ServiceExplain,
    client::Client,
    error::CliResult,
    table::Table,
    text::{escape, pretty, task_name},
};
use chrono::Utc;
use shoal_model::{ClusterStatus, ExplainedTask, ServiceExplanation, Timestamp};

pub(crate) async fn run(client: &Client, args: ServiceExplain) -> CliResult<()> {
    let path = format!("/shoal/services/{}/explanation", escape(&args.service));
    let explanation: ServiceExplanation = supported(client.get(&path).await)?;
    match args.json {
        true => println!("{}", pretty(&explanation)),
        false => print!("{}", text(&explanation)),
    }
    Ok(())
}

fn text(service: &ServiceExplanation) -> String {
    let ServiceExplanation { name, running, desired, .. } = service;
    let mut out = format!("Service {name}: {running} of {desired} tasks run\n");
    let now = Timestamp(Utc::now().timestamp_nanos_opt().unwrap_or(i64::MAX));
    out.push_str(&findings(&ClusterStatus::new(now, None, service.findings.clone()), true));
    out.push_str(&tasks("Tasks that do not run yet", &service.waiting));
    out.push_str(&tasks("Running tasks that get no connections, or fewer", &service.unused));
    if !service.scaling.is_empty() {
        out.push_str("\nScaling:\n");
        out.extend(service.scaling.iter().map(|line| format!("  {}\n", printable(line))));
    }
    if let Some(next) = service.next_run {
        out.push_str(&format!("\nNext run: {}\n", chrono::DateTime::from_timestamp_nanos(next.0)));
    }
    if !service.update.is_empty() {
        out.push_str(&format!("\nUpdate: {}\n", printable(&service.update)));
    }
    if !service.access.is_empty() {
        out.push_str(&format!("\nConnections: {}\n", printable(&service.access.join("; "))));
    }
    if !service.frontends.is_empty() {
        out.push_str("\nFrontends:\n");
        out.extend(service.frontends.iter().map(|line| format!("  {}\n", printable(line))));
    }
    let suitable = service.nodes.iter().filter(|node| node.refusal.is_empty()).count();
    out.push_str(&match suitable {
        0 => "\nNo node can take another task:\n".to_owned(),
        _ => format!("\nAnother task would go to the first of {suitable} suitable nodes:\n"),
    });
    let mut table = Table::new(&["NODE", "ITS TASKS", "ANOTHER ONE"]);
    for node in &service.nodes {
        let answer = if node.refusal.is_empty() { "yes" } else { &node.refusal };
        table.row(vec![node.node.clone(), node.tasks.to_string(), answer.to_owned()]);
    }
    out + &table.render()
}

fn tasks(title: &str, tasks: &[ExplainedTask]) -> String {
    if tasks.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["TASK", "NODE", "STATE", "REASON"]);
    for task in tasks {
        let node = if task.node.is_empty() { "-" } else { &task.node };
        table.row(vec![
            task_name(&task.name),
            node.to_owned(),
            task.state.clone(),
            task.reason.clone(),
        ]);
    }
    format!("\n{title}:\n{}", table.render())
}
