//! `shoal daemon --teardown`: stops all containers, and removes what the daemon has left in the
//! kernel and in its run-time directory.
//!
//! Then the host is as after a reboot, and the next daemon starts as it does there. systemd runs
//! this before the host shuts down, and the Debian package before its removal.
use crate::{arguments::DaemonArguments, daemon, docker_host::DockerHost, presence};
use anyhow::{Context, Result};
use rustix::mount::{UnmountFlags, unmount};
use shoal_containers::{Runtime, RuntimeConfig, remove_cgroup_parent};
use shoal_images::ImageStore;
use shoal_volumes::PluginDirectories;
use std::{fs, io, path::Path, sync::Arc};
use tokio::task::block_in_place;

/// Returns when nothing is left.
///
/// # Errors
/// If a daemon runs, or something cannot be removed.
pub(crate) async fn run(arguments: DaemonArguments) -> Result<()> {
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
    if !arguments.plugin_dirs.is_empty() {
        config.volumes.plugins = PluginDirectories::only(arguments.plugin_dirs);
    }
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
    let table = fs::read_to_string("/proc/self/mountinfo").with_context(failed)?;
    for point in mount_points(&table, &directory) {
        unmount(point, UnmountFlags::DETACH).with_context(failed)?;
    }
    by(&directory).with_context(failed)
}

/// Mount points at or below a directory, the last one mounted first. The format is described in
/// proc(5).
fn mount_points<'a>(table: &'a str, directory: &Path) -> Vec<&'a Path> {
    let points = table.lines().rev().filter_map(|line| line.split(' ').nth(4)).map(Path::new);
    points.filter(|point| point.starts_with(directory)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_are_removed_in_reverse_order_and_only_below_the_directory() {
        let table = "27 1 8:1 / / rw shared:1 - ext4 /dev/vda rw\n\
                     30 27 0:5 / /run/shoal/netns rw - tmpfs run rw\n\
                     31 30 0:4 net:[1] /run/shoal/netns/a rw - nsfs nsfs rw\n\
                     32 27 0:6 / /run/shoal-other rw - tmpfs tmpfs rw\n";
        let found = mount_points(table, Path::new("/run/shoal"));
        assert_eq!(found, [Path::new("/run/shoal/netns/a"), Path::new("/run/shoal/netns")]);
    }
}
