//! Log subscriptions of a session, and other requests with long answers. Each has a tokio task. All
//! of them end with the session.
//!
//! They share a separate connection to the manager. It is opened for the first subscription and
//! closed after the last. So a slow reader or a large log does not delay heartbeats and
//! assignments.
use super::{SessionConfig, config::Connection};
use shoal_common::{Backoff, spawn};
use shoal_identity::MAX_STREAMS;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{sync::OnceCell, task::AbortHandle, time::sleep};
use tonic::transport::Channel;

/// Maximum number of log subscriptions. A connection has that many streams.
const MAX_SUBSCRIPTIONS: usize = MAX_STREAMS as usize;

/// Most attempts to connect. A manager may be busy.
const MAX_ATTEMPTS: u32 = 4;

/// Delay after the first attempt. It doubles after each further one.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Running log subscriptions.
pub(super) struct Subscriptions {
    manager: SocketAddr,
    max_retry_delay: Duration,
    /// Shared by the running subscriptions; closed when the last one ends.
    connection: Weak<OnceCell<Connection>>,
    running: BTreeMap<String, AbortHandle>,
}

impl Subscriptions {
    pub(super) fn new(manager: SocketAddr, max_retry_delay: Duration) -> Subscriptions {
        Subscriptions {
            manager,
            max_retry_delay,
            connection: Weak::new(),
            running: BTreeMap::new(),
        }
    }

    /// Starts work that sends the manager what it has requested by this id.
    pub(super) fn begin<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        config: &SessionConfig,
        id: String,
        work: impl FnOnce(Channel) -> F + Send + 'static,
    ) {
        self.running.retain(|_, task| !task.is_finished());
        if self.running.len() >= MAX_SUBSCRIPTIONS {
            tracing::warn!(
                "refused a request for logs or paths: the limit of {MAX_SUBSCRIPTIONS} is reached"
            );
            return;
        }
        let connection = self.connection.upgrade().unwrap_or_default();
        self.connection = Arc::downgrade(&connection);
        let config = config.clone();
        let (manager, max_retry_delay) = (self.manager, self.max_retry_delay);
        let send = async move {
            let mut backoff = Backoff::unlimited(RETRY_DELAY);
            for attempt in 1.. {
                let connect = || config.connect(manager, max_retry_delay);
                match connection.get_or_try_init(connect).await {
                    Ok(open) => return work(open.channel.clone()).await,
                    Err(error) if attempt == MAX_ATTEMPTS => {
                        return tracing::warn!(%manager, "logs cannot be sent: {error:#}");
                    }
                    Err(_) => sleep(backoff.advance_with_jitter()).await,
                }
            }
        };
        self.running.insert(id, spawn(send).abort_handle());
    }

    pub(super) fn end(&mut self, id: &str) {
        if let Some(task) = self.running.remove(id) {
            task.abort();
        }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        self.running.values().for_each(AbortHandle::abort);
    }
}
