//! Rotates the root CA. Nodes are asked to renew their certificates, some at a time. When all have
//! done so, the next root becomes the present one. [`shoal_decisions::Renewals`] decides which nodes
//! are asked.
use crate::{clock::Uptime, edit, error::log_failed_write, sessions::Sessions};
use shoal_decisions::{Renewals, all_renewed, complete_rotation};
use shoal_identity::{JoinToken, RootCertificate};
use shoal_model::{Change, JoinTokens, Object, State};
use shoal_rpc::{RenewCertificate, manager_message::Kind};
use shoal_store::{Store, StoreError};
use std::{sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// Pause after each round, so that the next round handles all reports that arrive meanwhile.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// Pause after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// Longest time between two rounds of a rotation.
const MAX_SLEEP: Duration = Duration::from_secs(5);

/// The task that rotates the root CA while the cluster object has a rotation.
#[derive(Clone)]
pub(crate) struct RootRotator {
    pub(crate) store: Store,
    pub(crate) sessions: Arc<Sessions>,
}

impl RootRotator {
    /// Runs until `stop`.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let mut versions = self.store.watch();
        let (mut renewals, uptime) = (Renewals::default(), Uptime::start());
        loop {
            versions.borrow_and_update();
            let now = uptime.now();
            let step = self.store.read(|state| renewals.step(state, now));
            let root = self.store.read(|state| {
                let rotation = state.cluster.as_ref().and_then(|c| c.root_rotation.as_ref());
                rotation.map(|r| r.digest.clone())
            });
            for node in &step.notify {
                // A node without a session is connecting or down. It gets the request in a later
                // round.
                if let (Some(root), Some(session)) = (&root, self.sessions.get(node)) {
                    session.send(Kind::RenewCertificate(RenewCertificate { root: root.clone() }));
                }
            }
            let mut sleep = step.due.map_or(MAX_SLEEP, |due| due.since(now).min(MAX_SLEEP));
            if step.finish
                && let Err(error) = finish(&self.store).await
            {
                log_failed_write(&error, "cannot finish the rotation of the root CA");
                sleep = RETRY;
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(DEBOUNCE) => {}
            }
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(sleep), if root.is_some() => {}
                changed = versions.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Completes the rotation. Does nothing if another node has joined or another root was chosen
/// meanwhile.
async fn finish(store: &Store) -> Result<(), StoreError> {
    edit::change(store, finish_changes).await?;
    let digest = store.read(|state| {
        let cluster = state.cluster.as_ref().filter(|c| c.root_rotation.is_none())?;
        Some(RootCertificate::from_pem(&cluster.root_certificate).ok()?.digest())
    });
    if let Some(root) = digest {
        tracing::info!(%root, "the root CA has been rotated; the old one is not trusted any more");
    }
    Ok(())
}

fn finish_changes(state: &State) -> Option<Vec<Change>> {
    let cluster = state.cluster.as_ref().filter(|_| all_renewed(state))?;
    let next = cluster.root_rotation.as_ref()?;
    let digest = RootCertificate::from_pem(&next.certificate).ok()?.digest();
    let token = || JoinToken::new(digest).render().to_string();
    let cluster = complete_rotation(cluster, JoinTokens { worker: token(), manager: token() })?;
    Some(vec![Change::Put(Object::Cluster(Box::new(cluster)))])
}
