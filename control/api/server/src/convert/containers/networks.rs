//! `NetworkSettings` of containers.
use super::{ContainerView, config, network_mode};
use crate::{api_version::ApiVersion, convert::derived_id};
use serde_json::{Map, Value, json};
use shoal_common::short_id;
use shoal_containers::{AttachedNetwork, ContainerInfo};
use shoal_network::{Endpoint, EndpointNetwork, endpoint_id};
use std::net::IpAddr;

/// From this version on, `Aliases` has only what a client has asked for; `DNSNames` has all names.
const HAS_DNS_NAMES: ApiVersion = ApiVersion(1, 45);

/// `NetworkSettings`. It has the fields of the default bridge, too.
pub(super) fn settings(view: &ContainerView, version: ApiVersion) -> Value {
    let mut networks = view.networks();
    if version < HAS_DNS_NAMES && view.request().is_some() {
        for (_, network) in networks.iter_mut().filter(|(name, _)| !is_default(name)) {
            // All names but the container's own.
            let names = network["DNSNames"].as_array();
            if let Some(names) = names.map(|names| names.iter().skip(1).cloned().collect()) {
                network["Aliases"] = Value::Array(names);
            }
        }
    }
    let of_process = || view.info.pid.map(|pid| format!("/proc/{pid}/ns/net"));
    let netns = view.endpoint.as_ref().map(|endpoint| endpoint.netns.display().to_string());
    let netns = netns.or_else(of_process).unwrap_or_default();
    let id = if netns.is_empty() { String::new() } else { derived_id(&view.info.id) };
    let mut out = json!({
        "Bridge": "",
        "SandboxID": id,
        "SandboxKey": netns,
        "Ports": view.port_map(false),
        "HairpinMode": false,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": null,
        "SecondaryIPv6Addresses": null,
    });
    let bridge = networks.get("bridge").cloned().unwrap_or_else(detached);
    for field in [
        "EndpointID",
        "Gateway",
        "GlobalIPv6Address",
        "GlobalIPv6PrefixLen",
        "IPAddress",
        "IPPrefixLen",
        "IPv6Gateway",
        "MacAddress",
    ] {
        out[field] = bridge[field].clone();
    }
    out["Networks"] = networks.into();
    out
}

/// `Networks`, by name.
pub(super) fn attachments(view: &ContainerView) -> Map<String, Value> {
    match view.request() {
        Some(request) => of_request(view, request),
        None => of_task(&view.info),
    }
}

/// Whether this is one of the networks without names of containers.
fn is_default(name: &str) -> bool {
    ["bridge", "host", "none"].contains(&name)
}

/// An attachment of a container that does not run.
fn detached() -> Value {
    json!({
        "IPAMConfig": null,
        "Links": null,
        "Aliases": null,
        "DriverOpts": null,
        "GwPriority": 0,
        "NetworkID": "",
        "EndpointID": "",
        "Gateway": "",
        "IPAddress": "",
        "MacAddress": "",
        "IPPrefixLen": 0,
        "IPv6Gateway": "",
        "GlobalIPv6Address": "",
        "GlobalIPv6PrefixLen": 0,
        "DNSNames": null,
    })
}

fn of_task(c: &ContainerInfo) -> Map<String, Value> {
    let one = |network: &AttachedNetwork| {
        let find = |v6: bool| network.addresses.iter().find(|a| a.address.is_ipv6() == v6);
        let [v4, v6] = [false, true].map(find);
        let mut out = detached();
        out["NetworkID"] = network.id.as_str().into();
        out["IPAddress"] = text(v4.map(|a| a.address)).into();
        out["IPPrefixLen"] = v4.map_or(0, |a| a.prefix).into();
        out["Gateway"] = text(v4.map(|a| a.gateway)).into();
        out["GlobalIPv6Address"] = text(v6.map(|a| a.address)).into();
        out["GlobalIPv6PrefixLen"] = v6.map_or(0, |a| a.prefix).into();
        out["IPv6Gateway"] = text(v6.map(|a| a.gateway)).into();
        out["Aliases"] = json!(network.aliases);
        out
    };
    c.spec.networks.iter().map(|(name, network)| (name.clone(), one(network))).collect()
}

/// The networks of a single container: those it is attached to, else those it asks for.
fn of_request(view: &ContainerView, request: &Value) -> Map<String, Value> {
    let mode = network_mode(&view.info.spec);
    let asked = &request["NetworkingConfig"]["EndpointsConfig"];
    let asked = asked.as_object().into_iter().flatten();
    let mut asked: Map<String, Value> =
        asked.map(|(name, settings)| (name.clone(), requested(settings))).collect();
    let Some(endpoint) = &view.endpoint else {
        if ["host", "none"].contains(&&*mode) {
            asked.insert(mode.into_owned(), detached());
        }
        for (name, network) in &mut asked {
            if let Some((id, _)) = view.network_names.iter().find(|(_, known)| *known == name) {
                network["NetworkID"] = id.as_str().into();
            }
        }
        return asked;
    };
    let mut out = Map::new();
    for network in &endpoint.networks {
        // The names are stored with the container when it starts.
        let id = &network.network_id;
        let stored = view.info.spec.networks.iter().find(|(_, attached)| attached.id == *id);
        let name = stored.map(|(name, _)| name).or_else(|| view.network_names.get(id));
        let name = name.unwrap_or(id);
        let mut shown = asked.get(name).cloned().unwrap_or_else(detached);
        attach(&mut shown, endpoint, network, &view.info.id);
        if !is_default(name) {
            shown["DNSNames"] = dns_names(view, network).into();
        }
        out.insert(name.clone(), shown);
    }
    out
}

/// What a client has asked for in a network.
fn requested(settings: &Value) -> Value {
    let mut out = detached();
    for field in ["IPAMConfig", "Links", "Aliases", "DriverOpts", "GwPriority", "MacAddress"] {
        if let Some(value) = settings.get(field) {
            out[field] = value.clone();
        }
    }
    out
}

fn attach(shown: &mut Value, endpoint: &Endpoint, network: &EndpointNetwork, container: &str) {
    let [a, b, c, d, e, f] = network.mac.unwrap_or(endpoint.mac);
    let (v6, prefix6) =
        network.v6.map_or((String::new(), 0), |(v6, prefix)| (v6.to_string(), prefix));
    shown["NetworkID"] = network.network_id.as_str().into();
    shown["EndpointID"] = endpoint_id(&network.network_id, container).into();
    shown["MacAddress"] = format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}").into();
    shown["IPAddress"] = network.v4.to_string().into();
    shown["IPPrefixLen"] = network.prefix.into();
    shown["Gateway"] = text(Some(network.gateway.into())).into();
    shown["GlobalIPv6Address"] = v6.into();
    shown["GlobalIPv6PrefixLen"] = prefix6.into();
    shown["IPv6Gateway"] = text(network.gateway6.map(IpAddr::V6)).into();
}

/// An address, or nothing. A plugin's network may have no gateway, which is an unspecified address.
fn text(ip: Option<IpAddr>) -> String {
    ip.filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()).unwrap_or_default()
}

/// All names of a container in a network, in Docker's order.
fn dns_names(view: &ContainerView, network: &EndpointNetwork) -> Vec<String> {
    let short = short_id(&view.info.id).to_owned();
    let aliases = network.aliases.iter().cloned();
    let all = [view.info.name.clone()].into_iter().chain(aliases);
    let mut names: Vec<String> = Vec::new();
    for name in all.chain([short, config::hostname(view)]) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}
