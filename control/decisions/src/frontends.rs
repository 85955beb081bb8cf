//! The names and addresses by which callers reach a service. Pure.
use crate::{fixed_addresses::on_network, spec::network_of};
use shoal_labels::{FrontendKind, GROUP, HTTP_PORTS, SECOND_NAME, asks_for_route};
use shoal_model::{
    FixedAddresses, Network, State, attachments, cluster_attachments, docker::ServiceSpec,
    host_mode_ports, publishes_ports, uses_vip,
};
use std::{collections::BTreeSet, net::IpAddr};

/// What a service requests on one of the cluster's networks.
#[derive(Debug)]
pub struct Frontend<'a> {
    /// The network.
    pub network: &'a Network,
    /// Its own name, its aliases, its group and its second name, in lower case.
    pub names: BTreeSet<String>,
    /// Its static addresses, which it may still be waiting for.
    pub fixed: Vec<IpAddr>,
}

/// The frontends of the service with this specification.
pub fn frontends<'a>(
    state: &'a State,
    spec: &'a ServiceSpec,
) -> impl Iterator<Item = Frontend<'a>> {
    let fixed = FixedAddresses::of(spec.labels.as_ref());
    attachments(spec).iter().filter_map(move |attachment| {
        let network = network_of(state, attachment)?;
        let added =
            [GROUP, SECOND_NAME].into_iter().filter_map(|label| spec.labels.as_ref()?.get(label));
        let names = spec.name.iter().chain(attachment.aliases.iter().flatten()).chain(added);
        Some(Frontend {
            network,
            names: names.map(|name| name.trim().to_ascii_lowercase()).collect(),
            fixed: on_network(&fixed, network).collect(),
        })
    })
}

/// The kinds of frontend that a service has itself. A canary or a group's member also serves at the
/// frontends of others.
pub(crate) fn frontend_kinds(spec: &ServiceSpec) -> Vec<FrontendKind> {
    let labels = || spec.labels.iter().flatten().map(|(name, _)| name.as_str());
    let has_network = cluster_attachments(spec) > 0;
    let has = |kind: &FrontendKind| match kind {
        FrontendKind::Vip => has_network && uses_vip(spec),
        FrontendKind::SecondName => labels().any(|name| name == SECOND_NAME),
        FrontendKind::TaskAddress => has_network,
        FrontendKind::PublishedPort => publishes_ports(spec),
        FrontendKind::HostPort => !host_mode_ports(spec).is_empty(),
        FrontendKind::MeshPort => labels().any(|name| name == HTTP_PORTS),
        FrontendKind::Route => {
            labels().any(|name| asks_for_route(name) || name.starts_with("traefik.tcp."))
        }
    };
    FrontendKind::ALL.into_iter().filter(has).collect()
}
