//! The calls for a network: the handshake, its pools, its creation and its removal.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde_json::{Value, json};

use super::answers::{Address, Description, Done, Pool};
use super::client::{Failure, PluginError};
use super::ledger::{Account, Debt, Owed, Turn};
use super::{NetworkPlugins, requests};
use crate::error::{NetworkError, invalid, refused};
use crate::networks::NetworkDefinition;

const REQUEST_POOL: &str = "IpamDriver.RequestPool";
const REQUEST_ADDRESS: &str = "IpamDriver.RequestAddress";

/// A pool of an IPAM plugin.
pub(super) struct Source<'a> {
    pub(super) plugin: &'a str,
    pub(super) id: &'a str,
    pub(super) subnet: IpNetwork,
}

impl NetworkPlugins {
    /// The networks of this node alone that have a plugin.
    pub(crate) fn own_networks(&self) -> Vec<NetworkDefinition> {
        let kept = self.ledger.select(|account| account.is_kept && account.container.is_none());
        let all = kept.iter().filter_map(|id| self.ledger.get(id)?.definition);
        all.filter(|network| !network.is_of_cluster()).collect()
    }

    /// Creates a network at its plugins. Returns it with the addresses that they have chosen. Unless
    /// it is passed to [`Self::keep_network`], it is removed again after the turn.
    pub(crate) async fn create_network(
        &self,
        network: NetworkDefinition,
    ) -> Result<(NetworkDefinition, Turn), NetworkError> {
        let turn = self.ledger.turn(&network.id).await;
        Ok((self.create_or_undo(&turn, network).await?, turn))
    }

    /// Makes a network last. From then on its file is what defines it.
    pub(crate) fn keep_network(&self, turn: &Turn) -> Result<(), NetworkError> {
        self.set_kept(&turn.id, true)
    }

    /// Ends a network for good. Its plugins learn of that by [`Self::close_unused_network`].
    pub(crate) fn give_up_network(&self, id: &str) -> Result<(), NetworkError> {
        self.set_kept(id, false)
    }

    fn set_kept(&self, id: &str, is_kept: bool) -> Result<(), NetworkError> {
        self.ledger.change(id, |account| account.is_kept = is_kept).inspect_err(|_| {
            self.ledger.note(id, |account| account.is_kept = !is_kept);
        })
    }

    /// Removes a network at its plugins if it has no endpoints, and was given up. A network of the
    /// cluster is given up with its last endpoint on this node.
    pub(crate) async fn close_unused_network(&self, id: &str) {
        if self.is_unused_network(id) {
            self.close_network(self.ledger.turn(id).await).await;
        }
    }

    pub(super) fn is_unused_network(&self, id: &str) -> bool {
        let is_wanted = |account: &mut Account| {
            account.is_kept && account.definition.as_ref().is_some_and(|n| !n.is_of_cluster())
        };
        self.ledger.note(id, is_wanted) == Some(false)
            && self.ledger.select(|it| it.network == id && it.container.is_some()).is_empty()
    }

    pub(super) async fn close_network(&self, turn: Turn) {
        // It may have been created or used before the turn began.
        if !self.is_unused_network(&turn.id) {
            return;
        }
        // A network that is removed in part must not be used by the next daemon.
        match self.give_up_network(&turn.id) {
            Ok(()) => self.settle_or_report(&turn).await,
            Err(error) => self.report(&turn.id, &error),
        }
    }

    /// The account of a network that is to get an endpoint. One of the cluster is created if this
    /// node does not have it.
    pub(super) async fn ready_network(
        &self,
        network: &NetworkDefinition,
    ) -> Result<Account, NetworkError> {
        let turn = self.ledger.turn(&network.id).await;
        let kept = || self.ledger.get(&network.id).filter(|account| account.is_kept);
        if kept().is_none() && network.is_of_cluster() {
            self.settle(&turn).await?;
            self.create_or_undo(&turn, network.clone()).await?;
            self.keep_network(&turn)?;
        }
        self.greet_again(&turn).await?;
        kept().ok_or_else(|| NetworkError::NotFound(format!("network {} not found", network.name)))
    }

    async fn create_or_undo(
        &self,
        turn: &Turn,
        network: NetworkDefinition,
    ) -> Result<NetworkDefinition, NetworkError> {
        let created = self.create(turn, network).await;
        if created.is_err() {
            self.settle_or_report(turn).await;
        }
        created
    }

    async fn create(
        &self,
        turn: &Turn,
        mut network: NetworkDefinition,
    ) -> Result<NetworkDefinition, NetworkError> {
        let plugins = network.plugins.clone();
        let (driver, ipam) = self.greet(&network).await?;
        let account = Account {
            network: network.id.clone(),
            requires_mac: ipam.requires_mac,
            is_greeted: true,
            ..Account::default()
        };
        self.ledger.add(turn, account)?;
        if let Some(plugin) = plugins.driver.as_deref().filter(|_| driver.checks_gateways) {
            let request = json!({ "Options": requests::network_options(&network) });
            let check: Description =
                self.call(plugin, "NetworkDriver.GwAllocCheck", &request).await?;
            let without = &mut network.plugins.without_gateway;
            without[0] |= check.skips_v4 && network.ipam.gateway.is_none();
            without[1] |= check.skips_v6 && network.ipam.gateway6.is_none();
        }
        if let Some(plugin) = plugins.ipam_plugin() {
            for subnet in network.subnets() {
                self.take_pool(plugin, &mut network, subnet, &ipam.address_space).await?;
            }
        }
        self.ledger.note(&turn.id, |account| account.definition = Some(network.clone()));
        if let Some(plugin) = &plugins.driver {
            let request = requests::network(&network, &ipam.address_space);
            let debt = Debt::new(plugin, Owed::Network);
            self.borrow::<Done>(&turn.id, debt, "NetworkDriver.CreateNetwork", &request).await??;
        }
        Ok(network)
    }

    /// The handshake with the network driver and the IPAM driver, as far as they are plugins.
    async fn greet(
        &self,
        network: &NetworkDefinition,
    ) -> Result<(Description, Description), NetworkError> {
        let (mut driver, mut ipam) = (Description::default(), Description::default());
        if let Some(plugin) = &network.plugins.driver {
            const METHOD: &str = "NetworkDriver.GetCapabilities";
            self.activate(plugin, "NetworkDriver").await?;
            driver = self.call(plugin, METHOD, &Value::Null).await?;
            match driver.scope.as_str() {
                "local" => {}
                "global" => {
                    let why =
                        "each node creates the network independently, which needs the scope local";
                    return refused(&format!("the scope global of plugin {plugin:?}"), why);
                }
                other => {
                    let reason = format!("Scope {other:?} is neither local nor global");
                    return Err(PluginError::invalid(plugin, METHOD, reason).into());
                }
            }
        }
        if let Some(plugin) = network.plugins.ipam_plugin() {
            self.activate(plugin, "IpamDriver").await?;
            ipam = match self.call(plugin, "IpamDriver.GetCapabilities", &Value::Null).await {
                // The method is optional.
                Err(error) if matches!(error.kind, Failure::Unknown | Failure::Refused) => ipam,
                answer => answer?,
            };
            let spaces: Description =
                self.call(plugin, "IpamDriver.GetDefaultAddressSpaces", &Value::Null).await?;
            ipam.address_space = spaces.address_space;
        }
        Ok((driver, ipam))
    }

    async fn activate(&self, plugin: &str, protocol: &str) -> Result<(), NetworkError> {
        if !self.has(plugin) {
            return Err(NetworkError::NotFound(format!("plugin {plugin:?} not found")));
        }
        let answer: Description = self.call(plugin, "Plugin.Activate", &Value::Null).await?;
        match answer.implements.iter().any(|one| one == protocol) {
            true => Ok(()),
            false => invalid(format!("plugin {plugin:?} does not implement {protocol}")),
        }
    }

    /// The handshake for a network of an earlier daemon, once. An IPAM plugin that stores nothing
    /// is asked again for all that the network and its endpoints have.
    pub(super) async fn greet_again(&self, turn: &Turn) -> Result<(), NetworkError> {
        let due = |account: &mut Account| {
            (account.is_kept && !account.is_greeted).then(|| account.clone())
        };
        let Some(account) = self.ledger.note(&turn.id, due).flatten() else { return Ok(()) };
        let Some(network) = &account.definition else { return Ok(()) };
        if self.greet(network).await?.1.requires_replay {
            for Debt { plugin, owed } in &account.debts {
                if let Owed::Pool { id, request, .. } = owed {
                    self.replay(&turn.id, plugin, id, request).await?;
                }
            }
        }
        self.ledger.note(&turn.id, |account| account.is_greeted = true);
        Ok(())
    }

    /// A plugin that has kept running refuses these requests, and then nothing is missing.
    async fn replay(
        &self,
        network: &str,
        plugin: &str,
        before: &str,
        request: &Value,
    ) -> Result<(), NetworkError> {
        let now = match self.call::<Pool>(plugin, REQUEST_POOL, request).await {
            Err(error) if error.kind == Failure::Refused => before.to_owned(),
            pool => {
                let wrong = |reason| PluginError::invalid(plugin, REQUEST_POOL, reason);
                pool?.id().map_err(wrong)?.to_owned()
            }
        };
        for id in self.ledger.select(|account| account.network == network) {
            let mut requests = Vec::new();
            self.ledger.change(&id, |account| {
                for debt in &mut account.debts {
                    match &mut debt.owed {
                        Owed::Pool { id, .. } if id == before => id.clone_from(&now),
                        Owed::Address { pool, address, options } if pool == before => {
                            pool.clone_from(&now);
                            requests.push(requests::address(pool, Some(*address), options));
                        }
                        _ => {}
                    }
                }
            })?;
            for request in requests {
                match self.call::<Done>(plugin, REQUEST_ADDRESS, &request).await {
                    Err(error) if error.kind != Failure::Refused => return Err(error.into()),
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Requests one of a network's subnets, with its gateway and its auxiliary addresses.
    async fn take_pool(
        &self,
        plugin: &str,
        network: &mut NetworkDefinition,
        asked: IpNetwork,
        space: &str,
    ) -> Result<(), NetworkError> {
        let wrong = |reason| PluginError::invalid(plugin, REQUEST_POOL, reason);
        let (account, v6) = (network.id.clone(), asked.is_ipv6());
        let mut request = requests::pool(network, asked, space);
        let answer: Pool = self.call(plugin, REQUEST_POOL, &request).await?;
        let (id, read) = (answer.id().map_err(wrong)?, answer.read(asked));
        if let Ok((subnet, _)) = read {
            request["Pool"] = subnet.to_string().into();
        }
        let debt = Debt::new(plugin, Owed::Pool { id: id.to_owned(), v6, request });
        self.ledger.owe(&account, debt)?;
        let (subnet, offered) = read.map_err(wrong)?;
        let source = Source { plugin, id, subnet };
        let chosen = match v6 {
            false => network.ipam.gateway.map(IpAddr::V4),
            true => network.ipam.gateway6.map(IpAddr::V6),
        };
        let options = requests::for_gateway();
        let gateway = match (chosen, offered) {
            (None, Some(address)) => {
                let owed = Owed::Address { pool: id.to_owned(), address, options };
                self.ledger.owe(&account, Debt::new(plugin, owed))?;
                offered
            }
            (None, None) if network.plugins.without_gateway[usize::from(v6)] => None,
            _ => Some(self.take_address(&account, &source, chosen, options).await?.ip()),
        };
        for (_, address) in network.ipam.auxiliary.iter().filter(|a| subnet.contains(a.1)) {
            self.take_address(&account, &source, Some(*address), Value::Null).await?;
        }
        network.plugins.without_gateway[usize::from(v6)] = gateway.is_none();
        network.set_addresses(subnet, gateway);
        Ok(())
    }

    /// Requests an address for an account. The debt follows the answer, since an address that is
    /// refused belongs to somebody else.
    pub(super) async fn take_address(
        &self,
        account: &str,
        Source { plugin, id, subnet }: &Source<'_>,
        asked: Option<IpAddr>,
        options: Value,
    ) -> Result<IpNetwork, NetworkError> {
        let request = requests::address(id, asked, &options);
        let answer: Address = self.call(plugin, REQUEST_ADDRESS, &request).await?;
        if let Some(address) = answer.given() {
            let owed = Owed::Address { pool: (*id).to_owned(), address, options };
            self.ledger.owe(account, Debt::new(plugin, owed))?;
        }
        let wrong = |reason| PluginError::invalid(plugin, REQUEST_ADDRESS, reason);
        Ok(answer.read(*subnet, asked).map_err(wrong)?)
    }
}

impl NetworkDefinition {
    /// Sets the subnet of one family, and its gateway.
    pub(super) fn set_addresses(&mut self, subnet: IpNetwork, gateway: Option<IpAddr>) {
        match subnet {
            IpNetwork::V4(subnet) => self.subnet = subnet,
            IpNetwork::V6(subnet) => self.subnet6 = Some(subnet),
        }
        match gateway {
            Some(IpAddr::V4(gateway)) => self.ipam.gateway = Some(gateway),
            Some(IpAddr::V6(gateway)) => self.ipam.gateway6 = Some(gateway),
            None => {}
        }
    }
}
