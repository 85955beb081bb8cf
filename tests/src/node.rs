//! A node: a host that runs the daemon.

mod dockerd;

use crate::{
    Guardian, Host, Outcome, OverlayDrop, Response,
    checks::{Checks, without_last_words},
    http, kill_all, patiently, processes_of, program, wait_for,
};
use anyhow::{Context as _, bail, ensure};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    env,
    ffi::OsStr,
    fs, io,
    net::IpAddr,
    ops::Deref,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

/// Address of the daemon's metrics, in the node's own network.
const METRICS: &str = "127.0.0.1:9323";

/// A closed port on the node itself.
const NO_PROXY_THERE: &str = "http://127.0.0.1:1";

/// Docker's default socket path. Containers that mount it reach the daemon of their node.
const DOCKER_SOCKET: &str = "unix:///var/run/docker.sock";

/// A host with a daemon. It also has all methods of [`Host`].
#[derive(Debug)]
pub struct Node {
    host: Host,
    directory: PathBuf,
    cgroup: String,
    addresses: (IpAddr, IpAddr),
    daemon: Mutex<Option<Child>>,
    checks: Arc<Mutex<Checks>>,
}

impl Deref for Node {
    type Target = Host;

    fn deref(&self) -> &Host {
        &self.host
    }
}

impl Node {
    /// Returns a script that prepares a node's file systems. `/run` is separate, so that the node
    /// finds only its own sockets. `/var/lib` is writable and does not contain the machine's
    /// Docker. There is also a bpf file system. The node has its own resolvers, even if
    /// `/etc/resolv.conf` is a link into `/run`.
    pub(crate) fn script(directory: &Path) -> String {
        let directory = directory.display();
        format!(
            "mount -t tmpfs -o mode=755,nosuid,nodev run /run\n\
             mkdir -p /run/lock {directory}/bpf {directory}/lib {directory}/lib.work\n\
             docker={directory}/lib/docker\n\
             [ -e $docker ] || [ -L $docker ] || mknod $docker c 0 0\n\
             dirs=lowerdir=/var/lib,upperdir={directory}/lib,workdir={directory}/lib.work\n\
             mount -t overlay -o $dirs lib /var/lib\n\
             mount -t bpf bpf {directory}/bpf\n\
             : >{directory}/resolv.conf\n\
             resolv=$(readlink -m /etc/resolv.conf)\n\
             [ -e $resolv ] || {{ mkdir -p ${{resolv%/*}}; : >$resolv; }}\n\
             mount --bind {directory}/resolv.conf $resolv"
        )
    }

    pub(crate) fn new(
        host: Host,
        directory: PathBuf,
        cgroup: String,
        addresses: (IpAddr, IpAddr),
        checks: Arc<Mutex<Checks>>,
    ) -> Self {
        Self { host, directory, cgroup, addresses, daemon: Mutex::default(), checks }
    }

    /// Returns the node's IPv4 address on the nodes' segment.
    pub fn addr(&self) -> IpAddr {
        self.addresses.0
    }

    /// Returns the node's IPv6 address on the nodes' segment.
    pub fn addr6(&self) -> IpAddr {
        self.addresses.1
    }

    /// Returns the path of the API's socket.
    pub fn api_socket(&self) -> PathBuf {
        self.directory.join("run/shoal.sock")
    }

    /// Returns the value of `DOCKER_HOST` for this node.
    pub fn docker_host(&self) -> String {
        format!("unix://{}", self.api_socket().display())
    }

    /// Returns the daemon's state directory.
    pub fn data_root(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Returns the daemon's command line. Tests can change it, or start a second daemon with it.
    pub fn daemon_command(&self) -> anyhow::Result<Command> {
        Ok(self.daemon_command_of(&program::shoal()?))
    }

    fn daemon_command_of(&self, program: &Path) -> Command {
        let mut command = self.host.command(program);
        let run = self.directory.join("run");
        command.arg("daemon").arg("--host").arg(self.docker_host());
        command.args(["--host", DOCKER_SOCKET]);
        command.arg("--data-root").arg(self.data_root());
        command.arg("--exec-root").arg(&run);
        command.arg("--pidfile").arg(run.join("shoal.pid"));
        command.args(["--metrics-addr", METRICS, "--cgroup-parent", &self.cgroup]);
        command.arg("--bpf-root").arg(self.directory.join("bpf"));
        // Tests only use registries that they started, on the node itself or on a host that they
        // name in `NO_PROXY`. All other requests go to a closed port.
        command.envs([("HTTP_PROXY", NO_PROXY_THERE), ("HTTPS_PROXY", NO_PROXY_THERE)]);
        // The first host outside receives the alerts.
        command.env("NO_PROXY", crate::address(crate::Segment::Clients, 0).0.to_string());
        if program::is_test() {
            command.env("SHOAL_HEALTH_INTERVAL", "2s");
        }
        if let Some(engine) = env::var_os("SHOAL_OVERLAY_ENGINE") {
            command.arg("--overlay-engine").arg(engine);
        }
        command
    }

    /// Starts the daemon and waits until its API answers.
    pub fn start_daemon(&self) -> anyhow::Result<()> {
        self.start(self.daemon_command()?)
    }

    /// Starts the daemon with additional environment variables.
    pub fn start_daemon_with(&self, environment: &[(&str, &OsStr)]) -> anyhow::Result<()> {
        let mut command = self.daemon_command()?;
        command.envs(environment.iter().copied());
        self.start(command)
    }

    /// Restarts the daemon with additional arguments.
    pub fn restart_daemon_with(&self, arguments: &[&str]) -> anyhow::Result<()> {
        self.stop_daemon()?;
        self.start_daemon_with_arguments(arguments)
    }

    /// Starts the daemon with additional arguments.
    pub fn start_daemon_with_arguments(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let mut command = self.daemon_command()?;
        command.args(arguments);
        self.start(command)
    }

    /// Starts the daemon from another program file.
    pub fn start_daemon_of(&self, program: &Path) -> anyhow::Result<()> {
        self.start(self.daemon_command_of(program))
    }

    /// The same without debug logs and with another timeout, for many daemons that start at once.
    pub fn start_daemon_within(&self, program: &Path, timeout: Duration) -> anyhow::Result<()> {
        self.spawn(self.daemon_command_of(program), timeout)
    }

    /// Stops the daemon and starts another program file, like an upgrade.
    pub fn upgrade_daemon(&self, program: &Path) -> anyhow::Result<()> {
        self.upgrade_daemon_with(program, &[])
    }

    /// The same with additional arguments.
    pub fn upgrade_daemon_with(&self, program: &Path, arguments: &[&str]) -> anyhow::Result<()> {
        self.stop_daemon()?;
        let mut command = self.daemon_command_of(program);
        command.args(arguments);
        self.start(command)
    }

    fn start(&self, mut command: Command) -> anyhow::Result<()> {
        // Debug logs explain a failed test, but would distort a benchmark.
        if program::is_test() {
            command.arg("--debug");
        }
        self.spawn(command, patiently())
    }

    fn spawn(&self, mut command: Command, timeout: Duration) -> anyhow::Result<()> {
        fs::create_dir_all(self.directory.join("run"))?;
        let path = self.log_path();
        let log = fs::OpenOptions::new().create(true).append(true).open(&path)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .context("cannot start the daemon")?;
        *self.daemon() = Some(child);
        let ended = wait_for(&format!("the API of {}", self.name()), timeout, || {
            if let Some(status) = self.daemon().as_mut().and_then(|d| d.try_wait().transpose()) {
                return Ok(Some(status?));
            }
            match self.api("GET", "/_ping", "")?.status {
                200 => Ok(None),
                other => bail!("it answers {other}"),
            }
        })?;
        match ended {
            None => Ok(()),
            Some(status) => {
                bail!("the daemon of {} ended ({status}): {}", self.name(), self.log_tail())
            }
        }
    }

    /// Ends the daemon with SIGTERM, like systemd. Containers and connections continue.
    pub fn stop_daemon(&self) -> anyhow::Result<()> {
        let mut daemon = self.daemon();
        let child = daemon.as_mut().context("the daemon is not running")?;
        kill_process(Pid::from_child(child), Signal::TERM)?;
        let name = self.name();
        wait_for(&format!("the daemon of {name} to end"), patiently(), || {
            child.try_wait()?.context("the daemon is still running")
        })?;
        *daemon = None;
        Ok(())
    }

    /// Ends the daemon with SIGKILL, so that it cannot clean up.
    pub fn kill_daemon(&self) -> anyhow::Result<()> {
        let mut child = self.daemon().take().context("the daemon is not running")?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Restarts the daemon.
    pub fn restart_daemon(&self) -> anyhow::Result<()> {
        self.stop_daemon()?;
        self.start_daemon()
    }

    /// Returns the daemon's process id, if it runs.
    pub fn daemon_pid(&self) -> Option<u32> {
        self.daemon().as_ref().map(Child::id)
    }

    /// Returns all processes of the node: the daemon, its child processes, and containers.
    pub fn processes(&self) -> anyhow::Result<Vec<u32>> {
        processes_of(self.holder(), Some(&self.cgroup))
    }

    /// Returns the `shoal net` process, which runs the overlay and answers DNS.
    pub fn net_pid(&self) -> anyhow::Result<u32> {
        self.pid_of("net")
    }

    /// Returns a process of `shoal` with this subcommand.
    pub fn pid_of(&self, command: &str) -> anyhow::Result<u32> {
        let is_it = |pid: &u32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|byte| *byte == 0).nth(1) == Some(command.as_bytes())
        };
        let found = self.processes()?.into_iter().find(is_it);
        found.with_context(|| format!("{} has no `shoal {command}`", self.name()))
    }

    /// Returns the directory of the daemon's pinned programs and maps, as seen from outside the
    /// node's mount namespace.
    pub fn bpf_root(&self) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.holder()));
        root.join(self.directory.join("bpf").strip_prefix("/").unwrap_or(&self.directory))
    }

    /// Returns the name of the control group that contains all the node's containers.
    pub fn cgroup(&self) -> &str {
        &self.cgroup
    }

    /// Returns the daemon's directory for data that need not survive a reboot.
    pub fn exec_root(&self) -> PathBuf {
        self.directory.join("run")
    }

    /// Simulates a power failure: kills every process of the node at once, including containers.
    pub fn power_off(&self) -> anyhow::Result<()> {
        // Datagrams for a dead host can fill the other nodes' send buffers.
        self.checks.lock().expect_drops(OverlayDrop::SendFailed.into());
        without_last_words(self, &self.checks, || self.kill_processes())
    }

    fn kill_processes(&self) -> anyhow::Result<()> {
        // A process that waits for a busy disk can outlast one attempt.
        wait_for("the end of all processes", patiently(), || {
            let left = kill_all(|| self.processes().unwrap_or_default());
            ensure!(left.0.is_empty(), "{} has {:?} left", self.name(), left.0);
            Ok(())
        })?;
        if let Some(mut child) = self.daemon().take() {
            child.wait()?;
        }
        Ok(())
    }

    /// Replaces this host, which has no processes any more, by a new one. Mounts, the contents of
    /// `/run` and the daemon's run-time directory are gone, as after a boot.
    pub(crate) fn boot(&mut self, guardian: &Guardian) -> anyhow::Result<()> {
        self.host.switch_off(guardian)?;
        match fs::remove_dir_all(self.exec_root()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        self.host = Host::start(self.host.name(), guardian, &Node::script(&self.directory))?;
        Ok(())
    }

    /// Sends a raw API request, for requests that the docker client would not send.
    pub fn api(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Response> {
        http::api(&self.api_socket(), method, path, body)
    }

    /// Returns a command of the real docker client for this node.
    pub fn docker_command(&self) -> Command {
        let mut command = Command::new(program::docker());
        command.env("DOCKER_HOST", self.docker_host());
        // Ignores the contexts, credentials and plugins of the user who runs the tests.
        command.env("DOCKER_CONFIG", self.directory.join("docker-config"));
        command.env_remove("DOCKER_CONTEXT").env_remove("DOCKER_API_VERSION");
        command
    }

    /// Runs the real docker client against this node.
    pub fn docker(&self, args: &[&str]) -> anyhow::Result<Outcome> {
        Outcome::of(self.docker_command().args(args))
    }

    /// Runs `shoal` as a client of this node.
    pub fn shoal(&self, args: &[&str]) -> anyhow::Result<Outcome> {
        let mut command = Command::new(program::shoal()?);
        Outcome::of(command.env("DOCKER_HOST", self.docker_host()).args(args))
    }

    /// Runs a script of bash on this node, in which `shoal` is its client. The first failure ends it.
    pub fn shell(&self, script: &str) -> anyhow::Result<Outcome> {
        let mut bash = self.host.command("bash");
        bash.env("DOCKER_HOST", self.docker_host())
            .env("SHOAL", program::shoal()?)
            .env("HOME", self.data_root());
        let script = format!("cd; shoal() {{ timeout 300 \"$SHOAL\" \"$@\"; }}; {script}");
        Outcome::of(bash.args(["-e", "-o", "pipefail", "-c", &script]))
    }

    /// Returns a command that runs `shoal` on this node, for commands that need no daemon.
    pub fn shoal_command(&self) -> anyhow::Result<Command> {
        Ok(self.host.command(program::shoal()?))
    }

    /// Returns the text of `/metrics`.
    pub fn metrics(&self) -> anyhow::Result<String> {
        let response = self.host.http_get_patiently(&metrics_url())?;
        if response.status != 200 {
            bail!("/metrics of {} answers {}: {}", self.name(), response.status, response.body);
        }
        Ok(response.body)
    }

    /// Sets the name server for the node's own processes.
    pub fn set_resolver(&self, server: IpAddr) -> anyhow::Result<()> {
        fs::write(self.directory.join("resolv.conf"), format!("nameserver {server}\n"))
            .context("cannot write the node's resolv.conf")
    }

    /// Returns the daemon's complete log.
    pub fn logs(&self) -> String {
        fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Returns the last lines of the log, for messages.
    pub(crate) fn log_tail(&self) -> String {
        const LINES: usize = 30;
        let log = self.logs();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LINES)..].join("\n")
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.directory.join("daemon.log")
    }

    fn daemon(&self) -> parking_lot::MutexGuard<'_, Option<Child>> {
        self.daemon.lock()
    }
}

pub(crate) fn metrics_url() -> String {
    format!("http://{METRICS}/metrics")
}
