//! External networks that a plain `docker network create NAME` has made, as the instructions of
//! many projects say. Such a bridge belongs to one node, and services cannot join it.
//!
//! An unused one without special settings is replaced by an attachable overlay, which single
//! containers can join as well. Any other is rejected before anything changes.
use crate::{Cluster, PlanError, Request, Step};
use ipnetwork::IpNetwork;
use serde_json::json;
use shoal_model::{NodeNetwork, attachments, docker::NetworkCreateRequest};
use shoal_stackfile::TypedStack;
use std::collections::BTreeSet;

/// The label that names the Compose project of a network or container.
pub const COMPOSE_PROJECT: &str = "com.docker.compose.project";

/// A network that only the responding manager has.
#[derive(Clone, PartialEq, Default, Debug)]
pub struct LocalNetwork {
    /// Its id.
    pub id: String,
    /// The request that would create it again.
    pub settings: NetworkCreateRequest,
    /// Its containers, including stopped ones.
    pub users: Vec<NetworkUser>,
}

/// A standalone container on a local network.
#[derive(Clone, PartialEq, Debug)]
pub struct NetworkUser {
    /// Its name.
    pub name: String,
    /// Its Compose project.
    pub project: Option<String>,
}

impl Request {
    /// The networks that services join, except the ones that every node has.
    pub fn joined_networks(&self) -> BTreeSet<&str> {
        let used = self.stack.services.values().flat_map(|service| attachments(&service.spec));
        let used = used.filter(|attachment| NodeNetwork::of(attachment).is_none());
        used.filter_map(|attachment| attachment.target.as_deref()).collect()
    }
}

pub(crate) fn plan(request: &Request, cluster: &Cluster) -> Result<Vec<Step>, PlanError> {
    let stack = &request.stack;
    let takeover =
        request.takeover.as_ref().filter(|takeover| takeover.node == cluster.survey.manager);
    let mut steps = Vec::new();
    for bridge in &cluster.local_networks {
        let name = &bridge.settings.name;
        let is_own = stack.networks.values().any(|network| network.name == *name);
        let project =
            bridge.settings.labels.as_ref().and_then(|labels| labels.get(COMPOSE_PROJECT));
        let remedy = match project {
            // The takeover removes the network.
            Some(project)
                if is_own
                    && takeover.is_some_and(|takeover| takeover.orders.project == *project) =>
            {
                let stranger =
                    bridge.users.iter().find(|user| user.project.as_ref() != Some(project));
                let Some(NetworkUser { name: other, .. }) = stranger else { continue };
                Some(format!(
                    "{other} is not part of the project: `shoal network disconnect {name} {other}`"
                ))
            }
            Some(project) if is_own && !bridge.users.is_empty() => Some(format!(
                "To stop the Compose project {project} and continue with its data: `{} --take-over={}`",
                request.command,
                shell_words::quote(project)
            )),
            _ => bridge.remedy(is_own),
        };
        tracing::debug!(network = name, ?remedy, "a service would join a local network");
        if let Some(remedy) = remedy {
            return Err(PlanError::LocalNetwork { name: name.clone(), remedy });
        }
        let overlay = NetworkCreateRequest {
            driver: Some("overlay".to_owned()),
            attachable: Some(true),
            ipam: if bridge.is_subnet_chosen(stack) { bridge.settings.ipam.clone() } else { None },
            ..bridge.settings.clone()
        };
        steps.push(Step::ReplaceBridge {
            bridge: Box::new(bridge.clone()),
            overlay: Box::new(overlay),
        });
    }
    Ok(steps)
}

impl LocalNetwork {
    /// What the user has to do, unless the network can be replaced.
    fn remedy(&self, is_of_stack: bool) -> Option<String> {
        let NetworkCreateRequest { name, driver, options, internal, .. } = &self.settings;
        let driver = driver.as_deref().unwrap_or("bridge");
        let users = Vec::from_iter(self.users.iter().map(|user| &user.name));
        let is_plain = driver == "bridge" && options.iter().flatten().next().is_none();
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
        if driver != "bridge" {
            return Some(format!(
                "Remove it, create it on each node with `--config-only` as {name}-config, and run \
                 `shoal network create -d {driver} --scope swarm --config-from {name}-config {name}`"
            ));
        }
        let internal = if *internal == Some(true) { " --internal" } else { "" };
        commands.push(format!("shoal network create -d overlay --attachable{internal} {name}"));
        commands.extend(each("connect"));
        Some(format!("Replace it by an overlay: `{}`", commands.join(" && ")))
    }

    /// Whether the subnet matters. One from the default pools is given up unless the stack names an
    /// address in it, since the bridges of other nodes get the same ones.
    fn is_subnet_chosen(&self, stack: &TypedStack) -> bool {
        let first = self.settings.ipam.iter().flat_map(|ipam| ipam.config.iter().flatten()).next();
        let subnet = first.and_then(|config| config.subnet.as_ref()?.parse().ok());
        let Some(IpNetwork::V4(subnet)) = subnet else { return false };
        let is_of_pools = matches!(
            (subnet.ip().octets(), subnet.prefix()),
            ([172, 17..=31, ..], 16) | ([192, 168, ..], 20)
        );
        let text =
            json!(Vec::from_iter(stack.services.values().map(|service| &service.spec))).to_string();
        let mut words = text.split(|c: char| !c.is_ascii_digit() && c != '.');
        !is_of_pools || words.any(|word| word.parse().is_ok_and(|address| subnet.contains(address)))
    }
}
