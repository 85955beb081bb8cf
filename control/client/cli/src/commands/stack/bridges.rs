//! Reads the local networks that a stack's services would join, and replaces one with an overlay.

use super::deployment::Deployment;
use crate::{
    client::Client,
    commands::query,
    error::{CliError, CliResult},
    text::{at, escape},
};
use serde_json::{Value, json};
use shoal_model::{
    docker::{Network, NetworkCreateRequest},
    gojson,
};
use shoal_stack_plan::{COMPOSE_PROJECT, LocalNetwork, NetworkUser, Request};

pub(super) async fn find(client: &Client, request: &Request) -> CliResult<Vec<LocalNetwork>> {
    let joined = request.joined_networks();
    let mut found = Vec::new();
    for listed in client.get::<Vec<Value>>("/networks").await? {
        let name = at(&listed, "/Name");
        if at(&listed, "/Scope") != "local" || !joined.contains(name) {
            continue;
        }
        let network: Network = gojson::from_value(&listed).map_err(CliError::bad_response)?;
        let settings = NetworkCreateRequest {
            name: name.to_owned(),
            driver: network.driver,
            internal: network.internal,
            attachable: network.attachable,
            enable_ipv6: network.enable_ipv6,
            ipam: network.ipam,
            options: network.options,
            labels: network.labels,
            ..NetworkCreateRequest::default()
        };
        let users = users(client, name).await?;
        found.push(LocalNetwork { id: at(&listed, "/Id").to_owned(), settings, users });
    }
    Ok(found)
}

async fn users(client: &Client, network: &str) -> CliResult<Vec<NetworkUser>> {
    let filter = query(&json!({ "network": { network: true } }));
    let containers: Vec<Value> = client.get(&format!("/containers/json?all=1&{filter}")).await?;
    let users = containers.iter().map(|container| NetworkUser {
        name: at(container, "/Names/0").trim_start_matches('/').to_owned(),
        project: container["Labels"][COMPOSE_PROJECT].as_str().map(str::to_owned),
    });
    Ok(users.collect())
}

/// Restores the bridge if the overlay cannot be created.
pub(super) async fn replace(
    Deployment { client, output, .. }: &Deployment<'_>,
    bridge: &LocalNetwork,
    overlay: &NetworkCreateRequest,
) -> CliResult<()> {
    client.delete(&format!("/networks/{}", escape(&bridge.id))).await?;
    let created = client.post("/networks/create", overlay).await;
    if created.is_err()
        && let Err(error) = client.post("/networks/create", &bridge.settings).await
    {
        output.warn(format!("cannot restore the bridge {}: {error}", bridge.settings.name));
    }
    created.map(drop)
}
