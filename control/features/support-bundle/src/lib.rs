//! Collects versions, network settings, findings and logs of all nodes into one archive for a bug report.
//! The daemon registers [`FEATURE`], and the command line calls [`without_daemon`] if the daemon is down.
//! This crate must not put a secret, a variable's value or a container's output into the archive.
#![forbid(unsafe_code)]

mod archive;
mod host;
mod json;
mod logs;
mod redactor;
mod report;
mod routes;
mod secrets;

pub use host::Host;
pub use logs::record_daemon_log;

use archive::Archive;
use redactor::Redactor;
use shoal_common::boxed;
use shoal_feature_registration::Feature;
use shoal_manager::feature::ManagerStart;
use std::io;

/// Registers support bundles with the daemon.
pub const FEATURE: Feature = Feature {
    name: "support bundles",
    routes: routes::all,
    // Bundles are needed most when there is no leader.
    manager: ManagerStart::Never,
    node: None,
};

/// Returns an archive with what this process can read on its own host.
///
/// # Errors
/// If the archive cannot be built. A source that cannot be read is noted in its file instead.
#[boxed]
pub async fn without_daemon(host: Host) -> io::Result<Vec<u8>> {
    let report = host.report().await?;
    let mut redactor = Redactor::default();
    secrets::add_containers(&mut redactor, &host);
    let mut archive = Archive::new(redactor);
    archive.warn("the daemon did not respond, so the bundle has only this host, without findings");
    archive.add_node(&host::hostname(), Ok(report))?;
    Ok(archive.finish()?.bytes)
}
