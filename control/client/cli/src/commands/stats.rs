//! `stats`: what containers use of the CPUs, the memory, the networks and the disks.
//!
//! Each container has a task that reads its statistics, until this one ends, which draws them.
mod tasks;
mod usage;

pub(super) use tasks::{of_nodes, of_services};

use super::{filters, format_of};
use crate::{
    args::Stats,
    client::Client,
    demux::Origin,
    error::CliResult,
    lines::Lines,
    output::put,
    terminal::{CLEAR_BELOW, CLEAR_LINE, HOME},
    text::{at, escape, id},
};
use futures_util::future::{join_all, pending};
use serde_json::Value;
use shoal_common::boxed;
use std::{
    io::{IsTerminal, stdout},
    time::Duration,
};
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    task::JoinSet,
    time::interval,
};
use usage::{Entry, Usage, table};

/// Time between two drawings (Docker's).
const REFRESH: Duration = Duration::from_millis(500);
/// Statistics that may wait to be drawn.
const QUEUE: usize = 64;

/// Statistics of a container, `None` at their end.
type Report = (String, CliResult<Option<Usage>>);

pub(crate) async fn run(client: &Client, stats: Stats) -> CliResult<()> {
    match stats.no_stream {
        true => once(client, &stats).await,
        false => live(client, &stats).await,
    }
}

async fn once(client: &Client, stats: &Stats) -> CliResult<()> {
    let names = names(client, stats).await?;
    let requests = names.iter().map(|name| async move {
        client.get::<Value>(&format!("/containers/{}/stats?stream=0", escape(name))).await
    });
    let results = join_all(requests).await;
    let mut entries = Vec::new();
    for (name, result) in names.into_iter().zip(results) {
        let usage = match result {
            // One of all containers may have been removed meanwhile.
            Err(_) if stats.containers.is_empty() => None,
            read => Some(Usage::new(&read?)),
        };
        entries.push(Entry { name, usage });
    }
    let format = format_of(client, &stats.format, "statsFormat");
    table(&entries, stats.no_trunc).print_as(format)
}

/// The containers to show. Without names these are all that run, or all.
async fn names(client: &Client, stats: &Stats) -> CliResult<Vec<String>> {
    if !stats.containers.is_empty() {
        return Ok(stats.containers.clone());
    }
    let all = if stats.all { "?all=1" } else { "" };
    let containers: Vec<Value> = client.get(&format!("/containers/json{all}")).await?;
    Ok(containers.iter().map(|container| id(at(container, "/Id"), false)).collect())
}

async fn live(client: &Client, stats: &Stats) -> CliResult<()> {
    let format = format_of(client, &stats.format, "statsFormat");
    let mut events = match stats.containers.is_empty() {
        // Before the list of containers, so that no start is missed between them.
        true => {
            let of_containers = filters(&["type=container".to_owned()])?;
            Some(Lines::new(client.stream(&format!("/events?{of_containers}")).await?))
        }
        false => None,
    };
    let (sender, mut reports) = channel(QUEUE);
    let mut tasks = JoinSet::new();
    let mut entries = Vec::new();
    for name in names(client, stats).await? {
        tasks.spawn(boxed(follow(client.clone(), name.clone(), sender.clone())));
        entries.push(Entry { name, usage: None });
    }
    first_reports(&mut reports, &mut entries, events.is_none()).await?;
    // If all containers are named, the last report ends the command.
    let sender = events.is_some().then_some(sender);
    let mut ticks = interval(REFRESH);
    loop {
        let event = async {
            match &mut events {
                Some(events) => events.next_value().await,
                None => pending().await,
            }
        };
        tokio::select! {
            _ = ticks.tick() => draw(&table(&entries, stats.no_trunc).render_as(format)?)?,
            report = reports.recv() => match report {
                Some((name, usage)) => update(&mut entries, &name, usage.unwrap_or_default()),
                None => return Ok(()),
            },
            event = event => {
                let Some(event) = event? else { return Ok(()) };
                let name = id(at(&event, "/Actor/ID"), false);
                match (at(&event, "/Action"), &sender) {
                    ("start", Some(sender)) if entries.iter().all(|entry| entry.name != name) => {
                        tasks.spawn(boxed(follow(client.clone(), name.clone(), sender.clone())));
                        entries.push(Entry { name, usage: None });
                    }
                    ("die", _) if !stats.all => entries.retain(|entry| entry.name != name),
                    ("destroy", _) => entries.retain(|entry| entry.name != name),
                    _ => {}
                }
            }
        }
    }
}

/// Waits until each container has reported, so that the first drawing is complete. Fails if a
/// container that the user has named has no statistics.
async fn first_reports(
    reports: &mut Receiver<Report>,
    entries: &mut [Entry],
    named: bool,
) -> CliResult<()> {
    let mut waiting: Vec<String> = entries.iter().map(|entry| entry.name.clone()).collect();
    while !waiting.is_empty() {
        let Some((name, usage)) = reports.recv().await else { break };
        waiting.retain(|other| *other != name);
        let usage = match usage {
            Err(_) if !named => None,
            usage => usage?,
        };
        update(entries, &name, usage);
    }
    Ok(())
}

fn update(entries: &mut [Entry], name: &str, usage: Option<Usage>) {
    for entry in entries.iter_mut().filter(|entry| entry.name == name) {
        entry.usage = usage.clone();
    }
}

/// Reports a container's statistics to their end.
async fn follow(client: Client, name: String, reports: Sender<Report>) {
    let end = report_all(&client, &name, &reports).await;
    // Fails if the command ends.
    let _ = reports.send((name, end.map(|()| None))).await;
}

async fn report_all(client: &Client, name: &str, reports: &Sender<Report>) -> CliResult<()> {
    let path = format!("/containers/{}/stats?stream=1", escape(name));
    let mut lines = Lines::new(client.stream(&path).await?);
    while let Some(stats) = lines.next_value().await? {
        if reports.send((name.to_owned(), Ok(Some(Usage::new(&stats))))).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Draws over the last drawing, if the output is a terminal.
fn draw(text: &str) -> CliResult<()> {
    if !stdout().is_terminal() {
        return put(Origin::Out, text.as_bytes());
    }
    let lines: String = text.lines().map(|line| format!("{line}{CLEAR_LINE}\n")).collect();
    put(Origin::Out, format!("{HOME}{lines}{CLEAR_BELOW}").as_bytes())
}
