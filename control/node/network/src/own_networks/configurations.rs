//! The configuration networks of this node, and their file `configuration-networks.json`. It is not
//! `networks.json`, because earlier versions would refuse that file with them in it.

use std::collections::BTreeMap;
use std::path::Path;

use chrono::Utc;
use shoal_decisions::check_without_settings;
use shoal_model::{config_from, docker};

use super::file::{read, write};
use super::{OwnNetworks, Table};
use crate::error::NetworkError;
use crate::networks::{NetworkDefinition, NetworkDriver};
use crate::own_networks::configuration::{Configuration, define_node_local, find};

/// Name of the file in the daemon's directory.
const FILE: &str = "configuration-networks.json";

/// Reads the file. The result is by name.
pub(super) async fn open(
    directory: &Path,
) -> Result<BTreeMap<String, Configuration>, NetworkError> {
    let all: Option<Vec<Configuration>> = read(&directory.join(FILE)).await?;
    Ok(all.into_iter().flatten().map(|one| (one.name().to_owned(), one)).collect())
}

impl Table {
    /// A configuration network by its name or id.
    pub(super) fn configuration(&self, reference: &str) -> Option<&Configuration> {
        let by_id = || self.configurations.values().find(|one| one.id == reference);
        self.configurations.get(reference).or_else(by_id)
    }

    /// The request of a new network, with the settings of the configuration network that it names.
    pub(super) fn configured(
        &self,
        request: docker::NetworkCreateRequest,
    ) -> Result<docker::NetworkCreateRequest, NetworkError> {
        let Some(name) = config_from(&request) else { return Ok(request) };
        check_without_settings(&request).map_err(NetworkError::Forbidden)?;
        let configuration = find(name, self.configurations.values())?;
        Ok(configuration.apply(request))
    }

    /// The definition on this node of a network of the cluster.
    pub(super) fn on_this_node(
        &self,
        network: NetworkDefinition,
    ) -> Result<NetworkDefinition, NetworkError> {
        if network.driver == NetworkDriver::Overlay {
            return Ok(network);
        }
        // On the others the managers check this.
        if !network.attachable {
            let reason = format!("network {} not manually attachable", network.name);
            return Err(NetworkError::Forbidden(reason));
        }
        define_node_local(&network, self.configurations.values())
    }
}

impl OwnNetworks {
    /// The configuration networks of this node, by name.
    pub fn configurations(&self) -> Vec<Configuration> {
        self.table.lock().configurations.values().cloned().collect()
    }

    /// Creates a configuration network. Returns its id and an empty warning. `changing` must be
    /// held.
    pub(super) async fn create_configuration(
        &self,
        request: docker::NetworkCreateRequest,
        id: String,
    ) -> Result<(String, String), NetworkError> {
        let new = Configuration::new(request, id.clone(), Utc::now())?;
        let mut all = self.configurations();
        all.push(new.clone());
        write(&self.directory.join(FILE), all.clone()).await?;
        self.table.lock().configurations.insert(new.name().to_owned(), new);
        let set = self.plane.set_configurations(all).await;
        set.map_err(|error| NetworkError::Internal(format!("{error:#}")))?;
        Ok((id, String::new()))
    }

    /// Removes a configuration network that no network uses. `changing` must be held.
    pub(super) async fn remove_configuration(
        &self,
        configuration: Configuration,
    ) -> Result<(), NetworkError> {
        let name = configuration.name();
        let all: Vec<Configuration> = {
            let table = self.table.lock();
            let all = table.own.values().chain(table.pending.values());
            let mut used = all.filter_map(|network| network.config_from.as_deref());
            if used.any(|used| used == name) {
                return Err(NetworkError::Forbidden(format!(
                    "error while removing network: configuration network {name:?} is in use"
                )));
            }
            let others = table.configurations.values().filter(|other| other.id != configuration.id);
            others.cloned().collect()
        };
        let set = self.plane.set_configurations(all.clone()).await;
        set.map_err(|error| {
            NetworkError::Forbidden(format!("error while removing network: {error:#}"))
        })?;
        if let Err(error) = write(&self.directory.join(FILE), all).await {
            // It stays. Nothing is refused that was there before.
            let _ = self.plane.set_configurations(self.configurations()).await;
            return Err(error);
        }
        self.table.lock().configurations.remove(name);
        Ok(())
    }
}
