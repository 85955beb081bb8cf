//! Renews the expired certificate of a manager. A manager's certificate expires if the manager was
//! off, or had no leader, for longer than its validity.
//!
//! Other managers do not accept an expired certificate, so they cannot renew it. If all managers
//! were off that long, they could not even elect a leader. But each manager has the key of the
//! cluster's root in its state. So it signs its own next certificate, if its state lists it as a
//! manager of this cluster. This gives no new access: a host that has the state has the key as
//! well, and the other managers look up every caller in their own state.
use crate::{
    Manager, ManagerError, ca::authority::Authority, clock, cluster::node_validity, error::invalid,
};
use shoal_common::boxed;
use shoal_decisions::successor_lifetime;
use shoal_identity::{Identity, NodeCertificate, NodeKey};
use shoal_model::{Cluster, Role, State};

impl Manager {
    /// Signs a new certificate for this node, in place of an expired or future one. Install it with
    /// [`Manager::set_certificate`].
    ///
    /// # Errors
    /// When this manager's state does not list it as a manager, or the root's key is with an
    /// external CA that does not sign.
    #[boxed]
    pub async fn renew_expired_certificate(&self) -> Result<NodeCertificate, ManagerError> {
        let present = self.certificate();
        let identity = present.identity();
        // Includes log entries that are not applied yet, as there may be no leader to commit them.
        let state = self.store().state_with_uncommitted().await?;
        let cluster = own_cluster(&state, identity)?;
        let authority = Authority::of(cluster)?;
        let key = NodeKey::create()?;
        let now = clock::now();
        let lifetime = successor_lifetime(node_validity(&cluster.spec), present.validity()[0], now);
        let csr = key.csr_pem()?;
        let signed = authority.sign(&csr, identity, Some(&present), now, lifetime).await?;
        Ok(NodeCertificate::new(key, &signed, authority.trust)?)
    }
}

/// The cluster, if the node is a manager of it.
fn own_cluster<'a>(state: &'a State, node: &Identity) -> Result<&'a Cluster, ManagerError> {
    let role = state.nodes.get(&node.node_id).map(|n| n.role);
    let cluster = state.cluster.as_ref().filter(|cluster| {
        cluster.id == node.cluster_id && !cluster.removed_nodes.contains_key(&node.node_id)
    });
    let cluster = cluster.filter(|_| role == Some(Role::Manager));
    cluster.ok_or_else(|| {
        let text = "this node's certificate has expired, and the node is no longer a manager that \
                    could renew it: leave with `swarm leave --force` and join again";
        invalid(text).into()
    })
}
