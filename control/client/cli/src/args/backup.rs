//! `swarm backup` and `swarm restore`.

use super::{Command, RepositoryFlags, SwarmCommand};
use clap::Args;
use std::path::PathBuf;

/// `swarm backup`.
#[derive(Args, Clone, Debug)]
pub struct SwarmBackup {
    /// File to write, or - for STDOUT. It contains the swarm's secrets and the key of its root CA: only its owner may read it
    pub file: PathBuf,
}

/// `swarm restore`. It needs no daemon, so the program that contains the daemon runs it.
#[derive(Args, Clone, Debug)]
pub struct SwarmRestore {
    /// Backup to restore from
    #[arg(required_unless_present = "repository", conflicts_with = "repository")]
    pub file: Option<PathBuf>,
    /// The scheduled backups to restore from instead.
    #[command(flatten)]
    pub source: RepositoryFlags,
    /// Snapshot to restore from the repository (default: the newest)
    #[arg(long, value_name = "ID", conflicts_with = "file")]
    pub snapshot: Option<String>,
    /// Create a new cluster even if the backup lists other managers. Use this only if they are
    /// permanently lost
    #[arg(long)]
    pub force_new_cluster: bool,
    /// Root directory of the daemon's persistent state
    #[arg(long, default_value = "/var/lib/shoal")]
    pub data_root: PathBuf,
    /// New advertised address (format: "<ip|interface>[:port]")
    #[arg(long)]
    pub advertise_addr: Option<String>,
    /// New listen address (format: "<ip|interface>[:port]")
    #[arg(long)]
    pub listen_addr: Option<String>,
    /// New address or interface for data path traffic (format: "<ip|interface>[:port]")
    #[arg(long)]
    pub data_path_addr: Option<String>,
}

impl Command {
    /// The arguments of `swarm restore`. [`crate::run`] cannot run it.
    pub fn restore(&self) -> Option<&SwarmRestore> {
        match self {
            Command::Swarm(SwarmCommand::Restore(restore)) => Some(restore),
            _ => None,
        }
    }
}
