//! Delays the response to a change of the unlock key until this manager's disk uses that key.
//!
//! Otherwise a restart right after the command would reject the key that the command has printed.

use super::Membership;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_WAIT: Duration = Duration::from_secs(10);

impl Membership {
    /// Never fails: the cluster has the new key, and a client prints it only after a success.
    pub(super) async fn wait_for_unlock_key(&self) {
        let Some(member) = self.member() else { return };
        let Some(manager) = member.manager() else { return };
        let applied = timeout(MAX_WAIT, async {
            if let Err(error) = manager.control().catch_up().await {
                tracing::debug!(%error, "this manager's unlock key may be outdated");
            }
            while manager.unlock_key().is_some_and(|wanted| wanted != member.unlock_key()) {
                sleep(POLL_INTERVAL).await;
            }
        });
        if applied.await.is_err() {
            tracing::warn!("this manager has not applied the cluster's autolock settings yet");
        }
    }
}
