//! Enforces what must happen on time without a daemon: the end of a lease, and that of a hold. Only a
//! container that writes a volume or a host path has this thread.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::thread::{self, sleep};
use std::time::Duration;

use super::ShimConfig;
use super::notes::note;
use crate::hold::{HELD, release};
use crate::leases::Deadline;

const INTERVAL: Duration = Duration::from_secs(1);

/// Why the container was killed.
pub(super) static KILLED: OnceLock<String> = OnceLock::new();

/// Why the container must not run.
pub(super) fn ended_lease(config: &ShimConfig) -> Option<String> {
    let (storage, _) = config.leases.iter().find(|(_, file)| Deadline(file).has_passed())?;
    Some(format!("the lease on {storage} has expired, so another node may take over"))
}

/// `node` is the container's cgroup. The current directory is its bundle.
pub(super) fn watch(config: &ShimConfig, node: PathBuf) -> io::Result<()> {
    if config.leases.is_empty() {
        return Ok(());
    }
    let config = config.clone();
    let watch = move || loop {
        if let Some(reason) = ended_lease(&config) {
            KILLED.get_or_init(|| reason);
            if let Err(error) = std::fs::write(node.join("cgroup.kill"), "1") {
                note("kill the container", error);
            }
        }
        if Deadline(Path::new(HELD)).has_passed() {
            release(Path::new("."), &node);
        }
        sleep(INTERVAL);
    };
    thread::Builder::new().name("deadlines".into()).spawn(watch).map(drop)
}
