//! The names and addresses by which callers reach a service. Pure.
use crate::{fixed_addresses::on_network, spec::network_of};
use shoal_labels::{FrontendKind, GROUP, SECOND_NAME};
use shoal_model::{FixedAddresses, Network, State, attachments, docker::ServiceSpec, has_frontend};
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
        let own = spec.name.iter().chain(attachment.aliases.iter().flatten());
        let names = own.map(|name| name.trim().to_ascii_lowercase());
        let added =
            [GROUP, SECOND_NAME].into_iter().filter_map(|label| requested_name(spec, label));
        Some(Frontend {
            network,
            names: names.chain(added).collect(),
            fixed: on_network(&fixed, network).collect(),
        })
    })
}

/// The name that a label asks for, in lower case. Unlike [`shoal_model::ServiceOptions::added_names`],
/// it counts even if the service's check labels are invalid, so that access rules fail closed.
pub fn requested_name(spec: &ServiceSpec, label: &str) -> Option<String> {
    Some(spec.labels.as_ref()?.get(label)?.trim().to_ascii_lowercase())
}

/// The kinds of frontend that a service has itself.
pub(crate) fn frontend_kinds(spec: &ServiceSpec) -> Vec<FrontendKind> {
    FrontendKind::ALL.into_iter().filter(|kind| has_frontend(spec, *kind)).collect()
}
