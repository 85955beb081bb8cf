//! Backups of the cluster's state, and managers that are restored from them.
//!
//! A restored manager is the only one of its cluster, as after `--force-new-cluster`. It has the id
//! of the node that wrote the backup, so the tasks of that node are still its own. It gets a new
//! certificate: private keys are in no backup, except that of the cluster's root.

use crate::{
    Manager, ManagerError,
    ca::authority::Authority,
    clock,
    cluster::node_validity,
    error::{from_store, invalid},
};
use shoal_common::boxed;
use shoal_identity::{Identity, NodeCertificate, NodeKey};
use shoal_model::{
    Change, Cluster, ControlError, JoinTokens, Node, Object, Role, State,
    backups::{Repository, SETTINGS, Settings},
};
use shoal_store::{Backup, SealedBackup, StoreConfig, StoreError, UnlockKey};
use std::{net::SocketAddr, path::Path};

impl Manager {
    /// Returns a backup with everything that any manager acknowledged before this call.
    ///
    /// # Errors
    /// When there is no leader: this manager may then lack the newest changes.
    #[boxed]
    pub async fn backup(&self) -> Result<Vec<u8>, ControlError> {
        self.control().catch_up().await?;
        self.store().backup().await.map_err(from_store)
    }
}

/// A backup that was read, to restore a manager from.
pub struct Restore {
    backup: Backup,
    unlock_key: Option<UnlockKey>,
    repository: Option<Repository>,
    is_new_host: bool,
}

impl Restore {
    /// Whether the cluster's unlock key is needed to read a backup.
    pub fn is_locked(content: &[u8]) -> Result<bool, ManagerError> {
        Ok(SealedBackup::parse(content)?.locked())
    }

    /// Reads a backup.
    pub fn read(content: &[u8], unlock_key: Option<&str>) -> Result<Restore, ManagerError> {
        let unlock_key = unlock_key.map(UnlockKey::parse).transpose().map_err(StoreError::from)?;
        let backup = SealedBackup::parse(content)?.open(unlock_key.as_ref())?;
        Ok(Restore { backup, unlock_key, repository: None, is_new_host: false })
    }

    /// Id of the manager's node.
    pub fn node_id(&self) -> &str {
        &self.backup.node_id
    }

    /// Makes the cluster use the repository that this backup came from, which may have moved.
    pub fn set_repository(&mut self, repository: Repository) {
        self.repository = Some(repository);
    }

    /// Says that this host has none of the data of the manager's node.
    pub fn set_new_host(&mut self) {
        self.is_new_host = true;
    }

    /// The saved state.
    pub fn state(&self) -> &State {
        &self.backup.state
    }

    /// Warnings about the tokens and the stopped services that come back.
    pub fn revived(&self) -> Vec<String> {
        shoal_decisions::backups::revived(self.state(), clock::now())
    }

    /// Host name of the manager's node.
    pub fn hostname(&self) -> &str {
        self.backup.state.nodes.get(self.node_id()).map_or("", Node::hostname)
    }

    /// The tokens with which new hosts join.
    pub fn join_tokens(&self) -> Result<&JoinTokens, ManagerError> {
        Ok(&self.cluster()?.join_tokens)
    }

    /// Id of the cluster.
    pub fn cluster_id(&self) -> Result<&str, ManagerError> {
        Ok(&self.cluster()?.id)
    }

    /// UDP port of the overlay.
    pub fn data_path_port(&self) -> Result<u16, ManagerError> {
        Ok(self.cluster()?.data_path_port)
    }

    /// Address at which other nodes reached the manager.
    pub fn address(&self) -> Option<SocketAddr> {
        self.backup.state.nodes.get(self.node_id())?.manager_addr.as_ref()?.parse().ok()
    }

    /// Host names and addresses of the cluster's other managers.
    pub fn other_managers(&self) -> Vec<String> {
        let others = other_managers(&self.backup.state, self.node_id());
        others.map(|node| format!("{} ({})", node.hostname(), node.status.addr)).collect()
    }

    fn cluster(&self) -> Result<&Cluster, ManagerError> {
        let cluster = self.backup.state.cluster.as_ref();
        cluster.ok_or_else(|| invalid("the backup is of a manager without a cluster").into())
    }

    /// Creates a certificate for the manager's node, with a new key. An external CA gets the
    /// node's earlier certificate, if there is one.
    #[boxed]
    pub async fn certificate(
        &self,
        earlier: Option<&NodeCertificate>,
    ) -> Result<NodeCertificate, ManagerError> {
        let cluster = self.cluster()?;
        let (node_id, cluster_id) = (self.node_id().to_owned(), cluster.id.clone());
        let identity = Identity { node_id, role: Role::Manager, cluster_id };
        let authority = Authority::of(cluster)?;
        let (key, lifetime) = (NodeKey::create()?, node_validity(&cluster.spec));
        let csr = key.csr_pem()?;
        let signed = authority.sign(&csr, &identity, earlier, clock::now(), lifetime).await?;
        Ok(NodeCertificate::new(key, &signed, authority.trust)?)
    }

    /// Creates the manager's store in a directory that has none. The nodes of the other managers
    /// become workers, and scheduled backups pause. [`Manager::restart`] starts the manager.
    #[boxed]
    pub async fn write(self, dir: &Path, advertise: SocketAddr) -> Result<(), ManagerError> {
        let Restore { mut backup, unlock_key, repository, is_new_host } = self;
        let mut changes = demotions(&backup.state, &backup.node_id);
        if let Some(settings) = shoal_decisions::backups::settings(&backup.state) {
            let repository = repository.unwrap_or(settings.repository);
            let paused = Settings { repository, paused: true, ..settings };
            changes.extend(SETTINGS.put(&backup.state, "", &paused).map_err(invalid)?);
        }
        if is_new_host {
            changes.extend(shoal_decisions::backups::record_replaced_host(
                &backup.state,
                &backup.node_id,
            ));
        }
        if !changes.is_empty() {
            let version = backup.state.version + 1;
            let applied = backup.state.apply(version, clock::now(), changes);
            applied.map_err(StoreError::from)?;
        }
        let mut config = StoreConfig::new(dir, backup.node_id.clone());
        if let Some(key) = unlock_key {
            config.keys = config.keys.with_unlock_key(key);
        }
        Ok(backup.restore(config, &advertise.to_string()).await?)
    }
}

fn other_managers<'a>(state: &'a State, own: &'a str) -> impl Iterator<Item = &'a Node> {
    state.nodes.values().filter(move |node| node.role == Role::Manager && node.id != own)
}

/// Makes workers of all other managers.
fn demotions(state: &State, own: &str) -> Vec<Change> {
    let demoted = other_managers(state, own).map(|node| {
        let node = Node { role: Role::Worker, manager_addr: None, ..node.clone() };
        Change::Put(Object::Node(Box::new(node)))
    });
    demoted.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn only_the_restored_manager_stays_one() {
        let mut state = State::default();
        let nodes = [("a", Role::Manager), ("b", Role::Manager), ("c", Role::Worker)];
        let put = nodes.map(|(id, role)| {
            let manager_addr = (role == Role::Manager).then(|| format!("{id}:2377"));
            Change::Put(Object::Node(Box::new(Node { role, manager_addr, ..testing::node(id) })))
        });
        state.apply(1, clock::now(), put.into()).unwrap();
        let changes = demotions(&state, "a");
        state.apply(2, clock::now(), changes).unwrap();
        let managers = state.nodes.values().filter(|node| node.manager_addr.is_some());
        assert_eq!(managers.map(|node| node.id.as_str()).collect::<Vec<_>>(), ["a"]);
        assert_eq!(state.nodes["b"].role, Role::Worker);
        assert!(demotions(&state, "a").is_empty());
    }
}
