//! Debian's ufw, firewalld and fail2ban on a node. They end with the cluster.
//!
//! They work on the node's network and its `/run`, but have mounts of their own: their packages and
//! Shoal's files for them lie over `/etc` and `/usr`. So nothing is installed on the machine, and
//! its own firewall and D-Bus are out of their reach.

use crate::{Node, Outcome, patiently, program, provided, start_logging, wait_for};
use anyhow::{Context as _, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// What Shoal's package has for these programs, as a tree below `/`.
const SHOALS_FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../xtask/packaging/firewalls");

/// Installs the programs, and then holds the mounts. Its arguments are a directory for itself, the
/// unpacked packages, [`SHOALS_FILES`] and the program `shoal`.
const INSTALL: &str = r#"
    mount -t tmpfs layers "$0/layers"
    for top in etc usr; do
        mkdir "$0/layers/$top" "$0/layers/$top.work"
        mount -t overlay -o "lowerdir=/$top,upperdir=$0/layers/$top,workdir=$0/layers/$top.work" $top /$top
    done
    mount -t tmpfs log /var/log
    rm -rf /etc/ufw /etc/firewalld /etc/fail2ban /usr/bin/shoal
    cp -R "$1/etc" "$1/usr" "$2/etc" "$2/usr" /
    [ ! -d "$1/lib" ] || cp -R "$1/lib" /usr
    cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw
    # The jail for sshd would read the machine's logs.
    rm -f /etc/fail2ban/jail.d/*
    # Without polkit, which the bus would start, firewalld obeys root.
    rm -f /usr/share/dbus-1/system-services/*
    mkdir -p /run/dbus /run/fail2ban /run/firewalld /var/lib/fail2ban
    ln -s "$3" /usr/bin/shoal
    echo $$ >"$0/holder"
    exec sleep infinity
"#;

/// The log that the jail of [`Firewalls::start_fail2ban`] reads.
const JAIL_LOG: &str = "/var/log/logins";

/// The firewall programs of one node. None runs at first.
#[derive(Debug)]
pub struct Firewalls {
    /// The process that holds their mounts.
    holder: u32,
    directory: PathBuf,
    docker_host: String,
}

impl Firewalls {
    /// Name of the jail of [`Firewalls::start_fail2ban`].
    pub const JAIL: &str = "logins";

    /// Installs the programs on a node. `None` if they are not provided, so that `what` cannot be
    /// tested.
    pub fn install(node: &Node, what: &str) -> anyhow::Result<Option<Firewalls>> {
        let Some(packages) = provided("SHOAL_FIREWALLS", what) else { return Ok(None) };
        let directory = node.data_root().with_file_name("firewalls");
        fs::create_dir_all(directory.join("layers"))?;
        let mut command = node.command("unshare");
        command.args(["--mount", "--propagation", "private", "/bin/sh", "-ec", INSTALL]);
        command.arg(&directory).arg(packages).arg(SHOALS_FILES).arg(program::shoal()?);
        let log = directory.join("install.log");
        start_logging(&mut command, &log)?;
        let holder = wait_with_log("the firewalls to be installed", &log, || {
            Ok(fs::read_to_string(directory.join("holder"))?.trim().parse()?)
        })?;
        Ok(Some(Firewalls { holder, directory, docker_host: node.docker_host() }))
    }

    /// Runs a program to its end where the firewalls are installed, such as `ufw`, `firewall-cmd`,
    /// `fail2ban-client` or `nft`. It must succeed. Returns its output.
    pub fn run(&self, command: &[&str]) -> anyhow::Result<String> {
        Outcome::of(&mut self.command(command))?.ok()
    }

    /// Turns ufw on, with Debian's defaults: it drops all new incoming connections.
    pub fn start_ufw(&self) -> anyhow::Result<()> {
        self.run(&["ufw", "logging", "off"])?;
        self.run(&["ufw", "--force", "enable"]).map(drop)
    }

    /// Starts firewalld and a D-Bus for it, and waits until its rules are in force. The uplink is in
    /// the zone `public`, which rejects all new incoming connections but those of SSH.
    pub fn start_firewalld(&self) -> anyhow::Result<()> {
        let log = self.start(&["dbus-daemon", "--system", "--nofork", "--nopidfile"])?;
        wait_with_log("D-Bus", &log, || self.run(&["test", "-S", "/run/dbus/system_bus_socket"]))?;
        let log = self.start(&["firewalld", "--nofork", "--nopid", "--log-target", "console"])?;
        // Each start of firewall-cmd takes half a second, so the rules are looked for first.
        wait_with_log("firewalld's rules", &log, || {
            self.run(&["nft", "list", "chain", "inet", "firewalld", "filter_IN_public"])
        })?;
        wait_with_log("firewalld", &log, || self.run(&["firewall-cmd", "--state"])).map(drop)
    }

    /// Starts fail2ban with one jail, which bans a client at its first [`Firewalls::fail_login`].
    /// `settings` are further lines of the jail, such as `banaction = nftables`.
    pub fn start_fail2ban(&self, settings: &[&str]) -> anyhow::Result<()> {
        let jail = format!(
            "[{}]\nenabled = true\nfilter =\nfailregex = wrong password from <HOST>\n\
             datepattern = {{NONE}}\nlogpath = {JAIL_LOG}\nbackend = polling\nusedns = no\n\
             ignoreself = false\nmaxretry = 1\n{}\n",
            Firewalls::JAIL,
            settings.join("\n")
        );
        let write = r#"printf %s "$0" >/etc/fail2ban/jail.local; : >"$1""#;
        self.run(&["sh", "-ec", write, &jail, JAIL_LOG])?;
        let log = self.start(&["fail2ban-server", "-f", "--logtarget", "stdout", "start"])?;
        wait_with_log("fail2ban", &log, || {
            ensure!(fs::read_to_string(&log)?.contains("Server ready"), "it is not ready");
            Ok(())
        })
    }

    /// Logs a wrong password of a client. fail2ban bans it within some seconds.
    pub fn fail_login(&self, client: &str) -> anyhow::Result<()> {
        let append = r#"echo "wrong password from $0" >>"$1""#;
        self.run(&["sh", "-ec", append, client, JAIL_LOG]).map(drop)
    }

    /// Returns what a server has logged: `firewalld` or `fail2ban-server`.
    pub fn log(&self, program: &str) -> String {
        fs::read_to_string(self.log_path(program)).unwrap_or_default()
    }

    /// Starts a server, and returns its log.
    fn start(&self, command: &[&str]) -> anyhow::Result<PathBuf> {
        let log = self.log_path(command[0]);
        start_logging(&mut self.command(command), &log)?;
        Ok(log)
    }

    fn log_path(&self, program: &str) -> PathBuf {
        self.directory.join(format!("{program}.log"))
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.holder.to_string(), "--net", "--mount", "--uts", "--"]);
        command.args(words).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.env("PYTHONUNBUFFERED", "1").env("SHOAL_HOST", &self.docker_host);
        command
    }
}

fn wait_with_log<T>(
    what: &str,
    log: &Path,
    attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    wait_for(what, patiently(), attempt)
        .with_context(|| fs::read_to_string(log).unwrap_or_default())
}
