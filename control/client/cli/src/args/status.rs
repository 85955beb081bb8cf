//! Commands that Docker does not have: the cluster's health, and the first use.
use super::{InstallFlags, MemberAddresses, SwarmInit};
use crate::help::findings::parse_code;
use clap::Args;
use shoal_model::Fault;

/// `status`.
#[derive(Args, Clone, Debug)]
pub struct Status {
    /// Test the overlay between all nodes first, which takes a few seconds
    #[arg(long)]
    pub probe: bool,
    /// Show all findings, even if many are of the same kind
    #[arg(short, long)]
    pub all: bool,
    /// Print as JSON
    #[arg(long)]
    pub json: bool,
    /// Describe a finding code and its usual fix, without contacting the daemon
    #[arg(long, value_name = "CODE", value_parser = parse_code)]
    #[arg(conflicts_with_all = ["probe", "all", "json"])]
    pub explain: Option<Fault>,
}

/// `init`.
#[derive(Args, Clone, Debug)]
pub struct FirstInit {
    /// Hosts to set up instead of this one (format: `ssh://[USER@]HOST[:PORT]`)
    pub hosts: Vec<String>,
    /// Make the first N hosts managers [default: 3, or 1 with fewer than three hosts]
    #[arg(long, value_name = "N", requires = "hosts")]
    pub managers: Option<usize>,
    /// Open the cluster's ports in ufw or firewalld on the hosts
    #[arg(long, requires = "hosts")]
    pub open_firewall: bool,
    /// What to install.
    #[command(flatten)]
    pub install: InstallFlags,
    /// Settings of the cluster.
    #[command(flatten)]
    pub swarm: SwarmInit,
    /// Continue even if the host check finds critical problems
    #[arg(long)]
    pub ignore_findings: bool,
}

/// `join`.
#[derive(Args, Clone, Debug)]
pub struct FirstJoin {
    /// Token as `shoal init` prints it, with or without the address of a manager (TOKEN@HOST:PORT)
    pub token: String,
    /// HOST[:PORT] of a manager, if the token has none
    pub addr: Option<String>,
    /// Addresses.
    #[command(flatten)]
    pub addresses: MemberAddresses,
    /// Continue even if the host check finds critical problems
    #[arg(long)]
    pub ignore_findings: bool,
}

/// `service explain`.
#[derive(Args, Clone, Debug)]
pub struct ServiceExplain {
    /// Service name or ID
    pub service: String,
    /// Print as JSON
    #[arg(long)]
    pub json: bool,
}
