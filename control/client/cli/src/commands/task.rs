//! Tables of tasks, for `service ps` and `node ps`.
use super::progress::image_progress;
use super::{format_of, query};
use crate::{
    args::TaskListing,
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{ago, at, ellipsis, id, image, natural, number, title},
};
use chrono::Utc;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Width of the error column.
const ERROR_WIDTH: usize = 30;

/// Prints the tasks of services or nodes (`key`) with these ids.
pub(crate) async fn list(
    client: &Client,
    key: &str,
    ids: &[String],
    listing: &TaskListing,
) -> CliResult<()> {
    show(client, &find(client, key, ids, &listing.filter).await?, listing).await
}

/// The tasks for which the filter `key` has one of `values`, and to which `further` filters apply.
pub(crate) async fn find(
    client: &Client,
    key: &str,
    values: &[String],
    further: &[String],
) -> CliResult<Vec<Value>> {
    let mut filters: BTreeMap<String, BTreeMap<String, bool>> = BTreeMap::new();
    filters.insert(key.to_owned(), values.iter().map(|value| (value.clone(), true)).collect());
    for filter in further {
        let (k, v) = filter.split_once('=').ok_or_else(|| {
            CliError::usage(format!("bad format of filter {filter:?} (expected name=value)"))
        })?;
        filters.entry(k.to_owned()).or_default().insert(v.to_owned(), true);
    }
    client.get(&format!("/tasks?{}", query(&json!(filters)))).await
}

/// The running tasks of services or nodes (`key`), or all.
pub(crate) async fn running(client: &Client, key: &str, of: &[String]) -> CliResult<Vec<Value>> {
    let mut tasks = find(client, key, of, &[]).await?;
    // One that is not healthy yet has a container, too, and is often the one to look into.
    tasks.retain(|task| {
        ["starting", "running"].contains(&at(task, "/Status/State"))
            && at(task, "/DesiredState") != "shutdown"
    });
    Ok(tasks)
}

/// A client for the node of a task, and the id of its container there.
pub(crate) fn container(client: &Client, task: &Value) -> CliResult<(Client, String)> {
    match at(task, "/Status/ContainerStatus/ContainerID") {
        "" => Err(CliError::usage(format!("task {} has no container", at(task, "/ID")))),
        id => Ok((client.at_node(at(task, "/NodeID"))?, id.to_owned())),
    }
}

/// Prints tasks.
pub(crate) async fn show(client: &Client, tasks: &[Value], listing: &TaskListing) -> CliResult<()> {
    let names = if listing.no_resolve { Names::default() } else { Names::load(client).await? };
    let mut rows: Vec<(String, &Value)> = tasks.iter().map(|t| (names.task(t), t)).collect();
    // By name; within a slot, the newest task first.
    rows.sort_by(|(a, s), (b, t)| {
        natural(a, b).then_with(|| at(t, "/CreatedAt").cmp(at(s, "/CreatedAt")))
    });
    if listing.quiet {
        rows.iter().for_each(|(_, t)| println!("{}", id(at(t, "/ID"), listing.no_trunc)));
        return Ok(());
    }
    let columns = [
        ("ID", "ID"),
        ("NAME", "Name"),
        ("IMAGE", "Image"),
        ("NODE", "Node"),
        ("DESIRED STATE", "DesiredState"),
        ("CURRENT STATE", "CurrentState"),
        ("ERROR", "Error"),
        ("PORTS", "Ports"),
    ];
    let mut table = Table::of(&columns, &[]);
    // Only a table marks the previous tasks of a slot.
    let format = format_of(client, &listing.format, "tasksFormat");
    let in_table = format.is_none_or(|format| format.starts_with("table"));
    let mut previous = "";
    for (name, task) in &rows {
        let shown =
            if in_table && name == previous { format!(" \\_ {name}") } else { name.clone() };
        previous = name;
        let full = listing.no_trunc;
        let image_name = at(task, "/Spec/ContainerSpec/Image");
        let error = match at(task, "/Status/Err") {
            "" => String::new(),
            e if full => format!("\"{e}\""),
            e => ellipsis(&format!("\"{e}\""), ERROR_WIDTH),
        };
        let since = ago(at(task, "/Status/Timestamp"), Utc::now()).to_lowercase();
        let state = title(at(task, "/Status/State"));
        table.row(vec![
            id(at(task, "/ID"), full),
            shown,
            if full { image_name } else { image(image_name) }.to_owned(),
            names.node(task).to_owned(),
            title(at(task, "/DesiredState")),
            match image_progress(task) {
                Some(progress) => format!("{state} {since} ({progress})"),
                None => format!("{state} {since}"),
            },
            error,
            super::published::of_task(task),
        ]);
    }
    table.print_as(format)
}

/// Names of services and nodes by id.
#[derive(Debug, Default)]
pub(crate) struct Names {
    pub(crate) services: BTreeMap<String, String>,
    pub(crate) nodes: BTreeMap<String, String>,
}

impl Names {
    pub(crate) async fn load(client: &Client) -> CliResult<Names> {
        let names = |list: Vec<Value>, pointer: &str| {
            list.iter().map(|o| (at(o, "/ID").to_owned(), at(o, pointer).to_owned())).collect()
        };
        Ok(Names {
            services: names(client.get("/services").await?, "/Spec/Name"),
            nodes: names(client.get("/nodes").await?, "/Description/Hostname"),
        })
    }

    /// The name of a task's node, or else its id.
    pub(crate) fn node<'a>(&'a self, task: &'a Value) -> &'a str {
        let id = at(task, "/NodeID");
        self.nodes.get(id).map_or(id, String::as_str)
    }

    /// Tasks in the order of their names.
    pub(crate) fn sorted(&self, mut tasks: Vec<Value>) -> Vec<Value> {
        tasks.sort_by(|a, b| natural(&self.task(a), &self.task(b)));
        tasks
    }

    /// `service.slot`, or `service.node` for tasks without a slot.
    pub(crate) fn task(&self, task: &Value) -> String {
        let service = at(task, "/ServiceID");
        let service = self.services.get(service).map_or(service, String::as_str);
        format!("{service}.{}", slot(task))
    }
}

/// A task's slot, or its node if it has none: tasks of global services, and a job's first slot.
pub(crate) fn slot(task: &Value) -> String {
    match number(task, "/Slot") {
        0 => at(task, "/NodeID").to_owned(),
        slot => slot.to_string(),
    }
}
