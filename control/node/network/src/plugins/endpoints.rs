//! The calls for a container's endpoint on a network.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use ipnetwork::IpNetwork;
use serde_json::Value;

use super::answers::{Done, Endpoint, Interface, Join, whole};
use super::client::{self, Failure, PluginError};
use super::ledger::{Account, Debt, Owed, Turn};
use super::networks::Source;
use super::settings::{EndpointOptions, Joined, NULL_IPAM};
use super::{NetworkPlugins, requests};
use crate::error::{NetworkError, invalid};
use crate::networks::{NetworkDefinition, NetworkRequest, endpoint_id};

/// The gateways of an endpoint that has none.
const NO_GATEWAYS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];

impl NetworkPlugins {
    /// Opens the account of an endpoint. Unless [`Self::keep_endpoint`] follows, all that it gets is
    /// given back after the turn.
    pub(crate) async fn open_endpoint(
        &self,
        container: &str,
        network: &str,
    ) -> Result<Turn, NetworkError> {
        let turn = self.ledger.turn(&endpoint_id(network, container)).await;
        // The container's last endpoint there had the same id.
        self.settle(&turn).await?;
        let (network, container) = (network.to_owned(), Some(container.to_owned()));
        self.ledger.add(&turn, Account { network, container, ..Account::default() })?;
        Ok(turn)
    }

    /// Makes the network of a request ready, and sets the addresses that its IPAM plugin assigns.
    /// `mac` is the container's MAC address there, if the request has none.
    pub(crate) async fn assign(
        &self,
        turn: &Turn,
        request: &mut NetworkRequest,
        mac: [u8; 6],
    ) -> Result<[Option<IpNetwork>; 2], NetworkError> {
        let account = self.ready_network(&request.network).await?;
        request.network = account.definition.unwrap_or_else(|| request.network.clone());
        let asked = [request.v4.map(IpAddr::V4), request.v6.map(IpAddr::V6)];
        if request.network.plugins.ipam.as_deref() == Some(NULL_IPAM) && asked != [None; 2] {
            let name = &request.network.name;
            return invalid(format!("the driver of network {name} chooses the addresses itself"));
        }
        let mut options = Value::Null;
        if account.requires_mac {
            options = requests::for_mac(request.mac.unwrap_or(mac));
        }
        let mut assigned = [None; 2];
        for Debt { plugin, owed } in &account.debts {
            let Owed::Pool { id, v6, .. } = owed else { continue };
            let subnet = request.network.subnets().find(|subnet| subnet.is_ipv6() == *v6);
            let Some(subnet) = subnet.filter(|_| !(*v6 && request.without_v6)) else { continue };
            let (source, family) = (Source { plugin, id, subnet }, usize::from(*v6));
            let address =
                self.take_address(&turn.id, &source, asked[family], options.clone()).await?;
            request.set_address(address.ip());
            assigned[family] = Some(address);
        }
        Ok(assigned)
    }

    /// Has the network's driver create an endpoint with these addresses, and join it to a
    /// namespace. The request gets the answers, and its network the endpoint's subnets and gateways.
    pub(crate) async fn join(
        &self,
        turn: &Turn,
        request: &mut NetworkRequest,
        (addresses, mac): ([Option<IpNetwork>; 2], [u8; 6]),
        netns: &Path,
    ) -> Result<(), NetworkError> {
        const CREATE: &str = "NetworkDriver.CreateEndpoint";
        const JOIN: &str = "NetworkDriver.Join";
        let Some(plugin) = &request.network.plugins.driver.clone() else { return Ok(()) };
        let (id, debt) = (&turn.id, |owed| Debt::new(plugin, owed));
        let is_known = self.ledger.note(&request.network.id, |it| it.requires_mac) == Some(true);
        let sent = Interface { addresses, mac: request.mac.or(is_known.then_some(mac)) };
        let create = requests::endpoint(request, id, sent);
        let answer: Endpoint = self.borrow(id, debt(Owed::Endpoint), CREATE, &create).await??;
        let interface = answer.read(sent).map_err(|e| PluginError::invalid(plugin, CREATE, e))?;
        let join = requests::join(request, id, netns);
        let answer: Join = self.borrow(id, debt(Owed::Join), JOIN, &join).await??;
        let joined = answer.read(id, interface.mac);
        let joined = joined.map_err(|reason| PluginError::invalid(plugin, JOIN, reason))?;
        if joined.gateways == [None; 2] && !answer.wants_no_gateway && !request.network.internal {
            tracing::warn!(
                plugin,
                network = request.network.name,
                "a plugin specifies no gateway: a container needs a second network to reach the \
                 outside"
            );
        }
        for (family, address) in interface.addresses.into_iter().enumerate() {
            let Some(address) = address.filter(|it| it.is_ipv4() || !request.without_v6) else {
                continue;
            };
            let gateway = joined.gateways[family].unwrap_or(NO_GATEWAYS[family]);
            request.network.set_addresses(whole(address), Some(gateway));
            request.set_address(address.ip());
        }
        request.plugin.joined = Some(joined);
        Ok(())
    }

    /// Records that an endpoint's interface is about to be moved into a namespace.
    pub(crate) fn borrow_link(
        &self,
        plugin: &str,
        joined: &Joined,
        netns: &Path,
        ifname: &str,
    ) -> Result<(), NetworkError> {
        let (netns, ifname) = (netns.to_owned(), ifname.to_owned());
        let owed = Owed::Link { netns, ifname, host_ifname: joined.host_ifname.clone() };
        self.ledger.owe(&joined.endpoint, Debt::new(plugin, owed))
    }

    /// Tells the driver that an endpoint has the container's default route, unless it knows that.
    pub(crate) async fn lead_out(
        &self,
        network: &NetworkDefinition,
        endpoint: &str,
        options: &EndpointOptions,
        v6_elsewhere: bool,
    ) -> Result<(), NetworkError> {
        const METHOD: &str = "NetworkDriver.ProgramExternalConnectivity";
        let debt = Debt::new(network.driver_name(), Owed::Connectivity);
        if self.ledger.note(endpoint, |account| account.debts.contains(&debt)) != Some(false) {
            return Ok(());
        }
        let request = requests::connectivity((&network.id, endpoint), options, v6_elsewhere);
        match self.borrow::<Done>(endpoint, debt, METHOD, &request).await? {
            // The method is optional.
            Err(error) if error.kind != Failure::Unknown => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Tells the driver that an endpoint has lost the default route, if it had that.
    pub(crate) async fn stop_leading_out(&self, endpoint: &str) {
        if let Err(error) = self.pay(endpoint, &Owed::Connectivity).await {
            self.report(endpoint, &error);
        }
    }

    /// Makes an endpoint last, once it is in its container's record.
    pub(crate) async fn keep_endpoint(&self, turn: &Turn, network: &NetworkDefinition) {
        self.ledger.note(&turn.id, |account| account.is_kept = true);
        let Some(plugin) = network.plugins.driver.as_deref() else { return };
        // Drivers take this call as the sign that the interface is in the container. Docker's daemon
        // uses nothing of the answer either, and ignores errors.
        let to = (plugin, "NetworkDriver.EndpointOperInfo");
        let request = requests::of_endpoint(&network.id, &turn.id);
        let _ = client::call::<Done>(&self.directories, to, &request, self.return_limit).await;
    }

    /// Ids of a container's endpoints, except for those on these networks.
    pub(crate) fn endpoints_of(&self, container: &str, except: &[String]) -> Vec<String> {
        self.ledger.select(|account| {
            account.container.as_deref() == Some(container) && !except.contains(&account.network)
        })
    }

    /// Tells the driver that a container leaves an endpoint that was kept.
    pub(crate) async fn leave(&self, endpoint: &str) {
        if self.ledger.note(endpoint, |account| account.is_kept) == Some(true)
            && let Err(error) = self.pay(endpoint, &Owed::Join).await
        {
            self.report(endpoint, &error);
        }
    }

    /// Gives back all that an endpoint has. Its interface is out of the container afterwards, also
    /// if a plugin does not answer.
    pub(crate) async fn close_endpoint(&self, endpoint: &str) {
        let turn = self.ledger.turn(endpoint).await;
        let network = self.ledger.note(endpoint, |account| account.network.clone());
        self.settle_or_report(&turn).await;
        if let Some(network) = network {
            self.close_unused_network(&network).await;
        }
    }
}

impl NetworkRequest {
    fn set_address(&mut self, address: IpAddr) {
        match address {
            IpAddr::V4(address) => self.v4 = Some(address),
            IpAddr::V6(address) => self.v6 = Some(address),
        }
    }
}
