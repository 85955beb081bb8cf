//! `volume recover`, and the look at a volume's copies before another command replaces one.
use super::{backups, current_volumes, require_consent, takeover};
use crate::{
    args::VolumeRecover,
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{escape, size, utc},
};
use shoal_model::{
    backups::{Job, RestoreRequest},
    copies::{CopyKind, CopyList, ListedCopy, Recovery, RecoveryPlan},
};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const PATH: &str = "/shoal/copies";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long nodes may take to report their standby copies to a new leader.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(client: &Client, asked: &VolumeRecover) -> CliResult<()> {
    let volume = &asked.volume;
    wait_for_reports(client, volume).await?;
    let from = escape(asked.from.as_deref().unwrap_or_default());
    let recovery: Recovery =
        client.get(&format!("{PATH}/{}/recovery?from={from}", escape(volume))).await?;
    recovery.warnings.iter().for_each(|warning| eprintln!("WARNING: {warning}"));
    if recovery.list.copies.is_empty() {
        return Err(CliError::usage(format!("the cluster knows of no copy of volume {volume}")));
    }
    table(&recovery.list).print_as(asked.format.as_deref())?;
    if asked.list {
        return Ok(());
    }
    if let Some(error) = recovery.error {
        return Err(CliError::usage(format!("cannot recover {volume}: {error}")));
    }
    let Some(plan) = recovery.plan else {
        println!(
            "The current copy of {volume} is available. To use another one, name it with --from."
        );
        return Ok(());
    };
    println!("Recovering {volume} from {}.", dated(&plan.source));
    plan.warnings.iter().for_each(|warning| eprintln!("WARNING: {warning}"));
    carry_out(client, &plan, asked.force).await
}

async fn carry_out(client: &Client, plan: &RecoveryPlan, force: bool) -> CliResult<()> {
    let source = &plan.source;
    if source.kind == CopyKind::Standby {
        return takeover::run(client, &source.name, force).await;
    }
    require_consent(
        force,
        "Tasks will continue without the writes that this copy lacks. No copy is deleted.",
    )?;
    if source.kind == CopyKind::Snapshot {
        let request = RestoreRequest {
            name: source.stored_as.clone(),
            snapshot: Some(source.id.clone()),
            ..RestoreRequest::default()
        };
        mention_newest(client, &source.name, |_| true).await;
        return backups::follow(client, &Job::Restore(request)).await;
    }
    if !plan.reinstated.is_empty() {
        let node = client.at_node(&source.node_id)?;
        let replaced: Vec<String> =
            node.post_json("/shoal/volumes/reinstate", &plan.reinstated).await?;
        for kept in replaced {
            println!("The former content is the volume {kept} on {}.", source.node);
        }
    }
    for volume in &plan.chosen {
        current_volumes::choose(client, volume, &source.node_id).await?;
    }
    Ok(())
}

/// An empty name stands for all volumes.
pub(super) async fn wait_for_reports(client: &Client, volume: &str) -> CliResult<()> {
    let began = Instant::now();
    while !copies_of(client, volume).await?.awaited.is_empty() && began.elapsed() < REPORT_TIMEOUT {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

pub(super) async fn copies_of(client: &Client, volume: &str) -> CliResult<CopyList> {
    client.get(&format!("{PATH}?name={}", escape(volume))).await
}

/// The copies of all volumes.
pub(super) async fn all(client: &Client, measured: bool) -> CliResult<Vec<ListedCopy>> {
    Ok(client.get::<CopyList>(&format!("{PATH}?size={measured}")).await?.copies)
}

/// Warns if the current copy is lost, and the command does not use the newest of the others. Workers
/// have no list; the command itself reports any other error.
pub(super) async fn mention_newest(
    client: &Client,
    volume: &str,
    is_used: impl Fn(&ListedCopy) -> bool,
) {
    let measured = async {
        let list = copies_of(client, volume).await?;
        if list.replacement().is_none() {
            return Ok(list);
        }
        client.get(&format!("{PATH}?name={}&size=1", escape(volume))).await
    };
    let list = match measured.await {
        Ok(list) => list,
        Err(CliError::Daemon { .. } | CliError::Connect { .. } | CliError::TooOld { .. }) => return,
        Err(error) => return eprintln!("WARNING: cannot list the copies of {volume}: {error}"),
    };
    if let Some(newest) = list.replacement().filter(|newest| !is_used(newest)) {
        eprintln!(
            "WARNING: the newest copy of {volume} is {}, which this command does not use. It is \
             kept: see `shoal volume recover --list {volume}`",
            dated(newest)
        );
    }
}

fn dated(copy: &ListedCopy) -> String {
    copy.time.map_or_else(|| copy.to_string(), |time| format!("{copy} ({})", utc(time)))
}

fn table(list: &CopyList) -> Table {
    let columns = [
        ("COPY", "ID"),
        ("KIND", "Kind"),
        ("PLACE", "Place"),
        ("TIME", "Time"),
        ("SIZE", "Size"),
        ("NOTE", "Note"),
    ];
    let mut table = Table::of(&columns, &[]);
    let newest = list.replacement();
    for copy in &list.copies {
        let note = match &copy.unavailable {
            Some(why) => why,
            None if copy.misdated => "dated by a wrong clock",
            None if Some(copy) == newest => "newest available",
            None if copy.newer => "may have writes that the current copy lacks",
            None => "",
        };
        let place = if copy.kind == CopyKind::Snapshot { "repository" } else { &copy.node };
        table.row(vec![
            if copy.id.is_empty() { "-".to_owned() } else { copy.id.clone() },
            copy.kind.to_string(),
            place.to_owned(),
            copy.time.map_or("N/A".to_owned(), utc),
            copy.size.map_or("N/A".to_owned(), |bytes| size(bytes as i64)),
            note.to_owned(),
        ]);
    }
    table
}
