//! Flags before the command: which daemon it is for.
use clap::Args;
use std::path::PathBuf;

/// Which daemon to talk to.
#[derive(Args, Clone, Debug, Default)]
pub struct Connection {
    /// Daemon socket to connect to: unix://PATH, tcp://HOST[:PORT] or ssh://[USER@]HOST[:PORT]
    /// [default: $SHOAL_HOST, $DOCKER_HOST, the current context, unix:///run/shoal/shoal.sock]
    #[arg(short = 'H', long, value_name = "HOST")]
    pub host: Option<String>,
    /// Name of the context to use to connect to the daemon (overrides $SHOAL_HOST and $DOCKER_HOST,
    /// and the default context set with "shoal context use")
    #[arg(short, long, value_name = "NAME")]
    pub context: Option<String>,
    /// Location of client config files [default: $DOCKER_CONFIG, ~/.docker]
    #[arg(long, value_name = "DIR")]
    pub config: Option<PathBuf>,
    /// Use TLS; implied by --tlsverify [default: $DOCKER_TLS]
    #[arg(long)]
    pub tls: bool,
    /// Use TLS and verify the remote [default: $DOCKER_TLS_VERIFY]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    pub tlsverify: Option<bool>,
    /// Trust certs signed only by this CA [default: ca.pem in $DOCKER_CERT_PATH or --config]
    #[arg(long, value_name = "FILE")]
    pub tlscacert: Option<PathBuf>,
    /// Path to TLS certificate file [default: cert.pem in $DOCKER_CERT_PATH or --config]
    #[arg(long, value_name = "FILE")]
    pub tlscert: Option<PathBuf>,
    /// Path to TLS key file [default: key.pem in $DOCKER_CERT_PATH or --config]
    #[arg(long, value_name = "FILE")]
    pub tlskey: Option<PathBuf>,
}
