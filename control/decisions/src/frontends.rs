//! The names and addresses by which callers reach a service. Pure.
use crate::{fixed_addresses::on_network, spec::network_of};
use shoal_labels::{GROUP, SECOND_NAME};
use shoal_model::{FixedAddresses, Network, State, attachments, docker::ServiceSpec};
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
