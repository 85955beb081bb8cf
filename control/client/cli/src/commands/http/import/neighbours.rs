//! What other services rely on: Traefik's addresses, its name in their policies, its files. Pure.
use super::plan::Plan;
use crate::text::{at, list};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use ipnetwork::IpNetwork;
use serde_json::Value;
use shoal_model::{OUTSIDE, ServiceOptions};
use shoal_routes::{Challenge, RouteTable, Server};
use std::{collections::BTreeSet, net::IpAddr};

/// The cluster's objects, as the API lists them.
pub(super) struct Cluster {
    pub(super) services: Vec<Value>,
    pub(super) networks: Vec<Value>,
    pub(super) configs: Vec<Value>,
}

impl Cluster {
    /// A service's attachments, each with its network.
    pub(super) fn networks_of<'a>(
        &'a self,
        service: &'a Value,
    ) -> impl Iterator<Item = (&'a Value, &'a Value)> {
        attachments(service).filter_map(|attachment| {
            let is_it = |network: &&Value| {
                [&network["Id"], &network["Name"]].contains(&&attachment["Target"])
            };
            Some((attachment, self.networks.iter().find(is_it)?))
        })
    }

    /// A service's variables, arguments and configs: what each is called, and its text.
    fn settings_of(&self, service: &Value) -> Vec<(String, String)> {
        let spec = container(service);
        let texts = |key| list(spec, key).iter().filter_map(Value::as_str);
        let variables = texts("/Env")
            .filter_map(|whole| Some((whole.split_once('=')?.0.to_owned(), whole.to_owned())));
        let command = Vec::from_iter(texts("/Command").chain(texts("/Args"))).join("\n");
        let configs = list(spec, "/Configs").iter().filter_map(|given| {
            let config = self.configs.iter().find(|config| config["ID"] == given["ConfigID"])?;
            let text = String::from_utf8(BASE64_STANDARD.decode(at(config, "/Spec/Data")).ok()?);
            Some((format!("the config {}", at(config, "/Spec/Name")), text.ok()?))
        });
        variables.chain([("the command".to_owned(), command)]).chain(configs).collect()
    }
}

/// Adds to the plan what other services would miss.
pub(super) fn judge(plan: &mut Plan, traefik: &Value, cluster: &Cluster, table: &RouteTable) {
    let others = cluster.services.iter().filter(|service| service["ID"] != traefik["ID"]);
    let routed = others.clone().filter(|service| table.networks.contains_key(at(service, "/ID")));
    let routed = Vec::from_iter(routed);
    addresses(plan, traefik, cluster, &routed);
    plan.stops.extend(routed.iter().filter_map(|service| policy(service, traefik)));
    plan.notes.extend(others.filter_map(|service| shared_files(service, traefik)));
    inner_servers(plan, traefik, cluster);
    let own = table.routers.iter().filter(|router| router.origin == at(traefik, "/Spec/Name"));
    let own = BTreeSet::from_iter(own.filter_map(|router| router.pool.as_ref()));
    let is_traefik = |server: &Server| matches!(server, Server::Tasks { service, .. } if service == at(traefik, "/ID"));
    for (name, pool) in &table.pools {
        if !own.contains(name) && pool.servers.iter().any(is_traefik) {
            plan.notes.push(format!(
                "{name} leads to Traefik's own tasks: point it at the service behind them"
            ));
        }
    }
}

pub(super) fn container(service: &Value) -> &Value {
    &service["Spec"]["TaskTemplate"]["ContainerSpec"]
}

pub(super) fn options(service: &Value) -> ServiceOptions {
    let labels = serde_json::from_value(service["Spec"]["Labels"].clone());
    ServiceOptions::from_accepted_labels(&labels.unwrap_or_default())
}

fn attachments(service: &Value) -> impl Iterator<Item = &Value> {
    list(service, "/Spec/TaskTemplate/Networks").iter().chain(list(service, "/Spec/Networks"))
}

fn is_called(service: &Value, name: &str) -> bool {
    let aliases =
        attachments(service).flat_map(|one| list(one, "/Aliases")).filter_map(Value::as_str);
    let name = name.strip_prefix("tasks.").unwrap_or(name);
    aliases.chain([at(service, "/Spec/Name")]).any(|own| own.eq_ignore_ascii_case(name))
}

fn subnets(network: &Value) -> impl Iterator<Item = IpNetwork> {
    list(network, "/IPAM/Config").iter().filter_map(|range| at(range, "/Subnet").parse().ok())
}

/// Applications believe forwarding headers only of the addresses that they were told.
fn addresses(plan: &mut Plan, traefik: &Value, cluster: &Cluster, routed: &[&Value]) {
    let old =
        Vec::from_iter(cluster.networks_of(traefik).flat_map(|(_, network)| subnets(network)));
    let ingress = cluster.networks.iter().filter(|network| network["Ingress"] == true);
    let Some(new) = ingress.flat_map(subnets).find(IpNetwork::is_ipv4) else { return };
    if old.is_empty() {
        return;
    }
    let shown = Vec::from_iter(old.iter().map(IpNetwork::to_string)).join(", ");
    plan.notes.push(format!(
        "the proxy calls tasks from addresses in {new} (ingress), not in {shown}: first add that \
         subnet to the trusted proxies of applications"
    ));
    let is_old =
        |one: &IpNetwork| old.iter().any(|old| old.contains(one.ip()) || one.contains(old.ip()));
    let is_new = |one: &IpNetwork| one.prefix() <= new.prefix() && one.contains(new.ip());
    let names_traefik = |line: &str| {
        let line = line.to_ascii_lowercase();
        ["trust", "proxies", "real_ip", "forwarded"].iter().any(|sign| line.contains(sign))
            && words(&line).any(|word| is_called(traefik, word))
    };
    for service in routed {
        for (place, text) in cluster.settings_of(service) {
            let prefixes = Vec::from_iter(words(&text).filter_map(|word| word.parse().ok()));
            if !prefixes.iter().any(is_new)
                && (prefixes.iter().any(is_old) || text.lines().any(names_traefik))
            {
                let name = at(service, "/Spec/Name");
                plan.notes
                    .push(format!("{name}: {place} seems to name Traefik's address: add {new}"));
            }
        }
    }
    for (name, point) in &plan.settings.entry_points {
        if let Some(one) = point.trusted.iter().find(|one| one.prefix() > 0 && is_old(one)) {
            plan.notes.push(format!(
                "entry point {name} trusts {one}, but a container such as a tunnel comes from its \
                 node's address: add those to `shoal http enable --trusted`"
            ));
        }
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"./-_".contains(c))
}

/// A policy that admits Traefik by its name keeps the proxy out.
fn policy(service: &Value, traefik: &Value) -> Option<String> {
    let (options, traefik) = (options(service), at(traefik, "/Spec/Name"));
    let entries = options.policy().filter(|all| !all.iter().any(|entry| entry == OUTSIDE))?;
    let (label, _) =
        options.named().find(|(_, name)| options.candidates(name).any(|one| one == traefik))?;
    let (name, entries) = (at(service, "/Spec/Name"), entries.join(","));
    Some(format!(
        "the policy of {name} admits {traefik}, and the proxy is {OUTSIDE}, like clients of published \
         ports: `shoal service update --label-add '{label}={entries},{OUTSIDE}' {name}`"
    ))
}

/// Mail servers read their certificates from `acme.json`, and guards read the access log.
fn shared_files(service: &Value, traefik: &Value) -> Option<String> {
    let written =
        list(container(traefik), "/Mounts").iter().filter(|mount| mount["ReadOnly"] != true);
    let mut written = written.map(|mount| at(mount, "/Source")).filter(|source| {
        !source.is_empty()
            && ![".sock", "/localtime", "/timezone"].iter().any(|end| source.ends_with(end))
    });
    let read = list(container(service), "/Mounts")
        .iter()
        .map(|mount| std::path::Path::new(at(mount, "/Source")));
    let source = written.find(|source| read.clone().any(|path| path.starts_with(source)))?;
    Some(format!(
        "{} shares {source} with Traefik: no renewed certificate and no log gets there any more",
        at(service, "/Spec/Name")
    ))
}

/// Managers order from their hosts, which know neither names nor addresses of the cluster's networks.
fn inner_servers(plan: &mut Plan, traefik: &Value, cluster: &Cluster) {
    let overlays = || cluster.networks_of(traefik).filter(|(_, on)| at(on, "/Driver") == "overlay");
    let is_inner = |host: &str| match host.parse::<IpAddr>() {
        Ok(address) => {
            host == "127.0.0.11"
                || overlays().flat_map(|(_, on)| subnets(on)).any(|subnet| subnet.contains(address))
        }
        Err(_) => cluster.services.iter().any(|service| is_called(service, host)),
    };
    for (name, resolver) in &plan.settings.resolvers {
        let provider = match &resolver.challenge {
            Challenge::Rfc2136 { server, .. } => Some(server),
            Challenge::Cloudflare { api, .. } => api.as_ref(),
            _ => None,
        };
        let servers = resolver.directory.iter().chain(provider).chain(&resolver.name_servers);
        let mut hosts =
            servers.filter_map(|url| url.rsplit("://").next()?.split([':', '/']).next());
        if let Some(host) = hosts.find(|host| is_inner(host)) {
            plan.stops.push(format!("resolver {name} cannot order, since only containers reach {host}: publish its port, \
                 and name a node by `shoal http resolver add {name}`"));
        }
    }
}
