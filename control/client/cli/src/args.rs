//! Commands and flags, with Docker's names and defaults.

mod access;
mod backup;
mod backups;
mod balancer;
mod ban;
mod build;
mod bundle;
mod compose;
mod connection;
mod container;
mod container_flags;
mod context;
mod dependency;
mod failover;
mod http;
mod image;
mod metrics;
mod migrate;
mod network;
mod node;
mod overlay;
mod policy;
mod registry;
mod resources;
mod run;
mod service;
mod service_container;
mod setup;
mod stack;
mod status;
mod support_bundle;
mod swarm;
mod system;
mod volume;

use clap::{Args, Subcommand};

pub use backup::SwarmRestore;
pub use connection::Connection;
pub use support_bundle::SupportBundle;

pub(crate) use access::*;
pub(crate) use backup::SwarmBackup;
pub(crate) use backups::*;
pub(crate) use balancer::*;
pub(crate) use ban::*;
pub(crate) use build::*;
pub(crate) use bundle::*;
pub(crate) use compose::*;
pub(crate) use container::*;
pub(crate) use container_flags::*;
pub(crate) use context::*;
pub(crate) use dependency::*;
pub(crate) use failover::*;
pub(crate) use http::*;
pub(crate) use image::*;
pub(crate) use metrics::*;
pub(crate) use migrate::*;
pub(crate) use network::*;
pub(crate) use node::*;
pub(crate) use overlay::*;
pub(crate) use policy::*;
pub(crate) use registry::*;
pub(crate) use resources::*;
pub(crate) use run::*;
pub(crate) use service::*;
pub(crate) use service_container::*;
pub(crate) use setup::*;
pub(crate) use stack::*;
pub(crate) use status::*;
pub(crate) use swarm::*;
pub(crate) use system::*;
pub(crate) use volume::*;

/// A client command.
#[derive(Subcommand, Clone, Debug)]
pub enum Command {
    /// Show version information
    Version(FormatFlag),
    /// Display system-wide information
    Info(FormatFlag),
    /// Manage Swarm
    #[command(subcommand)]
    Swarm(SwarmCommand),
    /// Manage Swarm nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Manage Swarm services
    #[command(subcommand)]
    Service(Box<ServiceCommand>),
    /// Manage Swarm stacks
    #[command(subcommand)]
    Stack(StackCommand),
    /// Run a Compose project on the cluster, with the commands of Docker Compose
    Compose(Box<Compose>),
    /// Manage networks
    #[command(subcommand)]
    Network(NetworkCommand),
    /// Manage volumes
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Manage Swarm secrets
    #[command(subcommand)]
    Secret(DependencyCommand),
    /// Manage Swarm configs
    #[command(subcommand)]
    Config(DependencyCommand),
    /// Manage containers
    #[command(subcommand)]
    Container(Box<ContainerCommand>),
    /// Manage images
    #[command(subcommand)]
    Image(Box<ImageCommand>),
    /// Manage contexts
    #[command(subcommand)]
    Context(ContextCommand),
    /// Manage the daemon's node: disk usage, events, unused data
    #[command(subcommand)]
    System(SystemCommand),
    /// Commands on containers.
    #[command(flatten)]
    ContainerAction(Box<ContainerAction>),
    /// Commands on images.
    #[command(flatten)]
    ImageAction(Box<ImageAction>),
    /// List containers
    Ps(ContainerList),
    /// List images
    Images(ImageList),
    /// Remove one or more images
    Rmi(ImageRemove),
    /// Get real time events from the server
    Events(Events),
    /// Search Docker Hub for images
    Search(Search),
    /// Authenticate to a registry
    Login(Login),
    /// Log out from a registry
    Logout(Logout),
    /// Watch connections live (on a manager: across all nodes)
    Flows(Flows),
    /// Inspect this node's load balancer
    #[command(subcommand)]
    Lb(LbCommand),
    /// Manage HTTP and HTTPS ingress: routes and certificates
    #[command(subcommand)]
    Http(Box<HttpCommand>),
    /// Manage scheduled backups of volumes and of the cluster's state
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Manage alert notifications
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Manage floating IP addresses, which fail over between nodes
    #[command(subcommand)]
    Address(AddressCommand),
    /// Manage API tokens for users and CI jobs
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show the audit log: changes and denied requests on all nodes
    Audit(Audit),
    /// Show or change the log level of this node's processes
    LogLevel {
        /// A level, or levels by module, such as `info,shoal_agent=debug`. Lasts until the daemon restarts
        filter: Option<String>,
        /// Return to the level in the daemon's configuration
        #[arg(long, conflicts_with = "filter")]
        reset: bool,
    },
    /// Set up Prometheus for the cluster
    #[command(subcommand)]
    Metrics(MetricsCommand),
    /// Save diagnostics and logs of all nodes for a bug report, without secrets
    SupportBundle(SupportBundle),
    /// Block IP addresses from all published ports, on all nodes
    Ban(Ban),
    /// Remove IP bans
    Unban(Unban),
    /// Suggest network policies from observed connections
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Connect this machine to a cluster network as a guest, until Ctrl-C
    Connect {
        /// Invitation file created by `shoal network invite`
        file: std::path::PathBuf,
        /// Do not change this machine's DNS settings
        #[arg(long)]
        no_dns: bool,
    },
    /// Inspect and test the overlay network between nodes
    #[command(subcommand)]
    Overlay(OverlayCommand),
    /// Show live traffic by service (on a manager: across all nodes), or a container's processes
    #[command(override_usage = "shoal top [OPTIONS]\n       shoal top CONTAINER [ps OPTIONS]")]
    Top(Top),
    /// Manage application bundles
    #[command(subcommand)]
    Bundle(BundleCommand),
    /// Deploy a stack from an application bundle
    Deploy(Deploy),
    /// Migrate running services from a Docker Swarm to this cluster
    Migrate(Migrate),
    /// Return low-level information on objects
    Inspect(Inspect),
    /// Create a cluster on this host, or install Shoal and create one over SSH
    Init(Box<FirstInit>),
    /// Check this host and join it to a cluster
    Join(Box<FirstJoin>),
    /// Upgrade nodes over SSH, one at a time
    Upgrade(Box<Upgrade>),
    /// Show the cluster's health, its problems and how to fix them
    Status(Status),
}

/// `inspect`.
#[derive(Args, Clone, Debug)]
pub struct Inspect {
    /// Object name or ID
    #[arg(required = true)]
    pub names: Vec<String>,
    /// Only inspect objects of the given type
    #[arg(long = "type")]
    pub kind: Option<String>,
    /// Display total file sizes if the type is container
    #[arg(short, long)]
    pub size: bool,
    /// The format.
    #[command(flatten)]
    pub shown: FormatFlag,
}

/// The format of an inspection.
#[derive(Args, Clone, Debug, Default)]
pub struct FormatFlag {
    /// Format output using a custom template ('json', or a Go template)
    #[arg(short, long)]
    pub format: Option<String>,
}

/// The format of an inspection that also has a form for people.
#[derive(Args, Clone, Debug, Default)]
pub struct PrettyFlags {
    /// Format output using a custom template ('json', or a Go template)
    #[arg(short, long, conflicts_with = "pretty")]
    pub format: Option<String>,
    /// Print the information in a human friendly format
    #[arg(long)]
    pub pretty: bool,
}

/// Flags of all lists.
#[derive(Args, Clone, Debug)]
pub struct Listing {
    /// Filter output based on conditions provided (key=value)
    #[arg(short, long)]
    pub filter: Vec<String>,
    /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go template)
    #[arg(long)]
    pub format: Option<String>,
    /// Only display IDs
    #[arg(short, long)]
    pub quiet: bool,
}

/// Flags of all lists of tasks.
#[derive(Args, Clone, Debug)]
pub struct TaskListing {
    /// Filter output based on conditions provided (key=value)
    #[arg(short, long)]
    pub filter: Vec<String>,
    /// Pretty-print tasks using a Go template ('table', 'table TEMPLATE', 'json', or a template)
    #[arg(long)]
    pub format: Option<String>,
    /// Do not map IDs to Names
    #[arg(long)]
    pub no_resolve: bool,
    /// Do not truncate output
    #[arg(long)]
    pub no_trunc: bool,
    /// Only display task IDs
    #[arg(short, long)]
    pub quiet: bool,
}

/// Flags that select the lines of a log.
#[derive(Args, Clone, Debug)]
pub struct LogLines {
    /// Show extra details provided to logs
    #[arg(long)]
    pub details: bool,
    /// Follow log output
    #[arg(short, long)]
    pub follow: bool,
    /// Show logs since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g. "42m")
    #[arg(long)]
    pub since: Option<String>,
    /// Number of lines to show from the end of the logs
    #[arg(short = 'n', long, default_value = "all")]
    pub tail: String,
    /// Show timestamps
    #[arg(short, long)]
    pub timestamps: bool,
}

/// Reads a duration in a flag that Docker does not have.
fn nanoseconds(text: &str) -> Result<i64, shoal_common::durations::InvalidDuration> {
    let time = shoal_common::durations::read(text)?;
    Ok(time.as_nanos().try_into().expect("longer durations are rejected"))
}
