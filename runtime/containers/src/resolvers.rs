//! Follows the host's `resolv.conf`, and renews that of running containers.
//!
//! One tokio task reads the host's files, and ends with the [`Runtime`]. It polls, because they are
//! often links whose targets get replaced.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

use shoal_common::{spawn_blocking, tick};
use tokio::sync::watch;

use crate::error::{IoContext, RuntimeError};
use crate::info::ContainerInfo;
use crate::runtime::{Runtime, Shared, blocking};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The contents of the host's files. A file that cannot be read is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HostResolvers {
    /// `/etc/resolv.conf`.
    pub file: String,
    /// The resolvers behind systemd-resolved, whose own address containers cannot reach.
    pub behind_resolved: String,
}

impl HostResolvers {
    /// Reads the files.
    pub async fn read() -> HostResolvers {
        spawn_blocking(HostResolvers::read_here).await.unwrap_or_default()
    }

    fn read_here() -> HostResolvers {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        HostResolvers {
            file: read("/etc/resolv.conf"),
            behind_resolved: read("/run/systemd/resolve/resolv.conf"),
        }
    }

    /// Whether the host has a resolver. It has none while it changes its network.
    pub fn has_server(&self) -> bool {
        self.file.lines().any(|line| line.trim_start().starts_with("nameserver"))
    }
}

impl Runtime {
    /// Reports each change of the host's resolvers. The first report comes at once, since they may
    /// have changed after a container was created.
    pub fn resolver_changes(&self) -> watch::Receiver<()> {
        let mut changes = self.shared.resolver_changes.subscribe();
        changes.mark_changed();
        changes
    }

    /// Replaces the `resolv.conf` of a running container, unless the container has edited it, as VPN
    /// clients do. A failure is logged.
    pub async fn renew_resolv_conf(&self, info: &ContainerInfo, text: String) {
        if let Err(error) = self.try_renew_resolv_conf(info, text).await {
            tracing::warn!(
                container = info.id, %error,
                "cannot apply the host's new resolvers to a container: restart it"
            );
        }
    }

    async fn try_renew_resolv_conf(
        &self,
        info: &ContainerInfo,
        text: String,
    ) -> Result<(), RuntimeError> {
        let Some(old) = info.spec.resolv_conf.clone().filter(|old| *old != text) else {
            return Ok(());
        };
        let path = info.directory.join("resolv.conf");
        let new = text.clone();
        let replaced = blocking(move || replace(&path, &old, &new).at("write", &path)).await?;
        tracing::debug!(container = info.id, replaced, "the resolvers of a container have changed");
        if replaced {
            self.update(&info.id, move |spec| spec.resolv_conf = Some(text)).await?;
        }
        Ok(())
    }
}

/// Announces changes until the runtime is dropped.
pub(crate) async fn watch(shared: Weak<Shared>) {
    let mut known = HostResolvers::read().await;
    loop {
        tick(POLL_INTERVAL).await;
        // Waking another thread would cost more than reading two cached files.
        let present = HostResolvers::read_here();
        let Some(shared) = shared.upgrade() else { return };
        if present != known {
            known = present;
            shared.resolver_changes.send_replace(());
        }
    }
}

/// Writes in place, since the file is mounted in the container. Returns `false` if it has neither
/// text. It has the new one if a daemon ended before it had recorded that.
fn replace(path: &Path, old: &str, new: &str) -> io::Result<bool> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut present = Vec::new();
    // The container can make the file as long as it likes.
    (&file).take(old.len().max(new.len()) as u64 + 1).read_to_end(&mut present)?;
    if present != old.as_bytes() && present != new.as_bytes() {
        return Ok(false);
    }
    // With the padding, a reader sees neither an empty file nor the end of the old text.
    let padding = "\n".repeat(present.len().saturating_sub(new.len()));
    file.write_all_at([new, &padding].concat().as_bytes(), 0)?;
    file.set_len(new.len() as u64)?;
    Ok(true)
}
