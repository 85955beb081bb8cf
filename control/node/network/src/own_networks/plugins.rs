//! The networks of this node that have a plugin. They are in the plugins' ledger and not in
//! `networks.json`, because earlier versions would refuse that file, or assign addresses themselves.

use std::sync::Arc;

use tokio::sync::MutexGuard;

use super::file::write;
use super::{FILE, OwnNetworks, subnets};
use crate::error::NetworkError;
use crate::networks::{NetworkDefinition, NetworkDriver};
use crate::plugins::NetworkPlugins;

impl OwnNetworks {
    fn plugins(&self) -> Result<Arc<NetworkPlugins>, NetworkError> {
        let missing = || NetworkError::Unsupported("this data plane calls no plugins".to_owned());
        self.plane.plugins().ok_or_else(missing)
    }

    /// Creates a network. While its plugins are called, other networks can be changed, also by the
    /// plugins themselves, but cannot take its name or its subnet.
    pub(super) async fn create_with_plugins(
        &self,
        network: NetworkDefinition,
        changing: MutexGuard<'_, ()>,
    ) -> Result<(), NetworkError> {
        let (plugins, name, id) = (self.plugins()?, network.name.clone(), network.id.clone());
        self.table.lock().pending.insert(name.clone(), network.clone());
        drop(changing);
        let created = async {
            let (network, turn) = plugins.create_network(network).await?;
            let _changing = self.changing.lock().await;
            let accepted = self.table.lock().accepted();
            self.check_pool(&network)?;
            let network = self.define(&accepted, vec![network]).await?;
            if let Err(error) = plugins.keep_network(&turn) {
                self.restore(accepted).await;
                return Err(error);
            }
            self.table.lock().own.insert(name.clone(), network.clone());
            self.publish("create", network, None);
            Ok(())
        };
        let created = created.await;
        self.table.lock().pending.remove(&name);
        plugins.close_unused_network(&id).await;
        created
    }

    /// Checks the subnets that an IPAM plugin has chosen for a bridge, to which the host has routes.
    fn check_pool(&self, new: &NetworkDefinition) -> Result<(), NetworkError> {
        let plugin = new.plugins.ipam_plugin().filter(|_| new.driver == NetworkDriver::Bridge);
        let Some(plugin) = plugin else { return Ok(()) };
        let table = self.table.lock();
        let others = table.with_subnets().filter(|other| other.id != new.id);
        let overlaps = others.flat_map(NetworkDefinition::subnets).any(|used| {
            new.subnets().any(|own| own.contains(used.network()) || used.contains(own.network()))
        });
        let reason = match overlaps {
            true => "overlaps with another network",
            false if new.subnet.prefix() > subnets::MAX_PREFIX => "is too small for a bridge",
            false => return Ok(()),
        };
        Err(NetworkError::Forbidden(format!("the pool of plugin {plugin:?} {reason}")))
    }

    /// Writes the file with those of the networks that belong in it.
    pub(super) async fn save(&self, mut own: Vec<NetworkDefinition>) -> Result<(), NetworkError> {
        own.retain(|network| network.plugins.is_empty());
        write(&self.directory.join(FILE), own).await
    }

    /// Stores that a network is removed. `others` are those that stay.
    pub(super) async fn save_removal(
        &self,
        network: &NetworkDefinition,
        others: Vec<NetworkDefinition>,
    ) -> Result<(), NetworkError> {
        match network.plugins.is_empty() {
            true => self.save(others).await,
            false => self.plugins()?.give_up_network(&network.id),
        }
    }
}
