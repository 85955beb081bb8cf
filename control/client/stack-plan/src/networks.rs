//! Creates a stack's missing networks, and compares the existing ones with the file.
use crate::{Cluster, Plan, PlanError, Request, Step};
use shoal_model::{
    docker::{Ipam, IpamConfig, Network, NetworkCreateRequest},
    stack_in,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

impl Request {
    /// The networks that services use, and that neither the stack nor `cluster` has.
    pub fn unknown_networks(&self, cluster: &Cluster) -> BTreeSet<&str> {
        let own = BTreeSet::from_iter(self.stack.networks.values().map(|network| &*network.name));
        let names = self.joined_networks().into_iter();
        names.filter(|name| !own.contains(name) && !cluster.networks.contains_key(*name)).collect()
    }
}

pub(crate) fn plan(request: &Request, cluster: &Cluster, plan: &mut Plan) -> Result<(), PlanError> {
    if let Some(name) = request.unknown_networks(cluster).pop_first() {
        return Err(PlanError::MissingNetwork { name: name.to_owned() });
    }
    let stack = &request.stack;
    let recorded = cluster.revisions.iter().flat_map(|revision| &revision.content.networks);
    let recorded = BTreeMap::from_iter(recorded.rev().map(|network| (&network.name, network)));
    // Several keys of a file may name one network.
    let wanted =
        BTreeMap::from_iter(stack.networks.values().map(|network| (&network.name, network)));
    for (name, wanted) in wanted {
        plan.networks.push(wanted.clone());
        // A takeover removes the project's bridges.
        let stays = |network: &&Network| {
            request.takeover.is_none() || network.scope.as_deref() != Some("local")
        };
        let Some(present) = cluster.networks.get(name).filter(stays) else {
            plan.steps.push(Step::CreateNetwork(Box::new(wanted.clone())));
            continue;
        };
        if is_on(wanted.internal) && !is_on(present.internal) {
            plan.messages.warnings.push(format!(
                "the network {name} exists and is NOT internal, which cannot change: give it another name"
            ));
        }
        let is_own = stack_in(present.labels.as_ref()) == Some(stack.name.as_str());
        let mut fixed = differences(wanted, present, recorded.get(name).copied());
        let attachable = is_on(wanted.attachable);
        if attachable != is_on(present.attachable) {
            match &present.id {
                Some(id) if is_own => plan.steps.push(Step::SetAttachable {
                    name: name.clone(),
                    id: id.clone(),
                    attachable,
                }),
                _ if wanted.attachable.is_some() => fixed.push("attachable"),
                _ => {}
            }
        }
        if !fixed.is_empty() {
            plan.messages.warnings.push(format!(
                "the network {name} exists with other settings, so these are not applied: {}. To \
                 apply them, give the network another name",
                fixed.join(", ")
            ));
        }
    }
    Ok(())
}

/// The file's keys that differ, and that cannot change. The daemon adds defaults of its own, so only
/// the `recorded` request shows that the file has dropped a setting.
fn differences(
    wanted: &NetworkCreateRequest,
    present: &Network,
    recorded: Option<&NetworkCreateRequest>,
) -> Vec<&'static str> {
    let option = |key: &String| present.options.as_ref()?.get(key);
    let mut earlier = recorded.into_iter().flat_map(|request| request.options.iter().flatten());
    let has_other_options =
        wanted.options.iter().flatten().any(|(key, value)| option(key) != Some(value))
            || earlier.any(|(key, _)| {
                option(key).is_some()
                    && !wanted.options.iter().any(|options| options.contains_key(key))
            });
    let [wanted_labels, present_labels] = [&wanted.labels, &present.labels].map(|labels| {
        BTreeMap::from_iter(
            labels.iter().flatten().filter(|(name, _)| !name.starts_with("com.docker.")),
        )
    });
    let has_subnet =
        |config: &IpamConfig| subnets(present.ipam.as_ref()).any(|given| satisfies(given, config));
    let is_used = |config: &&IpamConfig| {
        is_on(wanted.enable_ipv6)
            || !config.subnet.as_ref().is_some_and(|subnet| subnet.contains(':'))
    };
    let names_ipv6 =
        wanted.enable_ipv6.is_some() || recorded.is_some_and(|request| is_on(request.enable_ipv6));
    let checks = [
        ("driver", wanted.driver.is_some() && wanted.driver != present.driver),
        ("driver_opts", has_other_options),
        ("enable_ipv6", names_ipv6 && is_on(wanted.enable_ipv6) != is_on(present.enable_ipv6)),
        ("internal", is_on(present.internal) && !is_on(wanted.internal)),
        ("ipam", !subnets(wanted.ipam.as_ref()).filter(is_used).all(has_subnet)),
        ("labels", wanted_labels != present_labels),
    ];
    checks.into_iter().filter_map(|(key, differs)| differs.then_some(key)).collect()
}

fn subnets(ipam: Option<&Ipam>) -> impl Iterator<Item = &IpamConfig> {
    ipam.into_iter().flat_map(|ipam| ipam.config.iter().flatten())
}

fn satisfies(present: &IpamConfig, wanted: &IpamConfig) -> bool {
    // One IPv6 address has many spellings.
    let parsed = |config: &IpamConfig| {
        let (address, length) = config.subnet.as_ref()?.split_once('/')?;
        address.parse::<IpAddr>().ok().zip(length.parse::<u8>().ok())
    };
    let reserved = |config: &IpamConfig| config.auxiliary_addresses.clone().unwrap_or_default();
    let is_same_subnet = match (parsed(present), parsed(wanted)) {
        // An unspecified address asks only for a size.
        (Some((address, size)), Some((any, wanted_size))) if any.is_unspecified() => {
            address.is_ipv4() == any.is_ipv4() && size == wanted_size
        }
        (present, wanted) => present == wanted,
    };
    is_same_subnet
        && (wanted.gateway.is_none() || wanted.gateway == present.gateway)
        && wanted.ip_range == present.ip_range
        && reserved(wanted) == reserved(present)
}

fn is_on(setting: Option<bool>) -> bool {
    setting == Some(true)
}
