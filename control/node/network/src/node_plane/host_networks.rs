//! Reads which addresses the host uses, so that networks get others.
use super::NodePlane;
use crate::{BRIDGE, tables::LocalEndpoint};
use anyhow::Result;
use shoal_common::{JsonFile, OnDamage, boxed};
use shoal_links::{Links, is_global_unicast};
use shoal_model::HostNetworks;
use shoal_net::{DomainResolver, host_resolvers};
use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, Ipv4Addr},
};

/// Maximum number of resolvers that count. Further ones are not avoided.
const MAX_RESOLVERS: usize = 64;
/// A name server uses three resolvers, and a task may lack one of the two address families.
const MAX_UPSTREAM: usize = 6;
/// Port of DNS (RFC 1035).
const DNS_PORT: u16 = 53;

impl NodePlane {
    /// The host's routes and resolvers.
    ///
    /// # Errors
    /// When the kernel refuses to list the routes.
    #[boxed]
    pub async fn host_networks(&self) -> Result<HostNetworks> {
        let links = Links::new()?;
        let routes = links.reached_networks().await?.into_keys().collect();
        let of_domains = self.config.domain_resolvers.iter().map(DomainResolver::address);
        let of_daemon = self.config.resolvers.iter().copied().chain(of_domains).map(|at| at.ip());
        let all = of_daemon.chain(host_resolvers()).filter(|address| is_global_unicast(*address));
        let resolvers: BTreeSet<IpAddr> = all.take(MAX_RESOLVERS).collect();
        let own = links.node_addresses(&[]).await?.into_iter().map(|own| own.address).collect();
        let upstream = self.upstream(&own);
        Ok(HostNetworks { routes, resolvers: resolvers.into_iter().collect(), upstream })
    }

    /// The resolvers that tasks on other nodes can ask through this one, in the order of preference. An
    /// exit does not offer its `own` addresses.
    fn upstream(&self, own: &BTreeSet<IpAddr>) -> Vec<IpAddr> {
        let mut all = match self.config.resolvers.as_slice() {
            [] => host_resolvers(),
            given => given.iter().filter(|at| at.port() == DNS_PORT).map(|at| at.ip()).collect(),
        };
        // Some clouds have their resolver at a link-local address of IPv4.
        let is_routed = |address: IpAddr| {
            is_global_unicast(address) || matches!(address, IpAddr::V4(v4) if v4.is_link_local())
        };
        let mut seen = own.clone();
        all.retain(|address| is_routed(*address) && seen.insert(*address));
        all.truncate(MAX_UPSTREAM);
        all
    }

    /// The address of some task or single container on the default bridge, by the records.
    pub(super) fn recorded_on_bridge(&self) -> Option<Ipv4Addr> {
        fs::read_dir(self.endpoints()).ok()?.flatten().find_map(|record| {
            let endpoint: LocalEndpoint = JsonFile::new(record.path(), OnDamage::Ignore)
                .read()
                .unwrap_or_else(|error| error.logged("trying the next record"))?;
            endpoint.networks.iter().find(|at| at.network_id == BRIDGE).map(|at| at.v4)
        })
    }
}
