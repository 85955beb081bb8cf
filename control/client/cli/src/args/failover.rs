//! `alert` and `address`.

use super::FormatFlag;
use clap::{ArgGroup, Args, Subcommand};
use std::net::IpAddr;

/// Commands on alerts.
#[derive(Subcommand, Clone, Debug)]
pub enum AlertCommand {
    /// Add or replace a receiver, which is notified of the problems that `shoal status` reports
    Add(AlertAdd),
    /// List the receivers, and what is muted
    #[command(visible_alias = "list")]
    Ls(FormatFlag),
    /// Temporarily silence new alerts
    Mute {
        /// The name of a node, service or volume, a finding code such as disk-full, or all
        what: String,
        /// How long to silence the alerts
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = seconds)]
        time: u32,
    },
    /// Remove one or more receivers
    #[command(visible_alias = "remove")]
    Rm {
        /// Receiver name
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Send a test notification to a receiver
    Test {
        /// Receiver name
        name: String,
    },
    /// Resume muted alerts
    Unmute {
        /// Name or fault that you passed to `shoal alert mute`
        what: String,
    },
}

/// `alert add`.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("kind").required(true))]
pub struct AlertAdd {
    /// Receiver name
    pub name: String,
    /// Post to Slack, Discord, Teams, Telegram or Google Chat, or elsewhere in Alertmanager's
    /// webhook format. Use - to read any URL from STDIN
    #[arg(long, value_name = "URL", group = "kind")]
    pub webhook: Option<String>,
    /// Publish to this ntfy topic
    #[arg(long, value_name = "URL", group = "kind")]
    pub ntfy: Option<String>,
    /// Pass the alerts to this Alertmanager
    #[arg(long, value_name = "URL", group = "kind")]
    pub alertmanager: Option<String>,
    /// Request this URL regularly, for a dead man's switch
    #[arg(long, value_name = "URL", group = "kind", conflicts_with = "severity")]
    pub heartbeat: Option<String>,
    /// Minimum severity to send
    #[arg(long, default_value = "warning", value_parser = ["critical", "warning", "notice"])]
    pub severity: String,
    /// How long a problem must last before it is sent; with --heartbeat, the interval between
    /// requests
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = seconds)]
    pub delay: u32,
}

fn seconds(text: &str) -> Result<u32, String> {
    let time = shoal_common::durations::read(text).map_err(|error| error.to_string())?;
    let seconds = u32::try_from(time.as_secs());
    seconds.ok().filter(|seconds| *seconds > 0).ok_or_else(|| "expected at least 1s".to_owned())
}

/// Commands on floating addresses.
#[derive(Subcommand, Clone, Debug)]
pub enum AddressCommand {
    /// Create a floating IP address, which moves to another node if its node fails
    Create {
        /// An unused IPv4 or IPv6 address of the nodes' subnet, without a prefix length
        address: IpAddr,
        /// Assign the address only to nodes with this label
        #[arg(long, value_name = "KEY[=VALUE]")]
        node_label: Option<String>,
        /// Move the address with the daemon's --address-command, for clouds that ignore ARP
        #[arg(long)]
        cloud: bool,
    },
    /// List the addresses and their nodes
    #[command(visible_alias = "list")]
    Ls(FormatFlag),
    /// Remove one or more addresses
    #[command(visible_alias = "remove")]
    Rm {
        /// Floating IP address
        #[arg(required = true)]
        addresses: Vec<String>,
    },
}
