//! Serves requests that managers forward to this node, their requests to probe its paths, and what
//! moves of volumes need of its membership.
//!
//! The caller must be a manager now. Its certificate, which says so for some time longer, is checked
//! before, by the server for other nodes.
use crate::membership::Membership;
use axum::Router;
use shoal_api::{Swarm, Tunnel, serve_connection};
use shoal_common::{boxed, spawn};
use shoal_feature_registration::Contact;
use shoal_identity::{Dialer, NodeCertificate};
use shoal_model::{AssignedTask, Overlay, checks::ResultReport};
use shoal_network::Ends;
use shoal_node_server::{
    Connection, KnownManagers, NodeApi, NodeDrains, NodePaths, NodeReadiness, RelayLink,
};
use std::sync::{Arc, OnceLock, Weak};

const STARTING: &str = "its daemon is starting";

/// This node's API for managers.
#[derive(Default)]
pub(crate) struct ForwardedApi {
    started: OnceLock<(Router, Weak<Membership>)>,
    pub(crate) dialer: Dialer,
}

impl ForwardedApi {
    /// Serves these routes from now on. Only the first call counts.
    pub(crate) fn start(&self, routes: Router, membership: &Arc<Membership>) {
        let _ = self.started.set((routes, Arc::downgrade(membership)));
    }

    pub(crate) fn contact(&self) -> Contact {
        let Some(membership) = self.started.get().and_then(|(_, it)| it.upgrade()) else {
            return Contact::None;
        };
        match membership.member() {
            Some(member) if member.agent.session().connected => Contact::Session,
            // While a membership is being restarted it has no member, but still its record.
            None if membership.is_unrecorded() => Contact::Left,
            _ => Contact::None,
        }
    }
}

impl KnownManagers for ForwardedApi {
    fn is_manager(&self, node_id: &str) -> bool {
        let Some((_, membership)) = self.started.get() else { return true }; // all calls are refused
        let managers = membership.upgrade().map(|membership| membership.info().remote_managers);
        managers.into_iter().flatten().any(|(known, _)| known == node_id)
    }
}

/// The same for a service that does not itself refuse all calls while the daemon starts.
pub(crate) struct OnceStarted(pub(crate) Arc<ForwardedApi>);

impl KnownManagers for OnceStarted {
    fn is_manager(&self, node_id: &str) -> bool {
        self.0.started.get().is_some() && self.0.is_manager(node_id)
    }
}

impl NodeApi for ForwardedApi {
    fn serve(&self, connection: Connection) -> Result<(), String> {
        let (routes, _) = self.started.get().ok_or(STARTING)?;
        spawn(serve_connection(connection, routes.clone()));
        Ok(())
    }
}

#[boxed]
impl NodePaths for ForwardedApi {
    async fn probe(&self) -> Result<Overlay, String> {
        let (_, membership) = self.started.get().ok_or(STARTING)?;
        let membership = membership.upgrade().ok_or("its daemon is shutting down")?;
        membership.overlay(true).await.map_err(|error| error.message)
    }
}

impl NodeReadiness for ForwardedApi {
    fn results(&self) -> Option<tokio::sync::watch::Receiver<ResultReport>> {
        Some(self.started.get()?.1.upgrade()?.member()?.agent.check_results())
    }

    fn relay(&self, node: &str, link: RelayLink) -> bool {
        let member = self.started.get().and_then(|(_, membership)| membership.upgrade()?.member());
        member.is_some_and(|member| member.agent.relay_check_results(node, link))
    }
}

/// Any node may ask, of its own tasks.
#[boxed]
impl NodeDrains for ForwardedApi {
    async fn identify(&self, asker: &str, connections: &[Ends]) -> Option<Vec<bool>> {
        let member = self.started.get()?.1.upgrade()?.member()?;
        member.agent.identify(asker, connections).await
    }
}

#[boxed]
impl shoal_volume_copies::Member for ForwardedApi {
    fn certificate(&self) -> Option<Arc<NodeCertificate>> {
        Some(self.started.get()?.1.upgrade()?.member()?.certificate.borrow().clone())
    }

    fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    fn has_left(&self) -> bool {
        self.contact() == Contact::Left
    }

    async fn provide_image(&self, task: &AssignedTask) -> Result<(), String> {
        let member = self.started.get().and_then(|(_, membership)| membership.upgrade()?.member());
        member.ok_or(STARTING)?.agent.provide_image(task).await
    }
}
