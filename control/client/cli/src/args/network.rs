//! `network`.

use super::{FormatFlag, Listing, Prune};
use clap::{ArgAction, Args, Subcommand};

/// Commands on networks.
#[derive(Subcommand, Clone, Debug)]
pub enum NetworkCommand {
    /// Connect a container to a network
    Connect(NetworkConnect),
    /// Create a network
    Create(NetworkCreate),
    /// Disconnect a container from a network
    Disconnect {
        /// Network name or ID
        network: String,
        /// Container name or ID
        container: String,
        /// Force the container to disconnect from a network
        #[arg(short, long)]
        force: bool,
    },
    /// Display detailed information on one or more networks
    Inspect {
        /// Network name or ID
        #[arg(required = true)]
        networks: Vec<String>,
        /// Verbose output for diagnostics
        #[arg(short, long)]
        verbose: bool,
        /// The format.
        #[command(flatten)]
        shown: FormatFlag,
    },
    /// Print a WireGuard configuration that lets a machine outside the cluster join a network
    Invite {
        /// Network name or ID
        network: String,
        /// Guest name; network policies refer to it as guest.NAME
        name: String,
        /// Time until the invitation expires; 0 means until you revoke it
        #[arg(long = "for", value_name = "DURATION", default_value = "24h", value_parser = super::nanoseconds)]
        duration: i64,
        /// Where the guest reaches this manager, if not at its advertised address
        #[arg(long, value_name = "HOST[:PORT]")]
        endpoint: Option<String>,
    },
    /// List the guests of all networks
    Guests(FormatFlag),
    /// Revoke guest invitations immediately
    Revoke {
        /// Guest name
        #[arg(required = true)]
        names: Vec<String>,
    },
    /// List networks
    #[command(visible_alias = "list")]
    Ls {
        /// What to list.
        #[command(flatten)]
        listing: Listing,
        /// Do not truncate the output
        #[arg(long)]
        no_trunc: bool,
    },
    /// Remove all unused networks
    Prune(Prune),
    /// Remove one or more networks
    #[command(visible_alias = "remove")]
    Rm {
        /// Network name or ID
        #[arg(required = true)]
        networks: Vec<String>,
        /// Do not error if the network does not exist
        #[arg(short, long)]
        force: bool,
    },
}

/// `network create`.
#[derive(Args, Clone, Debug)]
pub struct NetworkCreate {
    /// Network name
    pub name: String,
    /// Driver to manage the Network: bridge, macvlan, ipvlan or a plugin for this node, overlay
    /// for the cluster
    #[arg(short, long, default_value = "bridge")]
    pub driver: String,
    /// Enable manual container attachment
    #[arg(long)]
    pub attachable: bool,
    /// Auxiliary IPv4 or IPv6 addresses used by Network driver
    #[arg(long, value_name = "NAME=IP")]
    pub aux_address: Vec<String>,
    /// The network from which to copy the configuration
    #[arg(long)]
    pub config_from: Option<String>,
    /// Create a configuration only network
    #[arg(long)]
    pub config_only: bool,
    /// IPv4 or IPv6 Gateway for the subnet
    #[arg(long, value_delimiter = ',')]
    pub gateway: Vec<String>,
    /// Create swarm routing-mesh network
    #[arg(long)]
    pub ingress: bool,
    /// Restrict external access to the network
    #[arg(long)]
    pub internal: bool,
    /// Allocate container ip from a sub-range
    #[arg(long, value_delimiter = ',')]
    pub ip_range: Vec<String>,
    /// IP Address Management Driver
    #[arg(long, default_value = "default")]
    pub ipam_driver: String,
    /// Set IPAM driver specific options
    #[arg(long)]
    pub ipam_opt: Vec<String>,
    /// Enable or disable IPv4 address assignment (default true)
    #[arg(long, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", require_equals = true)]
    pub ipv4: Option<bool>,
    /// Enable or disable IPv6 address assignment
    #[arg(long, action = ArgAction::Set, num_args = 0..=1)]
    #[arg(default_missing_value = "true", require_equals = true)]
    pub ipv6: Option<bool>,
    /// Set metadata on a network
    #[arg(long)]
    pub label: Vec<String>,
    /// Set driver specific options
    #[arg(short, long)]
    pub opt: Vec<String>,
    /// Control the network's scope
    #[arg(long)]
    pub scope: Option<String>,
    /// Subnet in CIDR format that represents a network segment
    #[arg(long, value_delimiter = ',')]
    pub subnet: Vec<String>,
}

/// `network connect`.
#[derive(Args, Clone, Debug)]
pub struct NetworkConnect {
    /// Network name or ID
    pub network: String,
    /// Container name or ID
    pub container: String,
    /// Add network-scoped alias for the container
    #[arg(long, value_delimiter = ',')]
    pub alias: Vec<String>,
    /// Driver options for the network
    #[arg(long, value_delimiter = ',')]
    pub driver_opt: Vec<String>,
    /// Highest gw-priority provides the default gateway. Accepts positive and negative values
    #[arg(long, default_value_t = 0, hide_default_value = true, allow_negative_numbers = true)]
    pub gw_priority: i64,
    /// IPv4 address (e.g., "172.30.100.104")
    #[arg(long)]
    pub ip: Option<String>,
    /// IPv6 address (e.g., "2001:db8::33")
    #[arg(long)]
    pub ip6: Option<String>,
    /// Add link to another container
    #[arg(long)]
    pub link: Vec<String>,
    /// Add a link-local address for the container
    #[arg(long, value_delimiter = ',')]
    pub link_local_ip: Vec<String>,
}
