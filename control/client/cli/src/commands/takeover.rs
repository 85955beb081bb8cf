//! `volume takeover`.
use super::{require_consent, volume_move::patiently};
use crate::{
    client::Client,
    error::{CliError, CliResult},
    text::{escape, utc},
};
use shoal_model::standby::StandbyStatus;
use std::time::Duration;
use tokio::time::sleep;

pub(super) const PATH: &str = "/shoal/standbys";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(client: &Client, volume: &str, force: bool) -> CliResult<()> {
    let mut all: Vec<StandbyStatus> = client.get(PATH).await?;
    all.retain(|pair| pair.state != "taken-over" && pair.volumes.iter().any(|name| name == volume));
    let pair = all.into_iter().min_by_key(|pair| pair.state == "copying");
    let pair = pair.ok_or_else(|| CliError::usage(format!("volume {volume} has no standby")))?;
    let warning = loss(&pair, volume).map_err(CliError::usage)?;
    if force {
        eprintln!("WARNING: {warning}");
    }
    require_consent(force, &warning)?;
    client.post_empty(&format!("{PATH}/{}/takeover", escape(volume))).await?;
    let mut shown = String::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let all: Vec<StandbyStatus> = patiently(async || client.get(PATH).await).await?;
        let now = all.into_iter().find(|now| now.id == pair.id).unwrap_or_default();
        let step = match now.state.as_str() {
            "taken-over" => break,
            "fencing" => {
                "waiting until the standby has stopped syncing and all leases have expired"
                    .to_owned()
            }
            "installing" if now.error.is_empty() => {
                format!("making the copy on {} the current one", now.standby)
            }
            "installing" => format!("trying again: {}", now.error),
            _ => {
                return Err(CliError::usage(
                    "the takeover is cancelled: the volume's node is back, or its service has changed",
                ));
            }
        };
        if step != shown {
            println!("{step}");
            shown = step;
        }
    }
    println!("The current copy of {} is the one on {}.", pair.volumes.join(", "), pair.standby);
    Ok(())
}

/// What a takeover gives up, or why there is none.
fn loss(pair: &StandbyStatus, volume: &str) -> Result<String, String> {
    let StandbyStatus { node, standby, .. } = pair;
    if pair.state == "copying" {
        return Err(format!(
            "{node} is up and has {volume}; a move loses no writes: `shoal volume move {volume} {standby}`"
        ));
    }
    let copied =
        pair.copied.ok_or_else(|| format!("{standby} reports no complete copy of {volume}"))?;
    let node = if node.is_empty() { "its former node" } else { node };
    let end = pair.down_since.map_or("on".to_owned(), |down| {
        format!("to {}, when {node} went down ({} s),", utc(down), down.since(copied).as_secs())
    });
    let rest = match pair.leased {
        true => "it also accepts writes until its lease expires, which the takeover waits for",
        false => "its task still runs and accepts writes: switch that host off first",
    };
    Ok(format!(
        "The writes to {} from {} {end} will be lost. If {node} is only cut off, {rest}.",
        pair.volumes.join(", "),
        utc(copied)
    ))
}
