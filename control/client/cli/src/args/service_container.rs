//! Flags of `service update` for the lists in a container: file systems, names, limits.
use clap::Args;

/// Of `service update`.
#[derive(Args, Clone, Debug, Default)]
pub struct ContainerChanges {
    /// Add or update a mount on a service
    #[arg(long)]
    pub mount_add: Vec<String>,
    /// Remove a mount by its target path
    #[arg(long)]
    pub mount_rm: Vec<String>,
    /// Add a custom host-to-IP mapping (host:ip)
    #[arg(long)]
    pub host_add: Vec<String>,
    /// Remove a custom host-to-IP mapping (host:ip)
    #[arg(long)]
    pub host_rm: Vec<String>,
    /// Add or update a custom DNS server
    #[arg(long)]
    pub dns_add: Vec<String>,
    /// Remove a custom DNS server
    #[arg(long)]
    pub dns_rm: Vec<String>,
    /// Add or update a custom DNS search domain
    #[arg(long)]
    pub dns_search_add: Vec<String>,
    /// Remove a DNS search domain
    #[arg(long)]
    pub dns_search_rm: Vec<String>,
    /// Add or update a DNS option
    #[arg(long)]
    pub dns_option_add: Vec<String>,
    /// Remove a DNS option
    #[arg(long)]
    pub dns_option_rm: Vec<String>,
    /// Add an additional supplementary user group to the container
    #[arg(long)]
    pub group_add: Vec<String>,
    /// Remove a previously added supplementary user group from the container
    #[arg(long)]
    pub group_rm: Vec<String>,
    /// Add or update a Sysctl option
    #[arg(long)]
    pub sysctl_add: Vec<String>,
    /// Remove a Sysctl option
    #[arg(long)]
    pub sysctl_rm: Vec<String>,
    /// Add or update a ulimit option
    #[arg(long)]
    pub ulimit_add: Vec<String>,
    /// Remove a ulimit option
    #[arg(long)]
    pub ulimit_rm: Vec<String>,
    /// Add Linux capabilities
    #[arg(long)]
    pub cap_add: Vec<String>,
    /// Drop Linux capabilities
    #[arg(long)]
    pub cap_drop: Vec<String>,
}
