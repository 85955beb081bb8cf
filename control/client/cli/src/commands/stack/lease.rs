//! A stack's lease, which keeps two deployments from interleaving, and the revision that its holder
//! records.
//!
//! One task renews the lease until the [`Lease`] is dropped. The cluster then gives the lease to the
//! next client after [`LEASE_TIME`].
use super::{history, output::Output};
use crate::{
    client::Client,
    error::{CliError, CliResult},
};
use bytes::Bytes;
use serde::Serialize;
use shoal_common::{Backoff, spawn};
use shoal_model::stacks::{
    Acquisition, Beginning, History, LEASE_HEADER, LEASE_TIME, Outcome, is_stack_name,
};
use std::time::Duration;
use tokio::{
    task::AbortHandle,
    time::{sleep, timeout},
};

/// Several renewals in a row can fail before the lease expires.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(1);
/// Attempts at a request while the cluster has no leader. The daemon waits some seconds in each.
const MAX_ATTEMPTS: usize = 4;

/// The right to change one stack.
pub(crate) struct Lease {
    client: Client,
    history: History,
    /// `None` if the cluster cannot keep histories.
    held: Option<Held>,
    /// Why it cannot.
    pub(super) unsupported: Option<String>,
}

struct Held {
    path: String,
    renewal: AbortHandle,
}

impl Drop for Held {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

impl Lease {
    /// Waits for as long as another client keeps the lease.
    pub(crate) async fn acquire(client: &Client, stack: &str, output: &Output) -> CliResult<Lease> {
        let mut lease = Lease {
            client: client.clone(),
            history: History::default(),
            held: None,
            unsupported: None,
        };
        // The daemon rejects such a stack's services with a better message.
        if !is_stack_name(stack) {
            return Ok(lease);
        }
        let path = history::path(stack);
        let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
        let mut announced = None;
        loop {
            let response = match client.post_empty(&format!("{path}/lease")).await {
                Ok(response) => response,
                Err(error) if announced.is_some() && has_no_leader(&error) => {
                    sleep(backoff.advance()).await;
                    post(client, &format!("{path}/lease"), &()).await?
                }
                Err(error) => {
                    let Some(reason) = history::why_unsupported(&error) else { return Err(error) };
                    lease.unsupported = Some(reason.to_owned());
                    return Ok(lease);
                }
            };
            match serde_json::from_slice(&response).map_err(CliError::bad_response)? {
                Acquisition::Granted { id, history } => {
                    lease.client =
                        client.with_header(LEASE_HEADER, &format!("{stack}/{}", id.0))?;
                    lease.history = history;
                    let renewal = spawn(renew(lease.client.clone(), format!("{path}/renew")));
                    lease.held = Some(Held { path, renewal: renewal.abort_handle() });
                    return Ok(lease);
                }
                Acquisition::Held { author, since } => {
                    if announced.replace(since) != Some(since) {
                        output.note(format!(
                            "Waiting for another deployment of {stack}, by {author}. If its client \
                             has died, this takes at most {} s.",
                            LEASE_TIME.as_secs()
                        ));
                    }
                }
            }
            sleep(backoff.advance()).await;
        }
    }

    /// Make all changes with this client. The daemon rejects them once the lease is lost.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The retained revisions. After [`Lease::begin`], they include the new one.
    pub(super) fn history(&self) -> &History {
        &self.history
    }

    /// Records the revision as in progress. Call it before the first change.
    pub(super) async fn begin(&mut self, beginning: &Beginning) -> CliResult<()> {
        let Some(held) = &self.held else { return Ok(()) };
        let response = post(&self.client, &format!("{}/begin", held.path), beginning).await?;
        self.history = serde_json::from_slice(&response).map_err(CliError::bad_response)?;
        Ok(())
    }

    /// Records the result, if a revision has begun, and releases the lease. Fails if it was lost.
    pub(crate) async fn finish(self, outcome: Outcome) -> CliResult<()> {
        let Some(held) = &self.held else { return Ok(()) };
        post(&self.client, &format!("{}/finish", held.path), &outcome).await.map(drop)
    }
}

/// Ignores failures, because the next change reports a lost lease.
async fn renew(client: Client, path: String) {
    loop {
        sleep(RENEWAL_INTERVAL).await;
        drop(timeout(LEASE_TIME / 2, client.post_empty(&path)).await);
    }
}

async fn post(client: &Client, path: &str, body: &impl Serialize) -> CliResult<Bytes> {
    let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
    for _ in 1..MAX_ATTEMPTS {
        match client.post(path, body).await {
            Err(error) if has_no_leader(&error) => sleep(backoff.advance()).await,
            result => return result,
        }
    }
    client.post(path, body).await
}

fn has_no_leader(error: &CliError) -> bool {
    matches!(error, CliError::Daemon { status: 503, .. })
}
