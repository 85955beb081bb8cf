//! Docker's own daemon on a node, to compare with or to move from. It ends with the cluster.

use super::{DOCKER_SOCKET, NO_PROXY_THERE, Node};
use crate::{Outcome, patiently, start_logging, wait_for};
use anyhow::Context as _;
use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

impl Node {
    /// Starts Docker's own daemon instead, to compare Shoal with, and waits until its API answers.
    /// All methods that use the API then use Docker's. `programs` is the directory of Debian's
    /// unpacked packages.
    pub fn start_dockerd(&self, programs: &Path, arguments: &[&str]) -> anyhow::Result<()> {
        let data_root = self.data_root();
        fs::create_dir_all(&data_root)?;
        let data_root = data_root.to_str().context("the temporary directory is not UTF-8")?;
        // The node's /var/lib is an overlay, on which Docker cannot mount images.
        let bind = "mkdir -p /var/lib/docker && mount --bind \"$0\" /var/lib/docker";
        self.run(&["sh", "-c", bind, data_root])?.ok()?;
        let mut command = self.dockerd_command(programs);
        command.arg("--host").arg(self.docker_host()).args(["--host", DOCKER_SOCKET]);
        command.args(arguments);
        self.spawn(command, patiently())
    }

    /// Starts Docker's own daemon in addition to Shoal's, and waits until it answers. Returns its
    /// API socket.
    pub fn start_dockerd_beside(
        &self,
        programs: &Path,
        arguments: &[&str],
    ) -> anyhow::Result<PathBuf> {
        let path_of = |name: &str| self.directory.join(format!("dockerd.{name}"));
        let (socket, log) = (path_of("sock"), path_of("log"));
        let mut command = self.dockerd_command(programs);
        command.arg("--host").arg(format!("unix://{}", socket.display()));
        command.arg("--data-root").arg(path_of("data")).arg("--exec-root").arg(path_of("run"));
        command.arg("--pidfile").arg(path_of("pid")).args(arguments);
        start_logging(&mut command, &log)?;
        wait_for("dockerd to answer", patiently(), || {
            Outcome::of(self.docker_command_at(&socket).arg("version"))?.ok().map(drop)
        })
        .with_context(|| fs::read_to_string(&log).unwrap_or_default())?;
        Ok(socket)
    }

    /// Returns a command of the docker client for another daemon on this node.
    pub fn docker_command_at(&self, socket: &Path) -> Command {
        let mut command = self.docker_command();
        command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
        command
    }

    fn dockerd_command(&self, programs: &Path) -> Command {
        let mut command = self.command(programs.join("usr/sbin/dockerd"));
        let path = env::var("PATH").unwrap_or_default();
        let (bin, sbin) = (programs.join("usr/bin"), programs.join("usr/sbin"));
        // dockerd also calls iptables, which some users do not have in their PATH.
        command.env("PATH", format!("{}:{}:{path}:/usr/sbin", bin.display(), sbin.display()));
        command.env("LD_LIBRARY_PATH", programs.join("lib/x86_64-linux-gnu"));
        command.envs([("HTTP_PROXY", NO_PROXY_THERE), ("HTTPS_PROXY", NO_PROXY_THERE)]);
        // The cluster's guardian finds the containers in this control group.
        command.args(["--cgroup-parent", &format!("/{}", self.cgroup)]);
        command
    }
}
