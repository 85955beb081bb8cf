//! `alert` and `address`.

use super::FormatFlag;
use clap::{ArgGroup, Args, Subcommand};
use std::net::IpAddr;

/// Commands on alerts.
#[derive(Subcommand, Clone, Debug)]
pub enum AlertCommand {
    /// Send the findings of `shoal status` to a receiver, or replace the one of this name
    Add(AlertAdd),
    /// List the receivers, and what is muted
    #[command(visible_alias = "list")]
    Ls(FormatFlag),
    /// Send no new alerts about something for a while
    Mute {
        /// The name of a node, service or volume, a fault such as disk-full, or all
        what: String,
        /// How long
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = seconds)]
        time: u32,
    },
    /// Remove one or more receivers
    #[command(visible_alias = "remove")]
    Rm {
        /// NAME
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// Send a receiver a message now
    Test {
        /// NAME
        name: String,
    },
    /// End a mute
    Unmute {
        /// What was muted
        what: String,
    },
}

/// `alert add`.
#[derive(Args, Clone, Debug)]
#[command(group = ArgGroup::new("kind").required(true))]
pub struct AlertAdd {
    /// NAME
    pub name: String,
    /// Post JSON as Alertmanager's webhooks do. Each URL may be - for STDIN
    #[arg(long, value_name = "URL", group = "kind")]
    pub webhook: Option<String>,
    /// Publish to this topic of ntfy
    #[arg(long, value_name = "URL", group = "kind")]
    pub ntfy: Option<String>,
    /// Pass the alerts to this Alertmanager
    #[arg(long, value_name = "URL", group = "kind")]
    pub alertmanager: Option<String>,
    /// Request this URL regularly, for a service that reports silence
    #[arg(long, value_name = "URL", group = "kind", conflicts_with = "severity")]
    pub heartbeat: Option<String>,
    /// The least severity that is sent
    #[arg(long, default_value = "warning", value_parser = ["critical", "warning", "notice"])]
    pub severity: String,
    /// How long a finding has to last; for a heartbeat, the time between two requests
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = seconds)]
    pub delay: u32,
}

fn seconds(text: &str) -> Result<u32, String> {
    let seconds = u32::try_from(shoal_common::durations::parse(text)? / 1_000_000_000);
    seconds.ok().filter(|seconds| *seconds > 0).ok_or_else(|| "want at least 1s".to_owned())
}

/// Commands on floating addresses.
#[derive(Subcommand, Clone, Debug)]
pub enum AddressCommand {
    /// Let one node hold an address, and another one take it over
    Create {
        /// An unused IPv4 or IPv6 address of the nodes' subnet, without a prefix length
        address: IpAddr,
        /// Only nodes with this label hold it
        #[arg(long, value_name = "KEY[=VALUE]")]
        node_label: Option<String>,
        /// Move it by the daemons' address-command, since clouds ignore ARP
        #[arg(long)]
        cloud: bool,
    },
    /// List the addresses and their nodes
    #[command(visible_alias = "list")]
    Ls(FormatFlag),
    /// Remove one or more addresses
    #[command(visible_alias = "remove")]
    Rm {
        /// ADDRESS
        #[arg(required = true)]
        addresses: Vec<String>,
    },
}
