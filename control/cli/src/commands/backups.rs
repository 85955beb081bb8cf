//! `backup`.
mod unnamed;

use super::{
    container::copy,
    each,
    prune::confirm,
    upload,
    volume_move::{draw_bar, patiently},
};
use crate::{
    args::{BackupCommand, RelayMethod},
    client::Client,
    error::{CliError, CliResult},
    output::put,
    table::Table,
    text::{ago, at, escape, number, size, utc},
};
use chrono::Utc;
use hyper::Method;
use serde_json::Value;
use shoal_model::backups::{
    Attempts, BackupOverview, Enable, Job, JobStatus, Part, RestoreRequest, Snapshot,
    volume_and_service,
};
use std::{
    collections::BTreeSet,
    io::{IsTerminal, stdin, stdout},
    time::{Duration, Instant},
};
use tokio::time::sleep;

const PATH: &str = "/shoal/backups";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two lines of progress where there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(client: &Client, command: BackupCommand) -> CliResult<()> {
    match command {
        BackupCommand::Accept { names } => {
            for_each(client, names, |name| Job::Accept { name }).await
        }
        BackupCommand::Relay { node, method, path } => {
            relay(&client.at_node(&node)?, method, &path).await
        }
        BackupCommand::Disable => client.post_empty(&format!("{PATH}/disable")).await.map(drop),
        BackupCommand::Enable { repository, state, keep } => {
            let repository =
                repository.read().map_err(|error| CliError::usage(error.to_string()))?;
            enable(client, &Enable { repository, state, keep }).await
        }
        BackupCommand::Ls { name: None, all: false, shown } => {
            list(client, shown.format.as_deref()).await
        }
        BackupCommand::Ls { name, shown, .. } => {
            snapshots(client, &name.unwrap_or_default(), shown.format.as_deref()).await
        }
        BackupCommand::Recover { force, trial } => recover(client, force, trial).await,
        BackupCommand::Restore { volume: name, snapshot, node, rename } => {
            follow(client, &Job::Restore(RestoreRequest { name, snapshot, node, rename })).await
        }
        BackupCommand::Run { names } => back_up(client, names).await,
        BackupCommand::Test { names } => for_each(client, names, |name| Job::Test { name }).await,
    }
}

async fn overview(client: &Client) -> CliResult<BackupOverview> {
    Some(client.get::<BackupOverview>(PATH).await?)
        .filter(|overview| !overview.series.is_empty())
        .ok_or_else(|| CliError::usage("backups are not enabled: see `shoal backup enable --help`"))
}

async fn enable(client: &Client, change: &Enable) -> CliResult<()> {
    let overview: BackupOverview = client.post_json(&format!("{PATH}/enable"), change).await?;
    overview.warnings.iter().for_each(|warning| eprintln!("WARNING: {warning}"));
    println!("Backups are enabled. Without the repository's password nobody can restore them.");
    Ok(())
}

async fn list(client: &Client, format: Option<&str>) -> CliResult<()> {
    let overview = overview(client).await?;
    let columns = [
        ("NAME", "Name"),
        ("SERVICE", "Service"),
        ("LAST BACKUP", "LastBackup"),
        ("SIZE", "Size"),
        ("LAST TEST", "LastTest"),
        ("NEXT", "Next"),
        ("ERROR", "Error"),
    ];
    let mut table = Table::of(&columns, &[]);
    let last =
        |it: &Attempts| it.succeeded.map_or("never".to_owned(), |time| ago(&utc(time), Utc::now()));
    for one in &overview.series {
        let (name, service) = Some(volume_and_service(&one.name))
            .filter(|it| !it.0.is_empty())
            .unwrap_or((&one.name, ""));
        let all = [&one.history.backup, &one.history.test, &one.history.forget, &one.history.prune];
        let error = all.iter().find(|it| it.failures > 0).map(|it| it.error.clone());
        let saved = match one.history.saved.size {
            0 => String::new(),
            _ if one.history.saved.is_empty => "empty".to_owned(),
            bytes => size(bytes as i64),
        };
        let next = one.next.map_or("paused".to_owned(), utc);
        table.row(vec![
            name.to_owned(),
            service.to_owned(),
            last(all[0]),
            saved,
            last(all[1]),
            next,
            error.unwrap_or_default(),
        ]);
    }
    overview.warnings.iter().for_each(|warning| eprintln!("WARNING: {warning}"));
    table.print_as(format)
}

async fn snapshots(client: &Client, name: &str, format: Option<&str>) -> CliResult<()> {
    let columns = [
        ("SNAPSHOT", "ID"),
        ("NAME", "Name"),
        ("TIME", "Time"),
        ("SIZE", "Size"),
        ("CLUSTER", "Cluster"),
    ];
    let mut table = Table::of(&columns, &[]);
    for one in
        client.get::<Vec<Snapshot>>(&format!("{PATH}/snapshots?name={}", escape(name))).await?
    {
        table.row(vec![
            format!("{:.8}", one.id),
            one.series,
            utc(one.time),
            size(one.size as i64),
            one.cluster,
        ]);
    }
    table.print_as(format)
}

/// Saves each set once. A volume that has started empty is only backed up by its name.
async fn back_up(client: &Client, mut names: Vec<String>) -> CliResult<()> {
    if names.is_empty() {
        let mut sets = BTreeSet::new();
        let mut all = overview(client).await?.series;
        all.retain(|one| !one.history.held && (one.set.is_empty() || sets.insert(one.set.clone())));
        names = all.into_iter().map(|one| one.name).collect();
    }
    let outcome = for_each(client, names, |name| Job::Run { name }).await;
    let overview: BackupOverview = client.get(PATH).await?;
    overview.warnings.iter().for_each(|warning| eprintln!("WARNING: {warning}"));
    outcome
}

async fn relay(client: &Client, method: RelayMethod, path: &str) -> CliResult<()> {
    let response = match method {
        RelayMethod::Get => client.stream(path).await?,
        RelayMethod::Put => {
            client.upload(Method::PUT, path, upload::chunks(upload::open(None).await?)).await?
        }
        RelayMethod::Post => {
            let body = serde_json::from_reader::<_, Value>(stdin());
            let body = body.map_err(|error| CliError::io("cannot read the request", error))?;
            client.post_for_stream(path, &body).await?
        }
    };
    copy(response, true, put).await
}

/// Without names, this leaves out the volumes that have started empty.
async fn for_each(
    client: &Client,
    mut names: Vec<String>,
    job: fn(String) -> Job,
) -> CliResult<()> {
    if names.is_empty() {
        let all = overview(client).await?.series.into_iter();
        names = all.filter(|one| !one.history.held).map(|one| one.name).collect();
    }
    each(&names, async |name| follow(client, &job(name.to_owned())).await).await
}

/// The leader does the job, so Ctrl-C only ends the progress.
async fn follow(client: &Client, job: &Job) -> CliResult<()> {
    let begun: JobStatus = client.post_json(&format!("{PATH}/jobs"), job).await?;
    let (path, mut printed) = (format!("{PATH}/jobs/{}", begun.id), Instant::now());
    let ask = async || match client.get::<JobStatus>(&path).await {
        Err(error) if !error.is_not_found() => Err(error),
        other => Ok(other),
    };
    loop {
        sleep(POLL_INTERVAL).await;
        let JobStatus { done, total, result, error, .. } = patiently(&ask).await??;
        if let Some(outcome) = error.map(Err).or(result.map(Ok)) {
            draw_bar(0, 0)?;
            return outcome.map(|result| println!("{result}")).map_err(CliError::usage);
        }
        draw_bar(done, total)?;
        if !stdout().is_terminal() && printed.elapsed() > LINE_INTERVAL {
            println!("{} so far", size(done as i64));
            printed = Instant::now();
        }
    }
}

async fn recover(client: &Client, force: bool, trial: bool) -> CliResult<()> {
    let nodes: Vec<Value> = client.get("/nodes").await?;
    let (ready, gone): (Vec<Value>, Vec<Value>) =
        nodes.into_iter().partition(|it| at(it, "/Status/State") == "ready");
    let lost = overview(client).await?.series.into_iter().filter(|one| one.lost);
    let lost = Vec::from_iter(lost.map(|one| one.name));
    let host = |node: &Value| at(node, "/Description/Hostname").to_owned();
    let listed =
        |names: &[String]| if names.is_empty() { "none".to_owned() } else { names.join(", ") };
    let warning = format!(
        "These nodes are not ready, and will be removed: {}.\nThese volumes will go back to their last backups: {}.",
        listed(&Vec::from_iter(gone.iter().map(host))),
        listed(&lost)
    );
    confirm(force, &warning)?;
    for node in &gone {
        if let Some(successor) = ready.iter().find(|other| host(other) == host(node)) {
            inherit_labels(client, at(successor, "/ID"), node).await?;
        }
        client.delete(&format!("/nodes/{}?force=1", at(node, "/ID"))).await?;
        println!("The former {} is removed.", host(node));
    }
    let lost = Vec::from_iter(lost.into_iter().filter(|name| Part::of(name).is_volume()));
    each(&lost, async |name| {
        // Two services may share the volume that was just restored.
        if overview(client).await?.series.iter().any(|one| one.name == name && one.lost) {
            let request = RestoreRequest { name: name.to_owned(), ..RestoreRequest::default() };
            follow(client, &Job::Restore(request)).await?;
        }
        Ok(())
    })
    .await?;
    unnamed::recover(client).await?;
    if trial { Ok(()) } else { enable(client, &Enable::default()).await }
}

/// The services' constraints need them.
async fn inherit_labels(client: &Client, id: &str, former: &Value) -> CliResult<()> {
    loop {
        let mut node: Value = client.get(&format!("/nodes/{id}")).await?;
        for (key, value) in former["Spec"]["Labels"].as_object().into_iter().flatten() {
            node["Spec"]["Labels"][key] = value.clone();
        }
        let path = format!("/nodes/{id}/update?version={}", number(&node, "/Version/Index"));
        match client.post(&path, &node["Spec"]).await {
            Err(error) if error.is_out_of_sequence() => sleep(POLL_INTERVAL).await,
            other => return other.map(drop),
        }
    }
}
