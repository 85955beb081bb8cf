//! Single containers: `docker run` and the commands around it, with the real docker client.
//!
//! Most tests use the shared cluster's node that is in no swarm.

mod attachable;
mod changes;
mod commands;
mod daemon_flags;
mod events;
mod killed;
mod membership;
mod networks;
mod options;
mod ports;
mod restarts;
mod run;
mod segments;
mod sharing;

use shoal_tests::{Node, Outcome, Page, WEB_IMAGE};
use std::process::Command;

/// Label of everything that a test creates on a node.
const LABEL: &str = "single-test";
/// The filter that selects it.
const FILTER: &str = "label=single-test";

/// Maximum duration of a command, in seconds. Otherwise a stream without an end would block all
/// further tests.
const LIMIT: &str = "60";

/// The docker client of one node. Dropping the value removes the containers, networks and images
/// that a test has created.
struct Docker<'a> {
    node: &'a Node,
}

impl<'a> Docker<'a> {
    fn on(node: &'a Node) -> Self {
        Self { node }
    }

    /// Returns the client's command, which ends after [`LIMIT`] with status 124.
    fn command(&self, args: &[&str]) -> Command {
        let client = self.node.docker_command();
        let mut command = Command::new("timeout");
        command.arg(LIMIT).arg(client.get_program()).args(args);
        for (key, value) in client.get_envs() {
            match value {
                Some(value) => command.env(key, value),
                None => command.env_remove(key),
            };
        }
        command
    }

    fn outcome(&self, args: &[&str]) -> Outcome {
        Outcome::of(&mut self.command(args)).unwrap()
    }

    /// Runs a command that must succeed.
    fn ok(&self, args: &[&str]) -> String {
        self.outcome(args).ok().unwrap()
    }

    /// Runs a container of the web image to its end and removes it.
    fn run(&self, options: &[&str], command: &[&str]) -> Outcome {
        let fixed = ["run", "--rm", "--label", LABEL];
        self.outcome(&[&fixed, options, &[WEB_IMAGE], command].concat())
    }

    /// Starts a container of the web image in the background. `command` may be empty. Returns the
    /// container's id.
    fn start(&self, name: &str, options: &[&str], command: &[&str]) -> String {
        let fixed = ["run", "-d", "--label", LABEL, "--name", name];
        self.ok(&[&fixed, options, &[WEB_IMAGE], command].concat())
    }

    /// Creates a network of this node.
    fn network(&self, name: &str) {
        self.ok(&["network", "create", "--label", LABEL, name]);
    }

    /// Returns a part of what `docker inspect` shows.
    fn inspect(&self, container: &str, format: &str) -> String {
        self.ok(&["inspect", "--format", format, container])
    }

    /// Returns the address of a running container on a network.
    fn address(&self, container: &str, network: &str) -> String {
        let format = format!("{{{{(index .NetworkSettings.Networks {network:?}).IPAddress}}}}");
        self.inspect(container, &format)
    }

    /// Runs a shell script in a container.
    fn exec(&self, container: &str, script: &str) -> anyhow::Result<String> {
        self.outcome(&["exec", container, "sh", "-c", script]).ok()
    }

    /// Requests a web page from inside a container. `host` is a name or an address.
    fn page(&self, from: &str, host: &str) -> anyhow::Result<Page> {
        Page::parse(&self.exec(from, &format!("timeout 2 wget -q -O - http://{host}/"))?)
    }
}

impl Drop for Docker<'_> {
    fn drop(&mut self) {
        // A failed test may have left the node without a daemon.
        if self.node.daemon_pid().is_none() {
            self.node.start_daemon().ok();
        }
        for (list, remove) in [
            (&["ps", "-aq"][..], &["rm", "-f", "-v"][..]),
            (&["network", "ls", "-q"], &["network", "rm"]),
            (&["image", "ls", "-q"], &["image", "rm", "-f"]),
        ] {
            // Best effort: no other test uses the same names.
            let listed = self.node.docker(&[list, &["--filter", FILTER]].concat());
            let listed = listed.and_then(Outcome::ok).unwrap_or_default();
            let found: Vec<&str> = listed.lines().collect();
            if !found.is_empty() {
                self.node.docker(&[remove, &found].concat()).ok();
            }
        }
    }
}
