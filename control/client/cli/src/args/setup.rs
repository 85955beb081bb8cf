//! Commands that set up and upgrade hosts over SSH.
use super::MemberAddresses;
use clap::Args;
use std::{path::PathBuf, time::Duration};

/// Flags of all commands that install Shoal on hosts.
#[derive(Args, Clone, Debug)]
pub struct InstallFlags {
    /// Package to install, or a directory of packages; repeat it for other architectures
    /// [default: the current directory, target/package, the copy kept by an earlier run]
    #[arg(long, value_name = "PATH", requires = "hosts")]
    pub package: Vec<PathBuf>,
    /// Time limit for each step on a host [default: 10m]
    #[arg(long, value_name = "DURATION", requires = "hosts", value_parser = positive_duration)]
    pub timeout: Option<Duration>,
}

/// `node add`.
#[derive(Args, Clone, Debug)]
pub struct NodeAdd {
    /// Hosts to add (format: `ssh://[USER@]HOST[:PORT]`)
    #[arg(required = true)]
    pub hosts: Vec<String>,
    /// Role of the new nodes
    #[arg(long, default_value = "worker", value_parser = ["worker", "manager"])]
    pub role: String,
    /// Open the cluster's ports in ufw or firewalld on the hosts
    #[arg(long)]
    pub open_firewall: bool,
    /// What to install.
    #[command(flatten)]
    pub install: InstallFlags,
    /// Addresses.
    #[command(flatten)]
    pub addresses: MemberAddresses,
    /// Continue even if the host check finds critical problems
    #[arg(long)]
    pub ignore_findings: bool,
}

/// `upgrade`.
#[derive(Args, Clone, Debug)]
pub struct Upgrade {
    /// Nodes to upgrade (format: `ssh://[USER@]HOST[:PORT]`)
    #[arg(required = true)]
    pub hosts: Vec<String>,
    /// What to install.
    #[command(flatten)]
    pub install: InstallFlags,
    /// Tolerate nodes and services that are already unhealthy
    #[arg(long)]
    pub ignore_findings: bool,
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    let time = shoal_common::durations::read(text).map_err(|error| error.to_string())?;
    if time.is_zero() { Err("the duration must be positive".to_owned()) } else { Ok(time) }
}
