//! `backup`.
mod download;
mod recover;
mod unnamed;

use super::{
    container::copy, each, transfer_progress::TransferProgress, upload, volume_move::patiently,
    volume_recover,
};
use crate::{
    args::{BackupCommand, RelayMethod},
    client::Client,
    error::{CliError, CliResult},
    output::put,
    table::Table,
    text::{ago, escape, size, utc},
};
use chrono::Utc;
use hyper::Method;
use serde_json::Value;
use shoal_model::backups::{
    Attempts, BackupOverview, Enable, Job, JobStatus, RestoreRequest, Snapshot, volume_and_service,
};
use shoal_model::copies::{CopyKind, ListedCopy};
use std::{collections::BTreeSet, io::stdin, time::Duration};
use tokio::time::sleep;

const PATH: &str = "/shoal/backups";
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(client: &Client, command: BackupCommand) -> CliResult<()> {
    match command {
        BackupCommand::Accept { names } => {
            for_each(client, names, |name| Job::Accept { name }).await
        }
        BackupCommand::Relay { node, method, path } => {
            relay(&client.at_node(&node)?, method, &path).await
        }
        BackupCommand::Disable => {
            client.post_empty(&format!("{PATH}/disable")).await?;
            eprintln!(
                "WARNING: no volume is backed up any more. The snapshots stay in the repository."
            );
            Ok(())
        }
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
        BackupCommand::Recover { force, trial } => recover::run(client, force, trial).await,
        BackupCommand::Restore { volume: name, snapshot, node, rename } => {
            if rename.is_none() && !name.starts_with('@') {
                let is_used = |copy: &ListedCopy| copy.kind == CopyKind::Snapshot;
                volume_recover::mention_newest(client, volume_and_service(&name).0, is_used).await;
            }
            let request = RestoreRequest { name, snapshot, node, rename, without_volumes: false };
            follow(client, &Job::Restore(request)).await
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
        let next = match one.transfer {
            Some(transfer) => format!("running: {transfer}"),
            None => match one.next {
                // The leader saves one volume at a time.
                Some(next) if !one.lost && Some(next.0) <= Utc::now().timestamp_nanos_opt() => {
                    "queued".to_owned()
                }
                Some(next) => utc(next),
                None => "paused".to_owned(),
            },
        };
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
        RelayMethod::Download => return download::run(client, path).await,
        RelayMethod::Delete => return client.delete(path).await.map(drop),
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
pub(super) async fn follow(client: &Client, job: &Job) -> CliResult<()> {
    let begun: JobStatus = client.post_json(&format!("{PATH}/jobs"), job).await?;
    let path = format!("{PATH}/jobs/{}", begun.id);
    let mut progress = TransferProgress::new();
    let ask = async || match client.get::<JobStatus>(&path).await {
        Err(error) if !error.is_not_found() => Err(error),
        other => Ok(other),
    };
    loop {
        sleep(POLL_INTERVAL).await;
        let JobStatus { done, total, result, error, .. } = patiently(&ask).await??;
        if let Some(outcome) = error.map(Err).or(result.map(Ok)) {
            TransferProgress::clear()?;
            return outcome.map(|result| println!("{result}")).map_err(CliError::usage);
        }
        progress.show(done, total)?;
    }
}
