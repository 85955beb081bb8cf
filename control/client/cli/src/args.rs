//! Commands and flags, with Docker's names and defaults.

mod access;
mod backup;
mod backups;
mod balancer;
mod ban;
mod build;
mod bundle;
mod connection;
mod container;
mod container_flags;
mod context;
mod dependency;
mod failover;
mod http;
mod image;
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
mod stack;
mod status;
mod swarm;
mod system;
mod volume;

use clap::{Args, Subcommand};

pub use backup::SwarmRestore;
pub use connection::Connection;

pub(crate) use access::*;
pub(crate) use backup::SwarmBackup;
pub(crate) use backups::*;
pub(crate) use balancer::*;
pub(crate) use ban::*;
pub(crate) use build::*;
pub(crate) use bundle::*;
pub(crate) use container::*;
pub(crate) use container_flags::*;
pub(crate) use context::*;
pub(crate) use dependency::*;
pub(crate) use failover::*;
pub(crate) use http::*;
pub(crate) use image::*;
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
    /// Watch connections on the daemon's node: forwarded, refused, dropped
    Flows(Flows),
    /// Inspect the load balancer of the daemon's node
    #[command(subcommand)]
    Lb(LbCommand),
    /// Manage the proxy that routes HTTP and HTTPS to services by their labels
    #[command(subcommand)]
    Http(Box<HttpCommand>),
    /// Manage scheduled backups of volumes and of the cluster's state
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Manage who is told when something is wrong
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Manage floating addresses, which move to another node when theirs fails
    #[command(subcommand)]
    Address(AddressCommand),
    /// Manage tokens, which give a person or a CI job a role
    #[command(subcommand)]
    Token(TokenCommand),
    /// Show who has changed what on all nodes, and what was refused
    Audit(Audit),
    /// Keep clients from all published ports, on all nodes
    Ban(Ban),
    /// Lift bans
    Unban(Unban),
    /// Find out which connections services need
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Join a network of a cluster as a guest, until Ctrl-C
    Connect {
        /// FILE from `network invite`
        file: std::path::PathBuf,
        /// Leave this machine's name servers as they are
        #[arg(long)]
        no_dns: bool,
    },
    /// Inspect the overlay between the daemon's node and the others
    #[command(subcommand)]
    Overlay(OverlayCommand),
    /// Display the running processes of a container, or without one the services on the daemon's
    /// node with their backends and rates
    #[command(override_usage = "shoal top [OPTIONS]\n       shoal top CONTAINER [ps OPTIONS]")]
    Top(Top),
    /// Manage application bundles
    #[command(subcommand)]
    Bundle(BundleCommand),
    /// Deploy a stack from an application bundle
    Deploy(Deploy),
    /// Move the services of a Docker Swarm here, while they serve
    Migrate(Migrate),
    /// Return low-level information on objects
    Inspect(Inspect),
    /// Check this host and make it the first manager of a new cluster
    Init(Box<FirstInit>),
    /// Check this host and let it join a cluster
    Join(Box<FirstJoin>),
    /// Show whether the cluster is healthy, and if not, what is wrong and what to do
    Status(Status),
}

/// `inspect`.
#[derive(Args, Clone, Debug)]
pub struct Inspect {
    /// NAME|ID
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
