//! Networks on which a service's access rules cannot apply, because their packets do not pass the
//! node's programs. Pure.
use crate::spec::network_of;
use shoal_labels::{ALLOW_CLIENTS, ALLOW_FROM, DENY_CLIENTS};
use shoal_model::{
    NodeNetwork, State, attachments,
    docker::{NetworkAttachmentConfig, ServiceSpec},
    host_mode_ports, publishes_ports,
};

/// A label that has no effect on one of its service's networks.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
#[error("label {label} has no effect on the network {network}, whose packets do not pass Shoal")]
pub struct PolicyGap {
    pub(crate) label: &'static str,
    network: String,
}

impl PolicyGap {
    /// What the user can do.
    pub const REMEDY: &str =
        "use an overlay network and publish ports, or remove the label and use a firewall";
}

/// The name of an attachment's network, if that is the host's, a macvlan, an ipvlan or a plugin's.
pub fn unfiltered_network<'a>(
    state: &'a State,
    attachment: &NetworkAttachmentConfig,
) -> Option<&'a str> {
    if NodeNetwork::of(attachment) == Some(NodeNetwork::Host) {
        return Some(NodeNetwork::Host.as_str());
    }
    Some(network_of(state, attachment).filter(|network| network.is_node_local())?.name())
}

/// Checks a specification. `id` is the service's, if it exists: it can still be changed with the
/// gaps that it has.
///
/// # Errors
/// With the first new gap.
pub fn check_policy_gaps(
    state: &State,
    id: Option<&str>,
    spec: &ServiceSpec,
) -> Result<(), PolicyGap> {
    let mut new = gaps(state, spec, attachments(spec));
    if let Some(present) = id.and_then(|id| state.services.get(id)) {
        let known = gaps(state, &present.spec, attachments(&present.spec));
        new.retain(|gap| !known.contains(gap));
    }
    new.into_iter().next().map_or(Ok(()), Err)
}

/// The labels of a service that say who may connect.
pub(crate) fn access_labels(spec: &ServiceSpec) -> impl Iterator<Item = &'static str> {
    let all = [ALLOW_FROM, ALLOW_CLIENTS, DENY_CLIENTS].into_iter();
    all.filter(|label| spec.labels.as_ref().is_some_and(|labels| labels.contains_key(*label)))
}

/// The gaps of a service's tasks that are on these networks.
pub(crate) fn gaps(
    state: &State,
    spec: &ServiceSpec,
    networks: &[NetworkAttachmentConfig],
) -> Vec<PolicyGap> {
    let mut gaps = Vec::new();
    for network in networks.iter().filter_map(|attachment| unfiltered_network(state, attachment)) {
        // Lists of clients concern only published ports, which work beside a macvlan network.
        let has_ports = network != NodeNetwork::Host.as_str()
            && (publishes_ports(spec) || !host_mode_ports(spec).is_empty());
        let ignored = access_labels(spec).filter(|label| *label == ALLOW_FROM || !has_ports);
        gaps.extend(ignored.map(|label| PolicyGap { label, network: network.to_owned() }));
    }
    gaps
}
