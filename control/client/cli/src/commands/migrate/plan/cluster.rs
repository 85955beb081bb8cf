//! The steps for a swarm's nodes, networks, configs and secrets.
use super::{Content, Options, Plan, Step};
use crate::{
    commands::migrate::{
        service::{networks, references},
        side::{Side, hostname, named},
    },
    text::{at, list},
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Options of overlay networks that Shoal has, too.
const NETWORK_OPTIONS: [&str; 2] = ["encrypted", "com.docker.network.driver.mtu"];
/// Directory of secrets in a container.
const SECRETS: &str = "/run/secrets";

/// Everything that the plan of a cluster's objects depends on.
pub(super) struct Cluster<'a> {
    pub(super) daemons: &'a [Side],
    pub(super) swarm: &'a Side,
    pub(super) here: &'a Side,
    pub(super) options: &'a Options,
    /// The services that the user has named.
    pub(super) chosen: Option<&'a [&'a Value]>,
}

impl Cluster<'_> {
    pub(super) fn plan(&self, plan: &mut Plan, services: &[&Value]) {
        self.nodes(plan);
        self.networks(plan);
        self.configs(plan);
        let missing = self.secrets(plan);
        let mut images = BTreeSet::new();
        for service in services {
            let (name, spec) = (at(service, "/Spec/Name"), &service["Spec"]);
            match self.service(service, &missing, &plan.steps) {
                Ok(Some(moved)) => {
                    self.image(plan, spec, &mut images);
                    self.remarks(plan, service);
                    plan.steps.push(Step::Service(Box::new(moved)));
                }
                Ok(None) => {}
                Err(reason) => plan.left.push(format!("service {name}: {reason}")),
            }
        }
    }

    fn nodes(&self, plan: &mut Plan) {
        for node in &self.swarm.nodes {
            let name = hostname(node);
            let Some(present) = self.here.nodes.iter().find(|here| hostname(here) == name) else {
                plan.notes.push(format!(
                    "{name} is a node of Docker's swarm only: let it join, or its tasks run on the others"
                ));
                continue;
            };
            let (there, here) = (&node["Spec"]["Labels"], &present["Spec"]["Labels"]);
            let mut labels = BTreeMap::new();
            for (key, value) in there.as_object().into_iter().flatten() {
                match here.get(key) {
                    None => {
                        labels.insert(key.clone(), value.as_str().unwrap_or_default().to_owned());
                    }
                    Some(other) if other != value => plan.notes.push(format!(
                        "node {name} has a different value for the label {key} here, which is kept"
                    )),
                    Some(_) => {}
                }
            }
            if !labels.is_empty() {
                plan.steps.push(Step::Labels { node: name.to_owned(), labels });
            }
            if at(node, "/Spec/Availability") != at(present, "/Spec/Availability") {
                let there = at(node, "/Spec/Availability");
                plan.notes.push(format!("node {name} is {there} in Docker, and not here"));
            }
        }
    }

    /// Whether an object is used by one of the services that the user has named.
    fn is_used(&self, uses: impl Fn(&Value) -> bool) -> bool {
        self.chosen.is_none_or(|chosen| chosen.iter().any(|service| uses(&service["Spec"])))
    }

    fn networks(&self, plan: &mut Plan) {
        let mut taken: Vec<Subnet> = self.here.networks.iter().flat_map(subnets).collect();
        for network in &self.swarm.networks {
            let (id, name) = (at(network, "/Id"), at(network, "/Name"));
            if at(network, "/Driver") != "overlay"
                || network["Ingress"] == true
                || named(&self.here.networks, name).is_some()
                || !self.is_used(|spec| networks(spec).any(|target| target == id))
            {
                continue;
            }
            let mut options = network["Options"].as_object().cloned().unwrap_or_default();
            options.retain(|key, _| NETWORK_OPTIONS.contains(&key.as_str()));
            let own: Vec<Subnet> = subnets(network).collect();
            let free = own.iter().all(|subnet| taken.iter().all(|other| !subnet.overlaps(other)));
            let mut request = json!({
                "Name": name,
                "Driver": "overlay",
                "Attachable": network["Attachable"],
                "Internal": network["Internal"],
                "EnableIPv6": network["EnableIPv6"],
                "Labels": network["Labels"],
                "Options": options,
            });
            if free && !own.is_empty() {
                let config = own.iter().map(|subnet| json!({ "Subnet": subnet.text }));
                request["IPAM"] = json!({ "Config": config.collect::<Vec<_>>() });
                taken.extend(own);
            } else if !free {
                plan.notes.push(format!(
                    "network {name} gets another subnet: its own is in use here by another network"
                ));
            }
            plan.steps.push(Step::Network(request));
        }
    }

    fn configs(&self, plan: &mut Plan) {
        for config in &self.swarm.configs {
            let name = at(config, "/Spec/Name");
            if !self.is_used(|spec| references(spec, "config").any(|used| used == name)) {
                continue;
            }
            match named(&self.here.configs, name) {
                None => plan.steps.push(Step::Config(config["Spec"].clone())),
                Some(here) if here["Spec"]["Data"] != config["Spec"]["Data"] => plan
                    .notes
                    .push(format!("config {name} has different content here, which is kept")),
                Some(_) => {}
            }
        }
    }

    /// Returns the secrets whose content is not known, with the reason.
    fn secrets(&self, plan: &mut Plan) -> BTreeMap<String, String> {
        let mut missing = BTreeMap::new();
        for secret in &self.swarm.secrets {
            let name = at(secret, "/Spec/Name");
            if named(&self.here.secrets, name).is_some()
                || !self.is_used(|spec| references(spec, "secret").any(|used| used == name))
            {
                continue;
            }
            match self.content(secret) {
                Ok(content) => {
                    plan.steps.push(Step::Secret { spec: secret["Spec"].clone(), content });
                }
                Err(reason) => {
                    let advice = format!("{reason}: specify its content with --secret {name}=FILE");
                    plan.left.push(format!("secret {name}: {advice}"));
                    missing.insert(name.to_owned(), reason);
                }
            }
        }
        missing
    }

    /// Docker's API does not return contents of secrets, but containers have them.
    fn content(&self, secret: &Value) -> Result<Content, String> {
        let (id, name) = (at(secret, "/ID"), at(secret, "/Spec/Name"));
        if let Some(file) = self.options.secrets.get(name) {
            return Ok(Content::File(file.clone()));
        }
        if !at(secret, "/Spec/Templating/Name").is_empty() {
            return Err("it is a template, and containers have only the rendered result".to_owned());
        }
        for task in &self.swarm.tasks {
            let node = at(task, "/NodeID");
            let daemon = self.daemons.iter().position(|daemon| daemon.node_id == node);
            let used = list(task, "/Spec/ContainerSpec/Secrets").iter();
            let mut files = used.filter(|used| at(used, "/SecretID") == id);
            if let (Some(daemon), Some(file)) = (daemon, files.next()) {
                let path = match at(file, "/File/Name") {
                    path if path.starts_with('/') => path.to_owned(),
                    name => format!("{SECRETS}/{name}"),
                };
                let container = at(task, "/Status/ContainerStatus/ContainerID").to_owned();
                return Ok(Content::Container { daemon, container, path });
            }
        }
        Err("no container of the daemons given with --from has it".to_owned())
    }
}

/// An IPv4 subnet.
struct Subnet {
    text: String,
    first: u32,
    prefix: u32,
}

impl Subnet {
    fn parse(text: &str) -> Option<Subnet> {
        let (address, prefix) = text.split_once('/')?;
        let address: std::net::Ipv4Addr = address.parse().ok()?;
        let prefix = prefix.parse::<u32>().ok().filter(|prefix| *prefix <= 32)?;
        Some(Subnet { text: text.to_owned(), first: address.to_bits(), prefix })
    }

    fn overlaps(&self, other: &Subnet) -> bool {
        let host_bits = 32 - self.prefix.min(other.prefix);
        (self.first ^ other.first).checked_shr(host_bits).unwrap_or(0) == 0
    }
}

/// IPv4 subnets of a network.
fn subnets(network: &Value) -> impl Iterator<Item = Subnet> {
    let config = list(network, "/IPAM/Config").iter();
    config.filter_map(|config| Subnet::parse(at(config, "/Subnet")))
}
