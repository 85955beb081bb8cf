//! Containers on networks with plugins: where the calls fit between the data plane's own steps.
//!
//! [`Plane::ask_plugins`] comes first and completes the requests. Then the data plane attaches the
//! container as to any network. [`Plane::tell_plugins`] follows once that is in its record.
use super::{Plane, children::usable};
use crate::plugins::{NetworkPlugins, Turn, settings::Joined};
use crate::tables::{ChildInterface, LocalEndpoint};
use crate::{Endpoint, EndpointOptions, NetworkRequest};
use anyhow::{Context, Result, ensure};
use ipnetwork::IpNetwork;
use shoal_links::{LentSpec, NetNs, child_mac, veth_mac};
use shoal_model::NetAddresses;
use std::{net::IpAddr, path::Path, slice};
use tokio::task::block_in_place;

/// A container's requests for networks with plugins. Those for new endpoints have their turns.
pub(super) struct Asked(Vec<(NetworkRequest, Option<Turn>)>);

impl Plane {
    fn plugins(&self) -> Result<&NetworkPlugins> {
        self.plugins.as_deref().context("this data plane calls no plugins")
    }

    /// Ids of the networks in a container's record.
    fn recorded_networks(&self, id: &str) -> Vec<String> {
        self.addresses_of(id).into_iter().map(|at| at.network_id).collect()
    }

    /// Gets addresses and interfaces from the plugins of the networks that a container is not on
    /// yet. `mac` is that of its veth if a client has chosen it, and `kept` the namespace that it
    /// gets instead of a new one. After an error [`Plane::return_to_plugins`] must follow.
    pub(super) async fn ask_plugins(
        &self,
        id: &str,
        requests: &mut [NetworkRequest],
        mac: Option<[u8; 6]>,
        kept: Option<&Path>,
    ) -> Result<Asked> {
        let (present, mut asked) = (self.recorded_networks(id), Vec::new());
        for request in requests.iter_mut().filter(|request| !request.network.plugins.is_empty()) {
            let mut turn = None;
            if !present.contains(&request.network.id) {
                turn = Some(self.ask(id, request, mac, kept).await?);
            }
            asked.push((request.clone(), turn));
        }
        Ok(Asked(asked))
    }

    async fn ask(
        &self,
        id: &str,
        request: &mut NetworkRequest,
        mac: Option<[u8; 6]>,
        kept: Option<&Path>,
    ) -> Result<Turn> {
        let plugins = self.plugins()?;
        let turn = plugins.open_endpoint(id, &request.network.id).await?;
        let mac = match request.network.driver.has_own_interface() {
            true => child_mac(&format!("{id} {}", request.network.id)),
            false => mac.unwrap_or_else(|| veth_mac(id)),
        };
        let mut addresses = plugins.assign(&turn, request, mac).await?;
        if request.network.plugins.driver.is_none() {
            return Ok(turn);
        }
        if request.network.plugins.ipam.is_none() {
            let at =
                self.core.change(|state| state.assign(id, slice::from_ref(request)))?.remove(0);
            let own = [Some(IpAddr::V4(at.v4)), at.v6.map(IpAddr::V6)];
            for (family, subnet) in request.network.subnets().enumerate() {
                addresses[family] =
                    own[family].and_then(|ip| IpNetwork::new(ip, subnet.prefix()).ok());
            }
        }
        // The plugin may enter the namespace.
        let netns = self.namespace(id, kept)?;
        plugins.join(&turn, request, (addresses, mac), netns.path()).await?;
        Ok(turn)
    }

    /// A container's network namespace, which is created if there is none.
    pub(super) fn namespace(&self, id: &str, kept: Option<&Path>) -> Result<NetNs> {
        let path = self.paths.netns.join(id);
        let create = |_| block_in_place(|| NetNs::create_or_keep(&path, kept));
        Ok(NetNs::open(&path).or_else(create)?)
    }

    /// Moves a plugin's interface into a container, or changes it there. Returns its MAC address.
    pub(super) async fn attach_lent(
        &self,
        netns: &NetNs,
        child: &ChildInterface,
        joined: &Joined,
    ) -> Result<[u8; 6]> {
        let plugin = child.network.driver_name();
        self.plugins()?.borrow_link(plugin, joined, netns.path(), &child.ifname)?;
        let spec = LentSpec {
            netns,
            host_ifname: &joined.host_ifname,
            ifname: &child.ifname,
            mac: joined.mac,
            attachments: &usable(child.attachments()),
            routes: &joined.routes,
        };
        let lent = self.links.lend(&spec).await;
        lent.with_context(|| format!("plugin {plugin:?}: cannot use the interface that it names"))
    }

    /// Tells the plugins what a container's record says: which endpoints it has left, and which has
    /// the default route. Then the new endpoints last.
    pub(super) async fn tell_plugins(&self, id: &str, asked: &Asked) -> Result<()> {
        let Some(plugins) = &self.plugins else { return Ok(()) };
        for endpoint in plugins.endpoints_of(id, &self.recorded_networks(id)) {
            plugins.leave(&endpoint).await;
        }
        if asked.0.is_empty() {
            return Ok(());
        }
        let record = self.core.read().local.get(id).cloned();
        let record = record.context("the container was detached meanwhile")?;
        let lent = || record.children().iter().filter_map(|c| Some((c, c.joined.as_ref()?)));
        for (_, joined) in lent().filter(|(child, _)| child.default_routes == [false; 2]) {
            plugins.stop_leading_out(&joined.endpoint).await;
        }
        for (request, turn) in &asked.0 {
            let own = lent().find(|(child, _)| child.network.id == request.network.id);
            let Some((child, joined)) = own.filter(|(c, _)| c.default_routes != [false; 2]) else {
                continue;
            };
            let mut options = request.plugin.clone();
            // The data plane has them already.
            if !record.ports.is_empty() {
                options = EndpointOptions { published: Vec::new(), ..options };
            }
            let v6_elsewhere = !child.default_routes[1] && has_default_route6(&record);
            match plugins.lead_out(&child.network, &joined.endpoint, &options, v6_elsewhere).await {
                // The plugin of a network that stays does not keep a container from leaving another.
                Err(error) if turn.is_none() => {
                    tracing::warn!(container = id, %error, "a container may not reach the outside");
                }
                told => told?,
            }
        }
        for (request, turn) in &asked.0 {
            if let Some(turn) = turn {
                plugins.keep_endpoint(turn, &request.network).await;
            }
        }
        Ok(())
    }

    /// Gives back what a container has got for networks that are not in its record.
    pub(super) async fn return_to_plugins(&self, id: &str) {
        let Some(plugins) = &self.plugins else { return };
        for endpoint in plugins.endpoints_of(id, &self.recorded_networks(id)) {
            plugins.close_endpoint(&endpoint).await;
        }
    }

    /// Changes the networks of a single container while it runs. It keeps its addresses on networks
    /// that it is on before and after.
    pub(crate) async fn reattach(
        &self,
        id: &str,
        name: &str,
        mut requests: Vec<NetworkRequest>,
    ) -> Result<Endpoint> {
        let mac = self.endpoint(id).context("the container has no network")?.mac;
        let changed = match self.ask_plugins(id, &mut requests, Some(mac), None).await {
            Ok(mut asked) => {
                let changed = self.change_networks(id, name, requests, &asked).await;
                if changed.is_err() {
                    // The network that has its default route again may have been told otherwise.
                    asked.0.retain(|(_, turn)| turn.is_none());
                    let _ = self.tell_plugins(id, &asked).await;
                }
                changed
            }
            Err(error) => Err(error),
        };
        self.return_to_plugins(id).await;
        if changed.is_err() && self.netns_of(id).is_some() {
            let kept = self.addresses_of(id);
            self.core.change(|state| state.release(id, &kept));
        }
        changed
    }
}

/// The addresses that plugins have put into a request. `taken` are those of the network's other
/// containers.
pub(crate) fn assigned_by_plugin(
    request: &NetworkRequest,
    taken: &std::collections::BTreeSet<IpAddr>,
) -> Result<NetAddresses> {
    let network = &request.network;
    let plugin = network.plugins.ipam_plugin().unwrap_or(network.driver_name());
    let v4 = request.v4.with_context(|| format!("plugin {plugin:?} has assigned no address"))?;
    let gateways = network.gateways();
    let has_gateway = |ip: IpAddr| !network.plugins.without_gateway[usize::from(ip.is_ipv6())];
    for address in [IpAddr::V4(v4)].into_iter().chain(request.v6.map(IpAddr::V6)) {
        let is_used =
            taken.contains(&address) || has_gateway(address) && gateways.contains(&address);
        ensure!(!is_used, "plugin {plugin:?} has assigned {address}, which is in use");
    }
    let (network_id, aliases) = (network.id.clone(), request.aliases.clone());
    Ok(NetAddresses { network_id, v4, v6: request.v6, aliases })
}

fn has_default_route6(record: &LocalEndpoint) -> bool {
    record.outside.iter().any(IpAddr::is_ipv6)
        || record.children().iter().any(|child| child.default_routes[1])
}
