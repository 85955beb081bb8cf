//! `bundle` and `deploy`.

use super::DataConsents;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// Commands on application bundles.
#[derive(Subcommand, Clone, Debug)]
pub enum BundleCommand {
    /// Create a bundle from a stack file, with the digest of every image
    Create(BundleCreate),
}

/// `bundle create`.
#[derive(Args, Clone, Debug)]
pub struct BundleCreate {
    /// Path to a stack file, or "-" to read from stdin
    #[arg(short = 'c', long, default_value = "docker-compose.yml")]
    pub compose_file: PathBuf,
    /// Read variables for the stack file from this file, such as .env
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// File to write [default: the stack file's name with the extension .dab]
    #[arg(short, long)]
    pub output: Option<PathBuf>,
    /// Include the images in the bundle, to deploy without a registry
    #[arg(long)]
    pub images: bool,
}

/// `deploy`.
#[derive(Args, Clone, Debug)]
pub struct Deploy {
    /// Bundle file (.dab)
    pub file: PathBuf,
    /// Name of the stack [default: the file's name]
    pub stack: Option<String>,
    /// Content of a secret that does not exist yet (NAME=FILE)
    #[arg(long = "secret", value_name = "NAME=FILE", value_parser = super::migrate::secret)]
    pub secrets: Vec<(String, PathBuf)>,
    /// Send registry authentication details to Swarm agents
    #[arg(long)]
    pub with_registry_auth: bool,
    /// Remove the stack's services that the bundle does not have
    #[arg(long)]
    pub prune: bool,
    /// What may happen to the data.
    #[command(flatten)]
    pub data: DataConsents,
}
