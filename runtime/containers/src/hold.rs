//! Freezes containers for a moment, while their volumes are read.
//!
//! Unlike a pause this has no events and changes no state, so an exec or a health check only takes
//! longer. It ends at its time limit whatever its caller does. If the daemon dies, the shim ends it.

use std::fs;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::error::{IoContext, RuntimeError};
use crate::leases::{Deadline, uptime};
use crate::pause::{REQUEST, wait_until_frozen};
use crate::runtime::{Container, Runtime};

/// The [`Deadline`] of a hold, in the container's bundle.
pub(crate) const HELD: &str = "held";
/// How long a hold waits for a container that is being started or stopped.
const BUSY: Duration = Duration::from_millis(500);

/// What has come of a hold.
#[derive(Debug, PartialEq, Eq)]
pub enum Held<T> {
    /// The containers have stood still during all of the work, which has this result.
    Throughout(T),
    /// The time limit has passed before its end.
    TooLong,
    /// A container is changing its state. Nothing was done.
    Busy,
}

impl Runtime {
    /// Does some work while these containers are frozen. The work gets the [`uptime`] at which they go
    /// on. Blocks, on a thread that has a tokio runtime.
    ///
    /// # Errors
    /// If a container cannot be frozen.
    pub fn hold<T>(
        &self,
        ids: &[String],
        limit: Duration,
        work: impl FnOnce(Duration) -> T,
    ) -> Result<Held<T>, RuntimeError> {
        let all = Vec::from_iter(ids.iter().filter_map(|id| self.shared.find(id).ok()));
        let locks = futures_util::future::join_all(all.iter().map(|one| one.busy.lock()));
        let Ok(_locks) = Handle::current().block_on(async { timeout(BUSY, locks).await }) else {
            return Ok(Held::Busy);
        };
        let runs = |one: &&Arc<Container>| one.running() && !one.life.borrow().paused;
        let places = Vec::from_iter(
            all.iter()
                .filter(runs)
                .map(|one| (&one.dirs.bundle, self.shared.cgroups.v2_node(&one.cgroup))),
        );
        let end = uptime() + limit;
        let requested = places.iter().try_for_each(|(bundle, node)| {
            Deadline(&bundle.join(HELD)).write(end)?;
            fs::write(node.join(REQUEST), "1").at("freeze the processes in", node)
        });
        thread::scope(|scope| {
            let ((_working, ended), places) = (mpsc::channel::<()>(), &places);
            scope.spawn(move || {
                // The work's end drops the sender.
                let _ = ended.recv_timeout(end.saturating_sub(uptime()));
                places.iter().for_each(|(bundle, node)| release(bundle, node));
            });
            let frozen = places.iter().map(|(_, node)| {
                wait_until_frozen(node, end.saturating_sub(uptime()))
                    .at("freeze the processes in", node)
            });
            let result = requested
                .and_then(|()| frozen.collect())
                .map(|()| work(if places.is_empty() { Duration::MAX } else { end }));
            if uptime() < end || places.is_empty() {
                result.map(Held::Throughout)
            } else {
                Ok(Held::TooLong)
            }
        })
    }
}

/// Ends the hold of the container with this bundle and cgroup, if it has one.
pub(crate) fn release(bundle: &Path, node: &Path) {
    if bundle.join(HELD).exists() {
        // These fail only if the container has ended, or if its shim was faster.
        let _ = fs::write(node.join(REQUEST), "0");
        let _ = fs::remove_file(bundle.join(HELD));
    }
}
