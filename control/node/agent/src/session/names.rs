//! Follows the DNS names by which this node joined, because a manager at home gets new addresses.
//!
//! DNS only suggests where to connect. TLS still requires a manager of this cluster there.
use super::{SessionConfig, SessionState};
use shoal_common::Backoff;
use shoal_network::{FoundManager, Plane};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{net::lookup_host, sync::watch, time::sleep};

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(15);
/// Limits what a name server can add to the managers that are tried in turn.
const MAX_ADDRESSES_OF_NAME: usize = 8;

/// Looks up the names whenever the node has no session, and tells the overlay where they led.
#[derive(Clone)]
pub(crate) struct NameFollower {
    /// Each has the form `NAME:PORT`.
    pub(crate) names: Vec<String>,
    pub(crate) config: SessionConfig,
    pub(crate) session: watch::Receiver<SessionState>,
    pub(crate) plane: Arc<Plane>,
}

impl NameFollower {
    pub(crate) async fn run(self) {
        tokio::join!(self.clone().look_up_while_lost(), self.tell_overlay());
    }

    async fn tell_overlay(mut self) {
        // Each message of the leader is a change.
        while self.session.changed().await.is_ok() {
            let found = self.config.selector().found().cloned();
            let found = found.map(|leader| FoundManager { node_id: leader.id, addr: leader.addr });
            self.plane.set_found_manager(found);
        }
    }

    async fn look_up_while_lost(mut self) {
        let is_lost = |state: &SessionState| state.disconnected_since.is_some();
        let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        while self.session.wait_for(is_lost).await.is_ok() {
            let found = self.look_up().await;
            // A failed lookup says nothing about the addresses that were found before.
            if !found.is_empty() {
                self.config.selector().handle_lookup(&found);
            }
            sleep(backoff.advance_with_jitter()).await;
            if !is_lost(&self.session.borrow()) {
                backoff.reset();
            }
        }
    }

    async fn look_up(&self) -> Vec<SocketAddr> {
        let mut found = Vec::new();
        for name in &self.names {
            match lookup_host(name).await {
                Ok(addresses) => found.extend(addresses.take(MAX_ADDRESSES_OF_NAME)),
                Err(error) => tracing::debug!(name, %error, "cannot look up a manager's name"),
            }
        }
        found
    }
}
