//! Removes a project's own networks, or creates them again with their containers.
use super::{
    Journal,
    engine::{EngineApi, escape},
};
use crate::error::ApiError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_bind_mounts::takeover::Done;
use shoal_engines::PROJECT_LABEL;
use shoal_model::{engines::Engine, some_of};

/// What a request to create a network takes from its description.
const SETTINGS: [&str; 8] =
    ["Name", "Driver", "Internal", "Attachable", "EnableIPv6", "IPAM", "Options", "Labels"];
/// The same for a container's endpoint.
const ENDPOINT_SETTINGS: [&str; 4] = ["IPAMConfig", "Aliases", "Links", "DriverOpts"];

/// The request that creates a network as it was before the takeover.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct FormerNetwork(Value);

/// Adds the project's networks to the journal, except for those that other containers use.
pub(super) async fn note(
    api: &EngineApi,
    journal: &mut Journal,
    done: &mut Done,
) -> Result<(), ApiError> {
    if api.is_stopped() {
        return Ok(());
    }
    let containers = list(api, "/containers/json?all=1").await?;
    let is_own = |object: &Value| object["Labels"][PROJECT_LABEL] == *journal.orders.project;
    for network in list(api, "/networks").await? {
        let Some(name) = network["Name"].as_str() else { continue };
        if network["Scope"] != "local" || ["host", "none"].contains(&name) {
            continue;
        }
        let members = containers.iter().filter(|container| is_member(container, name));
        let (own, others): (Vec<_>, Vec<_>) = members.partition(|container| is_own(container));
        let others = others.iter().filter_map(|container| container["Names"][0].as_str());
        match some_of(others.map(|name| name.trim_start_matches('/'))) {
            None if is_own(&network) => {
                journal.networks.insert(name.to_owned(), FormerNetwork(pick(&network, &SETTINGS)));
            }
            Some(others) if !own.is_empty() => done.warnings.push(format!(
                "the stack is not on {}'s network {name}, so it has no contact with {others}",
                journal.orders.engine
            )),
            _ => {}
        }
    }
    Ok(())
}

pub(super) async fn remove(api: &EngineApi, journal: &Journal) -> Result<(), ApiError> {
    for name in journal.networks.keys() {
        let path = format!("/networks/{}", escape(name));
        // After an interruption, the name may be the stack's.
        if api.get(&path).await?.is_none_or(|network| network["Scope"] != "local") {
            continue;
        }
        // Docker's containers keep the missing network, which keeps them from starting by accident.
        if journal.orders.engine == Engine::Shoal {
            for id in journal.containers.keys() {
                if is_connected(api, id, name).await? == Some(true) {
                    api.post(&format!("{path}/disconnect"), json!({ "Container": id })).await?;
                }
            }
        }
        api.delete(&path).await?;
    }
    Ok(())
}

pub(super) async fn restore(api: &EngineApi, journal: &Journal) -> Result<(), ApiError> {
    for (name, FormerNetwork(request)) in &journal.networks {
        let path = format!("/networks/{}", escape(name));
        if api.get(&path).await?.is_none_or(|network| network["Scope"] != "local") {
            create(api, request).await?;
        }
        for container in journal.containers.values() {
            let Some(endpoint) = container.endpoints.get(name) else { continue };
            if is_connected(api, &container.id, name).await? == Some(false) {
                let settings = pick(endpoint, &ENDPOINT_SETTINGS);
                let request = json!({ "Container": container.id, "EndpointConfig": settings });
                api.post(&format!("{path}/connect"), request).await?;
            }
        }
    }
    Ok(())
}

/// The node learns a moment later that the stack's network with this name or subnet is gone.
async fn create(api: &EngineApi, request: &Value) -> Result<(), ApiError> {
    super::patiently(|| api.post("/networks/create", request.clone())).await
}

/// `None` if the container is gone.
async fn is_connected(api: &EngineApi, id: &str, network: &str) -> Result<Option<bool>, ApiError> {
    let container = api.get(&format!("/containers/{id}/json")).await?;
    Ok(container.map(|container| is_member(&container, network)))
}

fn is_member(container: &Value, network: &str) -> bool {
    container["NetworkSettings"]["Networks"].get(network).is_some()
}

async fn list(api: &EngineApi, path: &str) -> Result<Vec<Value>, ApiError> {
    match api.get(path).await? {
        Some(Value::Array(objects)) => Ok(objects),
        _ => Err(ApiError::internal(format!("the project's daemon returns no list for {path}"))),
    }
}

fn pick(object: &Value, keys: &[&str]) -> Value {
    keys.iter().map(|key| (*key, object[key].clone())).collect()
}
