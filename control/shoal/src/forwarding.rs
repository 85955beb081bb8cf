//! Serves requests that managers forward to this node.
//!
//! The caller must be a manager now. Its certificate, which says so for some time longer, is checked
//! before, by the server for other nodes.
use crate::membership::Membership;
use axum::Router;
use shoal_api::{Swarm, serve_connection};
use shoal_peer::{Connection, NodeApi};
use std::sync::{Arc, OnceLock, Weak};

/// This node's API for managers.
#[derive(Default)]
pub(crate) struct ForwardedApi(OnceLock<(Router, Weak<Membership>)>);

impl ForwardedApi {
    /// Serves these routes from now on. Only the first call counts.
    pub(crate) fn start(&self, routes: Router, membership: &Arc<Membership>) {
        let _ = self.0.set((routes, Arc::downgrade(membership)));
    }
}

impl NodeApi for ForwardedApi {
    fn is_manager(&self, node_id: &str) -> bool {
        let Some((_, membership)) = self.0.get() else { return true }; // `serve` refuses it
        let managers = membership.upgrade().map(|membership| membership.info().remote_managers);
        managers.into_iter().flatten().any(|(known, _)| known == node_id)
    }

    fn serve(&self, connection: Connection) -> Result<(), String> {
        let (routes, _) = self.0.get().ok_or("its daemon is starting")?;
        tokio::spawn(serve_connection(connection, routes.clone()));
        Ok(())
    }
}
