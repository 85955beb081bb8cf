//! `address`.
use super::each;
use crate::{
    args::AddressCommand,
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::escape,
};
use shoal_model::floating::AddressStatus;
use std::{net::IpAddr, time::Duration};
use tokio::time::{sleep, timeout};

const PATH: &str = "/shoal/addresses";
/// A cloud's command may take a minute.
const PATIENCE: Duration = Duration::from_secs(75);
/// Longer than a node takes to respond to new settings, so that no earlier failure is shown.
const POLL_INTERVAL: Duration = Duration::from_millis(1_500);

pub(super) async fn run(client: &Client, command: AddressCommand) -> CliResult<()> {
    match command {
        AddressCommand::Create { address, node_label, cloud } => {
            let label = escape(&node_label.unwrap_or_default());
            client
                .post_empty(&format!("{PATH}/{address}?node-label={label}&cloud={cloud}"))
                .await?;
            let held = timeout(PATIENCE, wait_for_holder(client, address.to_canonical())).await;
            held.unwrap_or_else(|_| Err(not_up(address, "no node has confirmed it")))
        }
        AddressCommand::Ls(shown) => list(client, shown.format.as_deref()).await,
        AddressCommand::Rm { addresses } => {
            each(&addresses, async |one| {
                client.delete(&format!("{PATH}/{}", escape(one))).await.map(|_| println!("{one}"))
            })
            .await
        }
    }
}

fn not_up(address: IpAddr, why: &str) -> CliError {
    CliError::io(format!("{address} is created, but is not up yet"), why)
}

async fn wait_for_holder(client: &Client, address: IpAddr) -> CliResult<()> {
    loop {
        sleep(POLL_INTERVAL).await;
        let all: Vec<AddressStatus> = client.get(PATH).await?;
        match all.into_iter().find(|one| one.address == address) {
            Some(AddressStatus { node: Some(node), candidates, .. }) => {
                println!("{node} holds {address}.");
                if candidates.is_empty() {
                    eprintln!("WARNING: no other node could take it over");
                }
                if client.get::<serde_json::Value>("/info").await?["Swarm"]["Managers"].as_u64()
                    < Some(3)
                {
                    eprintln!(
                        "WARNING: with fewer than three managers it does not move if one of them fails"
                    );
                }
                return Ok(());
            }
            Some(one) if !one.error.is_empty() => return Err(not_up(address, &one.error)),
            _ => {}
        }
    }
}

async fn list(client: &Client, format: Option<&str>) -> CliResult<()> {
    let columns = [
        ("ADDRESS", "Address"),
        ("NODE", "Node"),
        ("CANDIDATES", "Candidates"),
        ("NODE LABEL", "NodeLabel"),
        ("MODE", "Mode"),
        ("ERROR", "Error"),
    ];
    let mut table = Table::of(&columns, &[]);
    for one in client.get::<Vec<AddressStatus>>(PATH).await? {
        table.row(vec![
            one.address.to_string(),
            one.node.unwrap_or_default(),
            one.candidates.join(", "),
            one.node_label.unwrap_or_default(),
            if one.cloud { "cloud" } else { "lan" }.to_owned(),
            one.error,
        ]);
    }
    table.print_as(format)
}
