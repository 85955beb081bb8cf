//! `shoal daemon --teardown`: stops all containers, and removes what the daemon has left in the
//! kernel and in its run-time directory.
//!
//! Then the host is as after a reboot, and the next daemon starts as it does there. systemd runs
//! this before the host shuts down, and the Debian package before its removal.
use crate::{arguments::DaemonArguments, daemon, docker_host::DockerHost, presence};
use anyhow::{Context, Result};
use shoal_common::unmount_below;
use shoal_containers::{Runtime, RuntimeConfig, remove_cgroup_parent};
use shoal_images::ImageStore;
use std::{fs, io, path::Path, sync::Arc};
use tokio::task::block_in_place;

/// Returns when nothing is left.
///
/// # Errors
/// If a daemon runs, or something cannot be removed.
pub(crate) async fn run(arguments: DaemonArguments) -> Result<()> {
    let plugins = arguments.plugin_directories();
    let DaemonArguments { data_root, exec_root, bpf_root, cgroup_parent, .. } = arguments;
    if !exec_root.exists() {
        return Ok(()); // no daemon has run since the host was started
    }
    let _lock = daemon::lock(&data_root)?;
    crate::supervisor::end(&exec_root)?;
    presence::announce_shutdown(&data_root).await;
    let images = block_in_place(|| ImageStore::open(&data_root.join("images")))?;
    let mut config = RuntimeConfig::new(
        data_root.join("containers"),
        exec_root.join("containers"),
        cgroup_parent.clone(),
    );
    config.volumes.plugins = plugins;
    let runtime = Runtime::open(config, Arc::new(images)).await?;
    runtime.stop_all().await?;
    block_in_place(|| shoal_build::end_builds(&cgroup_parent));
    shoal_network::tear_down(&exec_root, &bpf_root).await.context("remove the data plane")?;
    block_in_place(|| remove_cgroup_parent(&cgroup_parent))?;
    // A daemon that was killed has left its files at Docker's paths.
    if let Some(docker_host) = DockerHost::claim(&arguments.hosts, &data_root, &exec_root).await? {
        docker_host.remove();
    }
    remove(&bpf_root, |directory| fs::remove_dir(directory))?;
    remove(&exec_root, |directory| fs::remove_dir_all(directory))
}

/// Removes a directory after unmounting everything in it. Otherwise the files of a mounted volume
/// would be deleted, too.
fn remove(directory: &Path, by: impl FnOnce(&Path) -> io::Result<()>) -> Result<()> {
    let failed = || format!("remove {}", directory.display());
    let Ok(directory) = directory.canonicalize() else { return Ok(()) };
    unmount_below(&directory).with_context(failed)?;
    by(&directory).with_context(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounted_files_survive_whatever_the_names_of_their_mount_points() {
        let home = tempfile::tempdir().unwrap();
        let data = home.path().join("data");
        fs::create_dir(&data).unwrap();
        let root = home.path().join("exec root");
        let neighbour = home.path().join("exec root 2");
        // The second mount hides the first.
        for point in [root.join("a\t\\/b"), root.join("a\t\\"), neighbour.clone()] {
            fs::create_dir_all(&point).unwrap();
            let source = tempfile::tempdir_in(&data).unwrap().keep();
            fs::write(source.join("row"), "").unwrap();
            rustix::mount::mount_bind(&source, &point).expect("needs CAP_SYS_ADMIN");
        }
        let removed = remove(&root, |directory| fs::remove_dir_all(directory));
        let is_neighbour_mounted = neighbour.join("row").exists();
        unmount_below(home.path()).unwrap();
        assert!(fs::read_dir(&data).unwrap().all(|it| it.unwrap().path().join("row").exists()));
        removed.unwrap();
        assert!(is_neighbour_mounted && !root.exists());
    }
}
