//! Commands that Docker does not have: the cluster's health, and the first use.
use super::{MemberAddresses, SwarmInit};
use clap::Args;

/// `status`.
#[derive(Args, Clone, Debug)]
pub struct Status {
    /// Let the nodes probe their paths to each other first, which takes some seconds
    #[arg(long)]
    pub probe: bool,
    /// Show all findings, also if there are many of a kind
    #[arg(short, long)]
    pub all: bool,
    /// Print JSON for programs
    #[arg(long)]
    pub json: bool,
}

/// `init`.
#[derive(Args, Clone, Debug)]
pub struct FirstInit {
    /// Settings of the cluster.
    #[command(flatten)]
    pub swarm: SwarmInit,
    /// Go on in spite of critical findings about this host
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
    /// Go on in spite of critical findings about this host
    #[arg(long)]
    pub ignore_findings: bool,
}

/// `service explain`.
#[derive(Args, Clone, Debug)]
pub struct ServiceExplain {
    /// SERVICE
    pub service: String,
    /// Print JSON for programs
    #[arg(long)]
    pub json: bool,
}
