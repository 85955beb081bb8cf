//! External networks that a plain `docker network create NAME` has made, as the instructions of
//! many projects say. Such a bridge belongs to one node, and services cannot join it.
//!
//! An unused one without special settings is replaced by an attachable overlay, which single
//! containers can join as well. Any other is rejected before anything changes.

use super::Output;
use crate::{
    client::Client,
    commands::query,
    error::{CliError, CliResult},
    text::{at, escape},
};
use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_bind_mounts::NodeId;
use shoal_model::{attachments, docker};
use shoal_stack_plan::Request;
use shoal_stackfile::TypedStack;
use std::collections::{BTreeMap, BTreeSet};

const PROJECT: &str = "com.docker.compose.project";

/// The bridges that a deployment replaces.
pub(super) struct Bridges(Vec<Replacement>);

struct Replacement {
    bridge: Network,
    overlay: Network,
}

/// A network as the API shows it, and the request that creates it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Network {
    #[serde(skip_serializing)]
    id: String,
    #[serde(skip_serializing)]
    scope: String,
    name: String,
    driver: String,
    internal: bool,
    attachable: bool,
    #[serde(rename = "EnableIPv6")]
    enable_ipv6: bool,
    #[serde(rename = "IPAM")]
    ipam: Option<docker::Ipam>,
    options: Option<BTreeMap<String, String>>,
    labels: Option<BTreeMap<String, String>>,
}

impl Bridges {
    pub(super) async fn find(
        client: &Client,
        request: &Request,
        manager: &NodeId,
    ) -> CliResult<Bridges> {
        let stack = &request.stack;
        let adoption = request.adoption.as_ref().filter(|adoption| adoption.node == *manager);
        let attached = stack.services.values().flat_map(|service| attachments(&service.spec));
        let mut used: BTreeSet<&str> =
            attached.filter_map(|network| network.target.as_deref()).collect();
        used.retain(|name| !["host", "bridge", "none"].contains(name));
        let mut networks: Vec<Network> = client.get("/networks").await?;
        networks.retain(|it| it.scope == "local" && used.contains(it.name.as_str()));
        let mut replacements = Vec::new();
        for bridge in networks {
            let own = stack.networks.values().find(|it| it.name == bridge.name);
            let mut users = bridge.users(client).await?;
            let project = bridge.labels.as_ref().and_then(|labels| labels.get(PROJECT));
            let obstacle = match project {
                // The takeover removes the network.
                Some(project)
                    if own.is_some()
                        && adoption.is_some_and(|adoption| adoption.project == *project) =>
                {
                    users.retain(|user| user["Labels"][PROJECT] != *project);
                    let Some(other) = users.first().map(name_of) else { continue };
                    Some(format!(
                        "{other} is not part of the project: `shoal network disconnect {} {other}`",
                        bridge.name
                    ))
                }
                Some(project) if own.is_some() && !users.is_empty() => Some(format!(
                    "To stop the Compose project {project} and continue with its data: `{} --take-over={}`",
                    request.command,
                    shell_words::quote(project)
                )),
                _ => bridge.obstacle(&users, own.is_some()),
            };
            if let Some(obstacle) = obstacle {
                let text =
                    format!("it exists only on one node, so services cannot join it. {obstacle}");
                return Err(CliError::io(format!("network {}", bridge.name), text));
            }
            let overlay = Network {
                driver: "overlay".to_owned(),
                attachable: true,
                ipam: bridge.ipam.clone().filter(|_| bridge.is_subnet_chosen(stack)),
                ..bridge.clone()
            };
            replacements.push(Replacement { bridge, overlay });
        }
        Ok(Bridges(replacements))
    }

    /// The requests that create the overlays.
    pub(super) fn overlays(&self) -> impl Iterator<Item = docker::NetworkCreateRequest> {
        self.0.iter().map(|Replacement { overlay, .. }| docker::NetworkCreateRequest {
            name: overlay.name.clone(),
            driver: Some(overlay.driver.clone()),
            internal: Some(overlay.internal),
            attachable: Some(overlay.attachable),
            enable_ipv6: Some(overlay.enable_ipv6),
            ipam: overlay.ipam.clone(),
            labels: overlay.labels.clone().map(FromIterator::from_iter),
            ..Default::default()
        })
    }

    pub(super) fn show(&self, output: &Output) {
        self.0.iter().for_each(|replacement| output.step(format!("Would replace {replacement}")));
    }

    pub(super) async fn replace(&self, client: &Client, output: &Output) -> CliResult<()> {
        for replacement @ Replacement { bridge, overlay } in &self.0 {
            output.step(format!("Replacing {replacement}"));
            client.delete(&format!("/networks/{}", escape(&bridge.id))).await?;
            if let Err(error) = client.post("/networks/create", overlay).await {
                if let Err(error) = client.post("/networks/create", bridge).await {
                    output.warn(format!("cannot restore the bridge {}: {error}", bridge.name));
                }
                return Err(CliError::io(format!("network {}", bridge.name), error));
            }
        }
        Ok(())
    }
}

impl std::fmt::Display for Replacement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let subnet = if self.overlay.ipam.is_some() { "the same" } else { "a new" };
        let name = &self.bridge.name;
        write!(f, "the unused bridge network {name} by an attachable overlay with {subnet} subnet")
    }
}

impl Network {
    async fn users(&self, client: &Client) -> CliResult<Vec<Value>> {
        let filter = query(&json!({ "network": { &self.name: true } }));
        client.get(&format!("/containers/json?all=1&{filter}")).await
    }

    /// What the user has to do, unless the network can be replaced.
    fn obstacle(&self, users: &[Value], is_of_stack: bool) -> Option<String> {
        let name = &self.name;
        let users = Vec::from_iter(users.iter().map(name_of));
        let is_plain = self.driver == "bridge" && self.options.iter().all(BTreeMap::is_empty);
        if is_plain && users.is_empty() && !is_of_stack {
            return None;
        }
        let each = |verb: &str| {
            Vec::from_iter(users.iter().map(|user| format!("shoal network {verb} {name} {user}")))
        };
        let mut commands = each("disconnect");
        commands.push(format!("shoal network rm {name}"));
        if is_of_stack {
            return Some(format!("Remove it: `{}`", commands.join(" && ")));
        }
        if self.driver != "bridge" {
            return Some(format!(
                "Remove it, create it on each node with `--config-only` as {name}-config, and run \
                 `shoal network create -d {} --scope swarm --config-from {name}-config {name}`",
                self.driver
            ));
        }
        let internal = if self.internal { " --internal" } else { "" };
        commands.push(format!("shoal network create -d overlay --attachable{internal} {name}"));
        commands.extend(each("connect"));
        Some(format!("Replace it by an overlay: `{}`", commands.join(" && ")))
    }

    /// Whether the subnet matters. One from the default pools is given up unless the stack names an
    /// address in it, since the bridges of other nodes get the same ones.
    fn is_subnet_chosen(&self, stack: &TypedStack) -> bool {
        let first = self.ipam.iter().flat_map(|ipam| ipam.config.iter().flatten()).next();
        let subnet = first.and_then(|config| config.subnet.as_ref()?.parse().ok());
        let Some(IpNetwork::V4(subnet)) = subnet else { return false };
        let is_of_pools = matches!(
            (subnet.ip().octets(), subnet.prefix()),
            ([172, 17..=31, ..], 16) | ([192, 168, ..], 20)
        );
        let text =
            json!(Vec::from_iter(stack.services.values().map(|service| &service.spec))).to_string();
        let mut words = text.split(|c: char| !c.is_ascii_digit() && c != '.');
        !is_of_pools || words.any(|word| word.parse().is_ok_and(|it| subnet.contains(it)))
    }
}

fn name_of(container: &Value) -> &str {
    at(container, "/Names/0").trim_start_matches('/')
}
