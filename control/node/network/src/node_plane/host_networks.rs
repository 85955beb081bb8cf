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

impl NodePlane {
    /// The host's routes and resolvers.
    ///
    /// # Errors
    /// When the kernel refuses to list the routes.
    #[boxed]
    pub async fn host_networks(&self) -> Result<HostNetworks> {
        let routes = Links::new()?.reached_networks().await?.into_keys().collect();
        let of_domains = self.config.domain_resolvers.iter().map(DomainResolver::address);
        let of_daemon = self.config.resolvers.iter().copied().chain(of_domains).map(|at| at.ip());
        let all = of_daemon.chain(host_resolvers()).filter(|address| is_global_unicast(*address));
        let resolvers: BTreeSet<IpAddr> = all.take(MAX_RESOLVERS).collect();
        Ok(HostNetworks { routes, resolvers: resolvers.into_iter().collect() })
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
