//! The names and addresses by which callers reach a service. Pure.
use crate::{fixed_addresses::on_network, spec::network_of};
use shoal_labels::{FrontendKind, GROUP, SECOND_NAME};
use shoal_model::{FixedAddresses, Network, State, attachments, docker::ServiceSpec, has_frontend};
use std::{collections::BTreeSet, net::IpAddr};

/// Top-level domains that are also likely names of networks. With all of them, almost any word would
/// cause a warning.
const COMMON_DOMAINS: [&str; 8] = ["ai", "app", "cloud", "com", "dev", "io", "net", "org"];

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

/// Warnings about public hosts that a service's names hide on networks such as `dev`. An update is
/// warned only about names that the `present` specification does not have.
pub fn hidden_domains(
    state: &State,
    present: Option<&ServiceSpec>,
    spec: &ServiceSpec,
) -> Vec<String> {
    let mut hidden = public_names(state, spec);
    if let Some(present) = present {
        hidden = &hidden - &public_names(state, present);
    }
    let warning = |name| {
        format!(
            "{name} will lead to this service on its network, and hide any public host with that \
             name: if containers need that host, use another name for the service or the network"
        )
    };
    hidden.iter().map(warning).collect()
}

/// Names with dots are left out: whoever gives a service such an alias means to replace the host.
fn public_names(state: &State, spec: &ServiceSpec) -> BTreeSet<String> {
    let mut public = BTreeSet::new();
    for Frontend { network, names, .. } in frontends(state, spec) {
        let domain = network.name().to_ascii_lowercase();
        let top = domain.rsplit_once('.').map_or(domain.as_str(), |(_, top)| top);
        if COMMON_DOMAINS.contains(&top) {
            // Public hosts have no underscores, unlike the services of a stack.
            let hosts = names.iter().filter(|name| !name.contains(['.', '_']));
            public.extend(hosts.map(|name| format!("{name}.{domain}")));
        }
    }
    public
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    #[test]
    fn only_a_new_name_below_a_common_public_domain_gets_a_warning() {
        let mut world = World::new();
        for (number, network) in ["dev", "example.com", "backend", "shop_dev"].iter().enumerate() {
            world.network(network, &format!("10.1.{number}.0/24"));
        }
        world.service("web", 1, &["dev", "example.com", "backend"], |_| {});
        world.service("api", 1, &["backend", "shop_dev"], |_| {});
        world.service("shop_db", 1, &["dev"], |_| {});
        let spec = |service| &world.of(service).spec;
        let hidden = |present, service| {
            let warnings = hidden_domains(&world.state, present, spec(service));
            Vec::from_iter(warnings.iter().map(|text| text.split(' ').next().unwrap().to_owned()))
        };
        assert_eq!(hidden(None, "web"), ["web.dev", "web.example.com"]);
        assert_eq!(hidden(Some(spec("api")), "web"), ["web.dev", "web.example.com"]);
        assert!(hidden(Some(spec("web")), "web").is_empty());
        assert!(hidden(None, "api").is_empty());
        assert!(hidden(None, "shop_db").is_empty());
    }
}
