//! Limits registrations. Otherwise nodes that all reconnect at the same time would overload the
//! manager.
use crate::clock::Uptime;
use parking_lot::Mutex;
use shoal_decisions::RegistrationWindow;
use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};
use tonic::Status;

/// Maximum number of simultaneous registrations. Each is a transaction, and simultaneous ones share
/// one flush of the store.
const MAX_CONCURRENT: usize = 64;

pub(crate) struct RegistrationLimiter {
    uptime: Uptime,
    registrations: Mutex<RegistrationWindow>,
    permits: Semaphore,
}

impl RegistrationLimiter {
    pub(crate) fn new(uptime: Uptime) -> RegistrationLimiter {
        let permits = Semaphore::new(MAX_CONCURRENT);
        RegistrationLimiter { uptime, registrations: Mutex::default(), permits }
    }

    /// Refuses a node that registers too often.
    pub(crate) fn check(&self, node: &str) -> Result<(), Status> {
        let mut registrations = self.registrations.lock();
        registrations.admit(node, self.uptime.now()).map_err(|wait| {
            Status::unavailable(format!(
                "node {node} registers too often; try again in {:.1} s",
                wait.as_secs_f64()
            ))
        })
    }

    /// Waits until the node may register.
    pub(crate) async fn permit(&self) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.permits.acquire().await
    }
}
