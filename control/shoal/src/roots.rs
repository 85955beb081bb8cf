//! Creates the data root and the run-time root, and closes them to the host's other accounts.
use anyhow::{Context, Result};
use std::{
    fs::{self, File},
    os::unix::fs::{PermissionsExt, chown},
    path::Path,
};

/// Only root and the directory's group may pass through (Docker's mode since CVE-2021-41091). So
/// nothing below depends on its own mode.
pub(crate) const MODE: u32 = 0o710;

/// Locks the data root for this daemon, and returns the lock. A daemon that is refused changes nothing
/// for the clients of the one that runs.
///
/// Also closes the directories of an earlier version. `group` is that of the API's sockets: its
/// members must reach the one in the run-time root, which may be within the data root.
pub(crate) fn claim(data_root: &Path, exec_root: &Path, group: Option<u32>) -> Result<File> {
    for root in [data_root, exec_root] {
        fs::create_dir_all(root).with_context(|| format!("create {}", root.display()))?;
    }
    let lock = crate::daemon::lock(data_root)?;
    for root in [data_root, exec_root] {
        protect(root, group.filter(|_| exec_root.starts_with(root)))?;
    }
    Ok(lock)
}

/// Creates the run-time root again if it was deleted.
pub(crate) fn restore(exec_root: &Path, group: Option<u32>) -> Result<()> {
    if exec_root.exists() {
        return Ok(());
    }
    fs::create_dir_all(exec_root).with_context(|| format!("create {}", exec_root.display()))?;
    protect(exec_root, group)
}

fn protect(root: &Path, group: Option<u32>) -> Result<()> {
    chown(root, None, Some(group.unwrap_or(0)))
        .and_then(|()| fs::set_permissions(root, fs::Permissions::from_mode(MODE)))
        .with_context(|| format!("protect {}", root.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{os::unix::process::CommandExt, process::Command};

    const NOBODY: u32 = 65_534;
    const CLIENTS: u32 = 4_242;

    #[test]
    fn other_accounts_enter_neither_root_and_clients_only_the_one_with_the_socket() {
        let home = tempfile::tempdir().unwrap();
        let roots = ["data", "run"].map(|name| home.path().join(name));
        // As an earlier version has left them.
        for directory in [home.path(), &roots[0], &roots[1]] {
            fs::create_dir_all(directory.join("inner")).unwrap();
            fs::set_permissions(directory, fs::Permissions::from_mode(0o711)).unwrap();
        }
        let entered_by = |group| {
            roots.each_ref().map(|root| {
                let mut look = Command::new("test");
                look.arg("-e").arg(root.join("inner")).uid(NOBODY).gid(group);
                look.status().unwrap().success()
            })
        };
        assert_eq!(entered_by(NOBODY), [true, true]);
        claim(&roots[0], &roots[1], Some(CLIENTS)).unwrap();
        assert_eq!([entered_by(NOBODY), entered_by(CLIENTS)], [[false, false], [false, true]]);
    }
}
