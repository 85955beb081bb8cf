//! `network invite|guests|revoke`, and `connect`.
use crate::{
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{self, at, escape, number},
};
use chrono::{DateTime, SecondsFormat};
use serde_json::Value;
use shoal_guests::{Connection, Invitation, Key};
use shoal_model::{GUEST_PREFIX, Guest, GuestRequest, gojson};
use std::{fs, net::Ipv6Addr, path::Path};
use tokio::signal::unix::{SignalKind, signal};
use zeroize::Zeroizing;

const PATH: &str = "/shoal/guests";
const NODES: &str = "/shoal/guest-nodes";

pub(super) async fn invite(
    client: &Client,
    network: String,
    name: String,
    duration: i64,
    endpoint: Option<String>,
) -> CliResult<()> {
    let duration = duration.try_into().map_err(|_| CliError::usage("--for is negative"))?;
    let key = Key::random();
    let request =
        GuestRequest { network, name, public_key: key.public().text().to_string(), duration };
    let answer: Value = client.post_json(PATH, &request).await?;
    let guest: Guest = gojson::from_value(&answer["Guest"]).map_err(CliError::bad_response)?;
    let (host, port) =
        (endpoint.as_deref().unwrap_or(at(&answer, "/NodeAddr")), number(&answer, "/Port"));
    let endpoint = match host.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => format!("[{address}]:{port}"),
        Err(_) if host.contains(':') => host.to_owned(),
        Err(_) => format!("{host}:{port}"),
    };
    let (name, network) = (&guest.name, &guest.network);
    eprintln!(
        "{name} is invited to {network}; expires: {}. Firewalls must admit UDP to {endpoint}.",
        end(&guest)
    );
    let peer = at(&answer, "/NodeKey").parse().map_err(CliError::bad_response)?;
    // Many systems ask for a name without a dot only within a search domain.
    let domain = guest.search_domain.as_ref().unwrap_or(network);
    let dns = vec![guest.name_server.to_string(), domain.clone()];
    if guest.internal {
        eprintln!(
            "{network} is internal, so only `shoal connect` uses its name server, {}: with other \
             clients it would be the only one, and it knows no name outside.",
            guest.name_server
        );
    }
    print!("{}", *Invitation::new(key, guest.address, dns, peer, endpoint).text(guest.internal));
    Ok(())
}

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
    for node in client.get::<Vec<Value>>(NODES).await? {
        let host = at(&node, "/Hostname");
        let guests: Vec<Guest> =
            client.at_node(at(&node, "/ID"))?.get(PATH).await.unwrap_or_else(|error| {
                eprintln!("WARNING: the guests of {host} are missing, {}: {error}", node["Guests"]);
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
        let mut nodes: Vec<Value> = client.get(NODES).await?;
        nodes.sort_by_key(|node| text::list(node, "/Guests").iter().any(|guest| guest == name));
        while is_elsewhere(&outcome)
            && let Some(node) = nodes.pop()
        {
            outcome = client.at_node(at(&node, "/ID"))?.delete(&path).await;
        }
    }
    outcome.map(|_| println!("{name}"))
}

pub(super) async fn connect(file: &Path, with_dns: bool) -> CliResult<()> {
    let failed = |reason: String| CliError::io(file.display().to_string(), reason);
    let text = Zeroizing::new(fs::read_to_string(file).map_err(|error| failed(error.to_string()))?);
    let invitation: Invitation = text.parse().map_err(|error| failed(format!("{error:#}")))?;
    drop(text);
    let connected = async {
        let connection = Connection::open(invitation, with_dns).await?;
        println!(
            "Connected as {} by {}. Ctrl-C disconnects.",
            connection.address, connection.device
        );
        connection.run().await
    };
    let comes = async |kind| signal(kind).ok()?.recv().await;
    // The name servers are set back when the connection is dropped.
    tokio::select! {
        Err(error) = connected => Err(failed(format!("{error:#}"))),
        Some(()) = comes(SignalKind::interrupt()) => Ok(()),
        Some(()) = comes(SignalKind::terminate()) => Ok(()),
        Some(()) = comes(SignalKind::hangup()) => Ok(()),
    }
}
