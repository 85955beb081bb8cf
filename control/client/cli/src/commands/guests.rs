//! `network invite|guests|revoke`, and `connect`.
#[cfg_attr(not(target_os = "linux"), path = "guests/elsewhere.rs")]
mod tunnel;

pub(super) use tunnel::{connect, invite};

use crate::{
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::escape,
};
use chrono::{DateTime, SecondsFormat};
use serde_json::json;
use shoal_model::{GUEST_PREFIX, Guest, api::GuestNode};

const PATH: &str = "/shoal/guests";
const NODES: &str = "/shoal/guest-nodes";

fn end(guest: &Guest) -> String {
    let time = guest.expires.map(|end| DateTime::from_timestamp_nanos(end.0));
    time.map_or("never".to_owned(), |time| time.to_rfc3339_opts(SecondsFormat::Secs, true))
}

pub(super) async fn list(client: &Client, format: Option<&str>) -> CliResult<()> {
    let columns = [
        ("NAME", "Name"),
        ("NETWORK", "Network"),
        ("ADDRESS", "Address"),
        ("NODE", "Node"),
        ("EXPIRES", "Expires"),
        ("STATE", "State"),
    ];
    let mut table = Table::of(&columns, &[]);
    for node in client.get::<Vec<GuestNode>>(NODES).await? {
        let host = &node.hostname;
        let guests: Vec<Guest> =
            client.at_node(&node.id)?.get(PATH).await.unwrap_or_else(|error| {
                eprintln!(
                    "WARNING: the guests of {host} are missing, {}: {error}",
                    json!(node.guests)
                );
                Vec::new()
            });
        for guest in guests {
            let (expires, address) = (end(&guest), guest.address.ip().to_string());
            let state = guest
                .endpoint
                .map_or("not connected".to_owned(), |from| format!("connected from {from}"));
            table.row(vec![
                guest.name,
                guest.network,
                address,
                host.to_owned(),
                expires,
                guest.error.unwrap_or(state),
            ]);
        }
    }
    table.print_as(format)
}

/// Asks the daemon's own node first, which needs no leader for that.
pub(super) async fn revoke(client: &Client, name: &str) -> CliResult<()> {
    let name = name.strip_prefix(GUEST_PREFIX).unwrap_or(name);
    let path = format!("{PATH}/{}", escape(name));
    let is_elsewhere = |outcome: &CliResult<_>| outcome.as_ref().is_err_and(CliError::is_not_found);
    let mut outcome = client.delete(&path).await;
    if is_elsewhere(&outcome) {
        let mut nodes: Vec<GuestNode> = client.get(NODES).await?;
        nodes.sort_by_key(|node| node.guests.iter().any(|guest| guest == name));
        while is_elsewhere(&outcome)
            && let Some(node) = nodes.pop()
        {
            outcome = client.at_node(&node.id)?.delete(&path).await;
        }
    }
    outcome.map(|_| println!("{name}"))
}
