//! `migrate`.

use clap::Args;
use std::path::PathBuf;

/// Docker's socket if no other is given.
const DOCKER_SOCKET: &str = "unix:///var/run/docker.sock";

/// `migrate`.
#[derive(Args, Clone, Debug)]
pub struct Migrate {
    /// Services and stacks to move [default: all]
    pub names: Vec<String>,
    /// Docker manager to migrate from. Repeat the flag to also fetch secrets and images from other
    /// nodes
    #[arg(long, value_name = "HOST", default_value = DOCKER_SOCKET)]
    pub from: Vec<String>,
    /// Print what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Content of a secret that no container on the --from daemons has (NAME=FILE)
    #[arg(long = "secret", value_name = "NAME=FILE", value_parser = secret)]
    pub secrets: Vec<(String, PathBuf)>,
    /// Keep the Docker services running alongside the migrated services
    #[arg(long)]
    pub keep_running: bool,
    /// Continue even if a host has rules in the DOCKER-USER chain, which do not apply to Shoal
    #[arg(long)]
    pub ignore_docker_user: bool,
    /// Time to wait for each service's tasks to start or stop (ns|us|ms|s|m|h)
    #[arg(long, default_value = "5m", value_parser = super::nanoseconds)]
    pub timeout: i64,
}

pub(super) fn secret(text: &str) -> Result<(String, PathBuf), String> {
    match text.split_once('=') {
        Some((name, file)) if !name.is_empty() && !file.is_empty() => {
            Ok((name.to_owned(), file.into()))
        }
        _ => Err("specify the secret's name and a file with its content: NAME=FILE".to_owned()),
    }
}
