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
    /// Docker daemon to move from: a manager of its swarm. Further ones, of other nodes, are asked for secrets and images
    #[arg(long, value_name = "HOST", default_value = DOCKER_SOCKET)]
    pub from: Vec<String>,
    /// Print what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Content of a secret that no container of the asked daemons has (NAME=FILE)
    #[arg(long = "secret", value_name = "NAME=FILE", value_parser = secret)]
    pub secrets: Vec<(String, PathBuf)>,
    /// Let Docker's services run on beside their copies
    #[arg(long)]
    pub keep_running: bool,
    /// Go on although a host has rules in the chain DOCKER-USER, which do not apply to Shoal
    #[arg(long)]
    pub ignore_docker_user: bool,
    /// Time for the tasks of one service to start or to end (ns|us|ms|s|m|h)
    #[arg(long, default_value = "5m", value_parser = crate::durations::parse)]
    pub timeout: i64,
}

pub(super) fn secret(text: &str) -> Result<(String, PathBuf), String> {
    match text.split_once('=') {
        Some((name, file)) if !name.is_empty() && !file.is_empty() => {
            Ok((name.to_owned(), file.into()))
        }
        _ => Err("give the secret's name and a file with its content: NAME=FILE".to_owned()),
    }
}
