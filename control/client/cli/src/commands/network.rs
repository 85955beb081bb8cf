//! `network`.
use super::{confirmed, each, filters, format_of, guests, inspect, network_spec, prune};
use crate::{
    args::{Listing, NetworkCommand},
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{at, escape, go_time, id, labels, sort_by_name},
};
use serde_json::{Value, json};

pub(crate) async fn run(client: &Client, command: NetworkCommand) -> CliResult<()> {
    match command {
        NetworkCommand::Connect(connect) => {
            let request = network_spec::connection(&connect).map_err(CliError::usage)?;
            let path = format!("/networks/{}/connect", escape(&connect.network));
            client.post(&path, &request).await.map(|_| ())
        }
        NetworkCommand::Create(create) => {
            let request = network_spec::creation(&create).map_err(CliError::usage)?;
            let created: Value = client.post_json("/networks/create", &request).await?;
            println!("{}", at(&created, "/Id"));
            Ok(())
        }
        NetworkCommand::Disconnect { network, container, force } => {
            let request = json!({ "Container": container, "Force": force });
            let path = format!("/networks/{}/disconnect", escape(&network));
            client.post(&path, &request).await.map(|_| ())
        }
        NetworkCommand::Ls { listing, no_trunc } => ls(client, listing, no_trunc).await,
        NetworkCommand::Inspect { networks, verbose, shown } => {
            let verbose = if verbose { "?verbose=true" } else { "" };
            let path = |n: &str| format!("/networks/{}{verbose}", escape(n));
            inspect::several(client, &networks, shown.format.as_deref(), path).await
        }
        NetworkCommand::Rm { networks, force } => {
            each(&networks, async |network| remove(client, network, force).await).await
        }
        NetworkCommand::Invite { network, name, duration, endpoint } => {
            guests::invite(client, network, name, duration, endpoint).await
        }
        NetworkCommand::Guests(shown) => guests::list(client, shown.format.as_deref()).await,
        NetworkCommand::Revoke { names } => {
            each(&names, async |name| guests::revoke(client, name).await).await
        }
        NetworkCommand::Prune(prune) => prune::networks(client, &prune).await,
    }
}

/// Docker's question before the routing mesh's network is removed.
const INGRESS: &str = "WARNING! Before removing the routing-mesh network, make sure all the nodes in your swarm run the same docker engine version. Otherwise, removal may not be effective and functionality of newly create ingress networks will be impaired.\nAre you sure you want to continue?";

async fn remove(client: &Client, network: &str, force: bool) -> CliResult<()> {
    let path = format!("/networks/{}", escape(network));
    // An error here is reported by the removal itself.
    let found: Value = client.get(&path).await.unwrap_or_default();
    if found["Ingress"] == true && !confirmed(INGRESS) {
        return Ok(());
    }
    match client.delete(&path).await {
        Err(e) if force && e.is_not_found() => return Ok(()),
        removed => removed?,
    };
    println!("{network}");
    Ok(())
}

async fn ls(client: &Client, listing: Listing, full: bool) -> CliResult<()> {
    let mut networks: Vec<Value> =
        client.get(&format!("/networks?{}", filters(&listing.filter)?)).await?;
    sort_by_name(&mut networks, "/Name");
    if listing.quiet {
        networks.iter().for_each(|n| println!("{}", id(at(n, "/Id"), full)));
        return Ok(());
    }
    let mut table = Table::of(
        &[("NETWORK ID", "ID"), ("NAME", "Name"), ("DRIVER", "Driver"), ("SCOPE", "Scope")],
        &["CreatedAt", "Internal", "IPv4", "IPv6", "Labels"],
    );
    for n in &networks {
        let text = |pointer| at(n, pointer).to_owned();
        let flag = |key: &str| n[key].as_bool().unwrap_or(false).to_string();
        let cells = vec![
            id(at(n, "/Id"), full),
            text("/Name"),
            text("/Driver"),
            text("/Scope"),
            go_time(at(n, "/Created")),
            flag("Internal"),
            flag("EnableIPv4"),
            flag("EnableIPv6"),
            labels(n, "/Labels"),
        ];
        table.row_with_labels(cells, &n["Labels"]);
    }
    table.print_as(format_of(client, &listing.format, "networksFormat"))
}
