//! `network invite` and `connect`, whose WireGuard is built only for Linux.
use super::{PATH, end};
use crate::{
    client::Client,
    error::{CliError, CliResult},
};
use shoal_guests::{Connection, Invitation, Key};
use shoal_model::{GuestRequest, api::InvitedGuest};
use std::{fs, net::Ipv6Addr, path::Path};
use tokio::signal::unix::{SignalKind, signal};
use zeroize::Zeroizing;

pub(crate) async fn invite(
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
    let InvitedGuest { guest, node_key, node_addr, port } =
        client.post_json(PATH, &request).await?;
    let host = endpoint.as_deref().unwrap_or(&node_addr);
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
    let peer = node_key.parse().map_err(CliError::bad_response)?;
    // Many systems ask for a name without a dot only within a search domain.
    let domain = guest.search_domain.as_ref().unwrap_or(network);
    let dns = vec![guest.name_server.to_string(), domain.clone()];
    if guest.internal {
        eprintln!(
            "{network} is internal, so only `shoal connect` uses its DNS server, {}: with other \
             clients it would be the only one, and it knows no name outside.",
            guest.name_server
        );
    }
    print!("{}", *Invitation::new(key, guest.address, dns, peer, endpoint).text(guest.internal));
    Ok(())
}

pub(crate) async fn connect(file: &Path, with_dns: bool) -> CliResult<()> {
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
