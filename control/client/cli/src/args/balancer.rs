//! Commands that Docker does not have: the load balancer.
use crate::commands::Order;
use clap::{Args, Subcommand, ValueEnum};
use shoal_model::{TraceProtocol, Verdict};

/// Text or JSON.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Output {
    /// Human-readable text
    Text,
    /// Machine-readable JSON
    Json,
}

/// `flows`.
#[derive(Args, Clone, Debug)]
pub struct Flows {
    /// Only flows from or to this service (can be repeated)
    #[arg(short, long, value_name = "NAME")]
    pub service: Vec<String>,
    /// Only flows with this verdict: forwarded, dropped, refused, retried, ejected
    #[arg(long)]
    pub verdict: Vec<Verdict>,
    /// Only flows from or to this port
    #[arg(short, long)]
    pub port: Vec<u16>,
    /// Only flows of this protocol: tcp, udp, icmp …
    #[arg(long)]
    pub protocol: Vec<String>,
    /// Exit after this number of flows, instead of watching until interrupted
    #[arg(short = 'n', long, value_name = "FLOWS")]
    pub number: Option<u64>,
    /// Show only one in this number of flows, chosen at random
    #[arg(long, value_name = "FLOWS", default_value_t = 1)]
    pub sample: u32,
    /// On a manager, show only this node's flows
    #[arg(long)]
    pub local: bool,
    /// Show HTTP requests instead of connections: rate, errors and latency by caller and service,
    /// every ten seconds
    #[arg(long, conflicts_with_all = ["verdict", "port", "protocol", "sample", "local"])]
    pub requests: bool,
    /// Print each flow as text or as a JSON object
    #[arg(short, long, value_enum, default_value_t = Output::Text, visible_alias = "format")]
    pub output: Output,
}

/// `lb`.
#[derive(Subcommand, Clone, Debug)]
pub enum LbCommand {
    /// Show how services are balanced: addresses, ports, backends with state and counts
    Inspect {
        /// Service name or ID
        #[arg(required = true)]
        services: Vec<String>,
        /// Also list backends that are out of service
        #[arg(short, long)]
        all: bool,
        /// Print as text or as JSON
        #[arg(short, long, value_enum, default_value_t = Output::Text, visible_alias = "format")]
        output: Output,
    },
    /// Show what each BPF program would do with a connection, and why
    Trace {
        /// Client: a task, service or address, with an optional :PORT
        from: String,
        /// Destination: a service, task, DNS name or address, with :PORT
        to: String,
        /// Protocol: tcp, udp or icmp
        #[arg(long, default_value_t = TraceProtocol::Tcp)]
        protocol: TraceProtocol,
        /// Trace a packet of an established connection instead of a new one
        #[arg(long)]
        established: bool,
        /// Print as text or as JSON
        #[arg(short, long, value_enum, default_value_t = Output::Text, visible_alias = "format")]
        output: Output,
    },
}

/// `top`: of a container as Docker's, else of the services.
#[derive(Args, Clone, Debug)]
pub struct Top {
    /// Container name or ID, followed by options for ps
    #[arg(trailing_var_arg = true, value_name = "CONTAINER [ps OPTIONS]")]
    #[arg(conflicts_with_all = ["delay", "sort", "services", "once", "local", "requests"])]
    pub words: Vec<String>,
    /// Seconds between updates
    #[arg(short, long, default_value_t = 1.0)]
    pub delay: f64,
    /// Column to sort by
    #[arg(long, value_enum, default_value_t = Order::Connections)]
    pub sort: Order,
    /// Hide the tasks of the services
    #[arg(long)]
    pub services: bool,
    /// On a manager, show only this node's connections
    #[arg(long)]
    pub local: bool,
    /// Show only HTTP requests, by caller and service, or for one service and its tasks
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["services", "local"])]
    pub requests: Option<Option<String>>,
    /// Print once and exit; the default if the output is not a terminal
    #[arg(long)]
    pub once: bool,
}
