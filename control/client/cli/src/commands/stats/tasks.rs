//! `service stats` and `node stats`: the statistics of tasks, through a manager.
use super::{
    REFRESH, draw,
    usage::{COLUMNS, Usage, cells},
};
use crate::{
    args::TaskStats,
    client::Client,
    commands::{
        PARALLEL,
        task::{self, Names},
    },
    error::CliResult,
    table::Table,
    text::{at, escape, natural, number},
};
use futures_util::{StreamExt, stream};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Time for one container's statistics, which take a second to measure.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// A row for each running task of these services, or of all.
pub(crate) async fn of_services(
    client: &Client,
    services: &[String],
    args: &TaskStats,
) -> CliResult<()> {
    show(args, async || {
        let names = Names::load(client).await?;
        let tasks = names.sorted(task::running(client, "service", services).await?);
        let mut table =
            Table::of(&[&[("NAME", "Name"), ("NODE", "Node")][..], &COLUMNS].concat(), &[]);
        for (task, usage) in tasks.iter().zip(measure(client, &tasks).await) {
            let row = [names.task(task), names.node(task).to_owned()];
            table.row([&row[..], &cells(usage.as_ref())].concat());
        }
        Ok(table)
    })
    .await
}

/// A row for each of these nodes, or for all, with the sum of its tasks.
pub(crate) async fn of_nodes(client: &Client, given: &[String], args: &TaskStats) -> CliResult<()> {
    let mut ids = Vec::new();
    for name in given {
        ids.push(at(&client.get(&format!("/nodes/{}", escape(name))).await?, "/ID").to_owned());
    }
    show(args, async || {
        let mut nodes: Vec<Value> = client.get("/nodes").await?;
        nodes.retain(|node| ids.is_empty() || ids.iter().any(|id| id == at(node, "/ID")));
        let name = |node: &Value| at(node, "/Description/Hostname").to_owned();
        nodes.sort_by(|a, b| natural(&name(a), &name(b)));
        let tasks = task::running(client, "node", &ids).await?;
        let measured = measure(client, &tasks).await;
        let mut table =
            Table::of(&[&[("NODE", "Node"), ("TASKS", "Tasks")][..], &COLUMNS].concat(), &[]);
        for node in &nodes {
            let its = tasks.iter().zip(&measured).filter(|(task, _)| task["NodeID"] == node["ID"]);
            let row = [name(node), its.clone().count().to_string()];
            let all: Option<Vec<&Usage>> = its.map(|(_, usage)| usage.as_ref()).collect();
            let all = all.filter(|_| at(node, "/Status/State") == "ready");
            let memory = number(node, "/Description/Resources/MemoryBytes");
            table
                .row([&row[..], &cells(all.map(|all| Usage::sum(&all, memory)).as_ref())].concat());
        }
        Ok(table)
    })
    .await
}

async fn show(args: &TaskStats, table: impl AsyncFn() -> CliResult<Table>) -> CliResult<()> {
    if args.no_stream {
        return table().await?.print_as(args.format.as_deref());
    }
    loop {
        draw(&table().await?.render_as(args.format.as_deref())?)?;
        sleep(REFRESH).await;
    }
}

/// `None` for a task that has ended meanwhile, or whose node does not answer.
async fn measure(client: &Client, tasks: &[Value]) -> Vec<Option<Usage>> {
    let asked = stream::iter(tasks).map(|task| async move {
        let (client, container) = task::container(client, task).ok()?;
        let path = format!("/containers/{container}/stats?stream=0");
        Some(Usage::new(&timeout(TIME_LIMIT, client.get(&path)).await.ok()?.ok()?))
    });
    asked.buffered(PARALLEL).collect().await
}
