//! Arguments of `metrics`.
use clap::{Args, Subcommand};

/// `metrics`.
#[derive(Subcommand, Clone, Debug)]
pub enum MetricsCommand {
    /// Print a Prometheus configuration with one job for all nodes and labelled services
    Config(MetricsConfig),
}

/// `metrics config`.
#[derive(Args, Clone, Debug)]
pub struct MetricsConfig {
    /// Where Prometheus reaches a manager's API (default: the TCP address of --host, or the manager's own)
    #[arg(long, value_name = "HOST[:PORT]")]
    pub address: Option<String>,
    /// File from which Prometheus reads its token
    #[arg(long, value_name = "FILE", default_value = "shoal-token")]
    pub token_file: String,
    /// File from which Prometheus reads the CA certificate of the manager's TLS port
    #[arg(long, value_name = "FILE", default_value = "ca.pem")]
    pub ca_file: String,
    /// Use neither TLS nor a token, for a --read-only-host on a loopback address
    #[arg(long, requires = "address", conflicts_with_all = ["token_file", "ca_file"])]
    pub plain: bool,
}
