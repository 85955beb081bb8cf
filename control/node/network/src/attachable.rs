//! Single containers on networks of the cluster. The managers assign their addresses, so that all
//! nodes know them.
use crate::{IpamChoices, NetworkDefinition, NetworkDriver, NetworkRequest, PluginSettings};
use anyhow::{Result, bail};
use chrono::DateTime;
use shoal_common::{boxed, short_id};
use shoal_model::{
    AttachmentRequest, ContainerAttachment, NetAddresses, Network, config_from, network_plugin,
};

/// The managers of the node's cluster, as far as single containers need them.
#[boxed]
pub trait ClusterNetworks: Send + Sync + 'static {
    /// Connects a container to these networks of the cluster and no others. Returns its addresses.
    async fn attach(&self, wanted: &ContainerAttachment) -> Result<Vec<NetAddresses>>;

    /// Replaces what they know of the node's containers with labels for the HTTP proxy.
    async fn report_containers(&self, all: &[shoal_routes::Container]) -> Result<()>;

    /// Finds a network of the cluster by its name or id.
    async fn find(&self, name: &str) -> Result<Option<Network>>;
}

/// What a container requests of the cluster: its networks without those of this node.
pub(crate) fn wanted(
    container: &str,
    name: &str,
    requests: &[NetworkRequest],
) -> Result<ContainerAttachment> {
    let of_cluster = requests.iter().filter(|r| r.network.driver == NetworkDriver::Overlay);
    let request = |request: &NetworkRequest| {
        if request.v6.is_some() {
            bail!("IPv6 addresses on networks of the swarm cannot be chosen");
        }
        let aliases = request.aliases.iter().cloned().chain([short_id(container).to_owned()]);
        Ok(AttachmentRequest {
            network_id: request.network.id.clone(),
            v4: request.v4,
            aliases: aliases.collect(),
        })
    };
    Ok(ContainerAttachment {
        container: container.to_owned(),
        name: name.to_owned(),
        requests: of_cluster.map(request).collect::<Result<_>>()?,
        ..ContainerAttachment::default()
    })
}

/// Sets the addresses in the requests to those that the managers have assigned.
pub(crate) fn set_addresses(requests: &mut [NetworkRequest], addresses: &[NetAddresses]) {
    for request in requests.iter_mut().filter(|r| r.network.driver == NetworkDriver::Overlay) {
        if let Some(at) = addresses.iter().find(|at| at.network_id == request.network.id) {
            (request.v4, request.v6) = (Some(at.v4), at.v6);
        }
    }
}

/// A network of the cluster. A node-local one has no settings yet.
pub(crate) fn local_network(network: &Network) -> NetworkDefinition {
    let spec = &network.spec;
    let driver = network_plugin(spec).map(str::to_owned);
    NetworkDefinition {
        id: network.id.clone(),
        name: network.name().to_owned(),
        driver: match spec.driver.as_deref() {
            Some("macvlan") => NetworkDriver::Macvlan,
            Some("ipvlan") => NetworkDriver::Ipvlan,
            _ if driver.is_some() => NetworkDriver::Plugin,
            _ => NetworkDriver::Overlay,
        },
        subnet: network.subnet,
        subnet6: network.subnet6,
        range: None,
        ipam: IpamChoices::default(),
        internal: spec.internal == Some(true),
        mtu: network.mtu(),
        created: DateTime::from_timestamp_nanos(network.meta.created.0),
        labels: spec.labels.clone().unwrap_or_default().into_iter().collect(),
        options: spec.options.clone().unwrap_or_default().into_iter().collect(),
        attachable: spec.attachable == Some(true),
        config_from: config_from(spec).map(str::to_owned),
        plugins: PluginSettings { driver, ..PluginSettings::default() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::{Meta, Timestamp, docker};

    #[test]
    fn the_managers_assign_addresses_on_their_networks_only() {
        let spec = docker::NetworkCreateRequest {
            name: "app".into(),
            attachable: Some(true),
            ..Default::default()
        };
        let app = local_network(&Network {
            id: "n1".into(),
            meta: Meta { created: Timestamp(1_000_000_000), ..Meta::default() },
            spec,
            ingress: false,
            subnet: "10.0.1.0/24".parse().unwrap(),
            subnet6: None,
        });
        assert_eq!((app.attachable, app.created.timestamp()), (true, 1));
        let own =
            NetworkDefinition { id: "own".into(), driver: NetworkDriver::Bridge, ..app.clone() };
        let request = |network| NetworkRequest {
            network,
            v4: None,
            v6: None,
            link_local: vec![],
            without_v6: false,
            aliases: vec!["db".to_owned()],
            links: vec![],
            mac: None,
            ifname: None,
            plugin: Default::default(),
        };
        let mut requests = [request(own), request(app)];
        let wanted = wanted("0123456789abcdef", "postgres", &requests).unwrap();
        let names = vec!["db".to_owned(), "0123456789ab".to_owned()];
        let only = AttachmentRequest { network_id: "n1".into(), v4: None, aliases: names };
        assert_eq!((wanted.name.as_str(), wanted.requests), ("postgres", vec![only]));
        let at = |network_id: &str| NetAddresses {
            network_id: network_id.into(),
            v4: [10, 0, 1, 7].into(),
            v6: None,
            aliases: vec![],
        };
        set_addresses(&mut requests, &[at("own"), at("n1")]);
        assert_eq!(requests.map(|r| r.v4), [None, Some([10, 0, 1, 7].into())]);
    }
}
