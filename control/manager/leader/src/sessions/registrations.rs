//! Limits registrations. Otherwise nodes that all reconnect at the same time would overload the
//! manager. Also notices hosts that keep registering as the same node.
use crate::clock::Uptime;
use parking_lot::Mutex;
use shoal_decisions::{Clones, RegistrationWindow};
use shoal_model::{Finding, State};
use std::net::IpAddr;
use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};
use tonic::Status;

/// Maximum number of simultaneous registrations. Each is a transaction, and simultaneous ones share
/// one flush of the store.
const MAX_CONCURRENT: usize = 64;

pub(crate) struct RegistrationLimiter {
    uptime: Uptime,
    registrations: Mutex<RegistrationWindow>,
    clones: Mutex<Clones>,
    permits: Semaphore,
}

impl RegistrationLimiter {
    pub(crate) fn new(uptime: Uptime) -> RegistrationLimiter {
        let permits = Semaphore::new(MAX_CONCURRENT);
        RegistrationLimiter {
            uptime,
            registrations: Mutex::default(),
            clones: Mutex::default(),
            permits,
        }
    }

    /// Refuses a node that registers too often.
    pub(crate) fn check(&self, node: &str) -> Result<(), Status> {
        let now = self.uptime.now();
        let admitted = self.registrations.lock().admit(node, now);
        admitted.map_err(|wait| {
            // The refused host shows this message in its log and its status.
            let cause = match self.clones.lock().describe(node, now) {
                Some(hosts) => format!(" ({hosts}: was a disk cloned?)"),
                None => String::new(),
            };
            Status::unavailable(format!(
                "node {node} registers too often{cause}; try again in {:.1} s",
                wait.as_secs_f64()
            ))
        })
    }

    /// Notes the address from which a node's daemon asks to register.
    pub(crate) fn handle_hello(&self, node: &str, address: IpAddr) {
        self.clones.lock().handle_session(node, address, self.uptime.now());
    }

    /// The nodes that run on several hosts.
    pub(crate) fn findings(&self, state: &State) -> Vec<Finding> {
        self.clones.lock().findings(state, self.uptime.now())
    }

    /// Waits until the node may register.
    pub(crate) async fn permit(&self) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.permits.acquire().await
    }
}
