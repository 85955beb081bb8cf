//! Removes the locks that a former leader has left.
//!
//! restic regards another host's lock as live for 30 minutes, and cannot remove a single lock. So
//! every leader's restic runs under a host name that identifies the cluster, and locks are removed
//! only if all of them have that name.
use crate::{LIST, Restic, ResticError};
use serde_json::Value;
use shoal_common::boxed;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::sleep;

/// A deposed leader kills its restic within five seconds.
const GRACE: Duration = Duration::from_secs(6);

/// Runs its arguments under the host name `$0`, or under the real one if that is not permitted. The
/// end of the input interrupts them, so that a killed daemon leaves no restic that relies on its lock.
pub(crate) const LAUNCHER: &str = r#"exec 3<&0 </dev/null
(read -r line <&3; kill -INT 0) >/dev/null 2>&1 &
name='{ echo "$0" >/proc/sys/kernel/hostname || hostname "$0"; } 2>/dev/null; exec "$@"'
unshare --uts true 2>/dev/null && exec unshare --uts sh -c "$name" "$0" "$@"
exec "$@""#;

/// The lock that the next command takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// A backup.
    Shared,
    /// The removal of snapshots or data.
    Exclusive,
}

pub(crate) fn host_name(cluster: &str) -> String {
    format!("shoal-{cluster}")
}

impl Restic {
    /// Removes stale locks, and this cluster's locks if they block the access. No other restic of
    /// the caller may hold one. Returns whether a former leader's locks were removed.
    #[boxed]
    pub async fn unlock(&self, cluster: &str, access: Access) -> Result<bool, ResticError> {
        if self.locks().await?.is_empty() {
            return Ok(false);
        }
        self.run(&["unlock"], LIST).await?;
        let locks = self.locks().await?;
        let mut is_blocked = false;
        for id in &locks {
            // A lock that has vanished had a live owner.
            let json = self.run(&["cat", "lock", "--no-lock", id], LIST).await.unwrap_or_default();
            let lock: Value = serde_json::from_slice(&json).unwrap_or_default();
            if lock["hostname"] != host_name(cluster) {
                return Ok(false);
            }
            is_blocked |= access == Access::Exclusive || lock["exclusive"] == true;
        }
        if !is_blocked {
            return Ok(false);
        }
        sleep(GRACE).await;
        if self.locks().await? != locks {
            return Ok(false);
        }
        self.run(&["unlock", "--remove-all"], LIST).await.map(|_| true)
    }

    async fn locks(&self) -> Result<BTreeSet<String>, ResticError> {
        let ids = self.run(&["list", "locks", "--no-lock", "--quiet"], LIST).await?;
        Ok(String::from_utf8_lossy(&ids).lines().map(str::to_owned).collect())
    }
}
