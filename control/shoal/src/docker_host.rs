//! Makes this host look like a Docker host: clients and containers find the daemon's socket, state
//! and pid file at Docker's paths. A third of all stack files mount some of them.
//!
//! An installed Docker daemon keeps what it has: its process, a socket that systemd holds for it,
//! or its state directory. While this daemon has Docker's paths, its pid file keeps a Docker daemon
//! from starting in Shoal's data.
use crate::sockets;
use anyhow::{Context, Result};
use shoal_decisions::DockerPresence;
use std::{
    fs, io,
    path::{Component, Path, PathBuf, absolute},
    process,
};

/// Default socket of Docker's clients.
pub(crate) const SOCKET: &str = "unix:///var/run/docker.sock";

/// Docker's storage driver that unpacks layers as Shoal does.
const DRIVER: &str = "overlay2";

/// Docker's paths.
#[derive(Debug, Clone)]
struct Paths {
    socket: PathBuf,
    pidfile: PathBuf,
    state: PathBuf,
}

impl Paths {
    fn below(root: &Path) -> Self {
        let [socket, pidfile, state] =
            ["var/run/docker.sock", "var/run/docker.pid", "var/lib/docker"].map(|p| root.join(p));
        Self { socket, pidfile, state }
    }
}

/// Docker's paths on this host, held until this is dropped.
#[derive(Debug)]
pub(crate) struct DockerHost {
    paths: Paths,
    /// The target of `paths.state`: a link to the data root in a directory that a reboot clears. A
    /// Docker daemon that starts before this one then finds no state instead of Shoal's.
    link: PathBuf,
}

impl DockerHost {
    /// Claims Docker's paths for a daemon that serves `hosts`. `None` if `hosts` contains only
    /// other sockets, or a Docker daemon is running.
    pub(crate) async fn claim(
        hosts: &[String],
        data_root: &Path,
        exec_root: &Path,
    ) -> Result<Option<Self>> {
        let named = |host: &String| host == SOCKET || host == "unix:///run/docker.sock";
        if !hosts.is_empty() && !hosts.iter().any(named) {
            return Ok(None);
        }
        Self::claim_at(Paths::below(Path::new("/")), data_root, exec_root).await
    }

    async fn claim_at(paths: Paths, data_root: &Path, exec_root: &Path) -> Result<Option<Self>> {
        if is_docker(&paths.pidfile) || sockets::is_served(&paths.socket).await {
            tracing::info!(
                socket = %paths.socket.display(),
                "a Docker daemon already serves this socket: Shoal serves its own socket only"
            );
            return Ok(None);
        }
        let docker_host = Self { link: absolute(exec_root)?.join("data-root"), paths };
        let data_root = absolute(data_root)?;
        // For programs and containers that read Docker's files. With a full disk the daemon does
        // without.
        if let Err(error) = docker_host.write_pidfile() {
            tracing::warn!("programs do not find the daemon by Docker's process id: {error:#}");
        }
        let linked =
            link_docker_names(&data_root).and_then(|()| docker_host.link_state(&data_root));
        if let Err(error) = linked {
            tracing::warn!("containers may not find Shoal's data below Docker's paths: {error:#}");
        }
        Ok(Some(docker_host))
    }

    /// The state directory that clients see as `DockerRootDir`. `None` if it belongs to Docker.
    pub(crate) fn state(&self) -> Option<&Path> {
        let state = &self.paths.state;
        // Earlier versions made an absolute link.
        let is_own =
            |to: PathBuf| to == self.link || relative(&self.link, state).is_ok_and(|own| own == to);
        let leads_here = fs::read_link(state).is_ok_and(is_own);
        leads_here.then_some(&self.paths.state)
    }

    /// Removes also the socket that a killed daemon has left.
    pub(crate) fn remove(self) {
        // Best effort: the next daemon replaces it.
        let _ = fs::remove_file(&self.paths.socket);
    }

    fn write_pidfile(&self) -> Result<()> {
        let path = &self.paths.pidfile;
        fs::write(path, process::id().to_string())
            .with_context(|| format!("write {}", path.display()))
    }

    fn link_state(&self, data_root: &Path) -> Result<()> {
        let state = &self.paths.state;
        relative(data_root, &self.link)
            .and_then(|to| replace_link(&to, &self.link))
            .with_context(|| format!("link {}", self.link.display()))?;
        let link = |to: PathBuf| match self.state() {
            Some(_) => replace_link(&to, state),
            None => std::os::unix::fs::symlink(to, state),
        };
        match relative(&self.link, state).and_then(link) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                if self.state().is_none() {
                    tracing::info!(
                        path = %state.display(), data_root = %data_root.display(),
                        "this path belongs to Docker and is left unchanged: containers that mount \
                         it do not see Shoal's data"
                    );
                }
                Ok(())
            }
            other => other.with_context(|| format!("link {}", state.display())),
        }
    }
}

impl Drop for DockerHost {
    fn drop(&mut self) {
        // Best effort: the next start replaces what is left.
        if self.state().is_some() {
            let _ = fs::remove_file(&self.paths.state);
        }
        let own = process::id().to_string();
        if fs::read_to_string(&self.paths.pidfile).is_ok_and(|pid| pid == own) {
            let _ = fs::remove_file(&self.paths.pidfile);
        }
    }
}

/// Whether Docker's daemon runs on this host, and is a member of a Docker swarm.
pub(crate) fn docker_presence() -> DockerPresence {
    let paths = Paths::below(Path::new("/"));
    match is_docker(&paths.pidfile) {
        false => DockerPresence::None,
        true if paths.state.join("swarm/docker-state.json").exists() => DockerPresence::Swarm,
        true => DockerPresence::Engine,
    }
}

/// Whether a pid file belongs to a running Docker daemon. After a crash the pid may be another
/// process's.
fn is_docker(pidfile: &Path) -> bool {
    let pid = fs::read_to_string(pidfile).unwrap_or_default();
    let name = fs::read_to_string(format!("/proc/{}/comm", pid.trim())).unwrap_or_default();
    name.trim_end() == "dockerd"
}

/// Links Docker's names for the data root's content. cAdvisor reads a container's `mount-id` there
/// and measures the directory `diff` that it names.
fn link_docker_names(data_root: &Path) -> Result<()> {
    let mounts = data_root.join("image").join(DRIVER).join("layerdb/mounts");
    let links =
        [(data_root.join(DRIVER), "images/snapshots"), (mounts, "../../../images/snapshots")];
    for (link, to) in links {
        let parent = link.parent().unwrap_or(data_root);
        fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
        replace_link(Path::new(to), &link).with_context(|| format!("link {}", link.display()))?;
    }
    // Stacks mount it before there is a volume.
    let volumes = data_root.join("volumes");
    fs::create_dir_all(&volumes).with_context(|| format!("create {}", volumes.display()))
}

/// The way from `link` to `target`. A relative link also works in a container that mounts the host's
/// root directory, as at `/host`.
fn relative(target: &Path, link: &Path) -> io::Result<PathBuf> {
    let directory = |path: &Path| fs::canonicalize(path.parent().unwrap_or(path));
    let to = directory(target)?.join(target.file_name().unwrap_or_default());
    let from = directory(link)?;
    let common = from.components().zip(to.components()).take_while(|(a, b)| a == b).count();
    let up = from.components().skip(common).map(|_| Component::ParentDir);
    Ok(up.chain(to.components().skip(common)).collect())
}

fn replace_link(to: &Path, link: &Path) -> io::Result<()> {
    if fs::read_link(link).is_ok_and(|now| now == to) {
        return Ok(());
    }
    match fs::remove_file(link) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    std::os::unix::fs::symlink(to, link)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixListener;

    /// A host's root directory, with Shoal's data root and run-time directory.
    struct Root(PathBuf);

    impl Root {
        fn new(name: &str) -> Self {
            let root = std::env::temp_dir().join(format!("shoal-{name}-{}", process::id()));
            for dir in ["var/run", "var/lib/shoal/containers", "run/shoal"] {
                fs::create_dir_all(root.join(dir)).unwrap();
            }
            Self(root)
        }

        async fn claim(&self) -> Option<DockerHost> {
            let [data, run] = ["var/lib/shoal", "run/shoal"].map(|path| self.0.join(path));
            DockerHost::claim_at(Paths::below(&self.0), &data, &run).await.unwrap()
        }

        fn has(&self, path: &str) -> bool {
            self.0.join(path).exists()
        }
    }

    impl Drop for Root {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    #[tokio::test]
    async fn state_is_found_below_dockers_path_until_the_daemon_ends() {
        let root = Root::new("docker_host");
        for _ in 0..2 {
            let docker_host = root.claim().await.unwrap();
            assert_eq!(docker_host.state(), Some(root.0.join("var/lib/docker").as_path()));
            assert!(root.has("var/lib/docker/containers") && root.has("var/lib/docker/volumes"));
            assert!(root.has("var/run/docker.pid"));
            drop(docker_host);
            assert!(!root.has("var/run/docker.pid"));
            assert!(fs::symlink_metadata(root.0.join("var/lib/docker")).is_err());
        }
        assert!(root.has("var/lib/shoal/containers"));
    }

    #[tokio::test]
    async fn the_link_works_where_the_root_directory_is_mounted_elsewhere() {
        let root = Root::new("mounted");
        // As a killed daemon of an earlier version leaves it.
        let link = root.0.join("run/shoal/data-root");
        std::os::unix::fs::symlink(link, root.0.join("var/lib/docker")).unwrap();
        std::mem::forget(root.claim().await.unwrap());
        let moved = Root(root.0.with_extension("host"));
        fs::rename(&root.0, &moved.0).unwrap();
        assert!(moved.has("var/lib/docker/containers"));
    }

    #[tokio::test]
    async fn after_a_power_cut_the_state_is_found_again_and_by_nobody_before_that() {
        let root = Root::new("power");
        std::mem::forget(root.claim().await.unwrap());
        fs::remove_dir_all(root.0.join("run/shoal")).unwrap();
        fs::create_dir_all(root.0.join("run/shoal")).unwrap();
        assert!(!root.has("var/lib/docker"), "it leads nowhere");
        let docker_host = root.claim().await.unwrap();
        assert!(docker_host.state().is_some() && root.has("var/lib/docker/containers"));
    }

    #[tokio::test]
    async fn what_is_dockers_stays_dockers() {
        let root = Root::new("docker");
        fs::create_dir_all(root.0.join("var/lib/docker/volumes/data")).unwrap();
        let docker_host = root.claim().await.unwrap();
        assert_eq!(docker_host.state(), None);
        drop(docker_host);
        assert!(root.has("var/lib/docker/volumes/data"));

        let _docker = UnixListener::bind(root.0.join("var/run/docker.sock")).unwrap();
        assert!(root.claim().await.is_none(), "its socket is served");
        assert!(!root.has("var/run/docker.pid"));
    }
}
