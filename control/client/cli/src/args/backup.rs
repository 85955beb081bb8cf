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
    /// This snapshot of the repository, instead of the newest
    #[arg(long, value_name = "ID", conflicts_with = "file")]
    pub snapshot: Option<String>,
    /// Create a new cluster although the backup has other managers. They must be lost for good
    #[arg(long)]
    pub force_new_cluster: bool,
    /// Root directory of the daemon's persistent state
    #[arg(long, default_value = "/var/lib/shoal")]
    pub data_root: PathBuf,
    /// Advertised address (format: "<ip|interface>[:port]"), if the node has another one now
    #[arg(long)]
    pub advertise_addr: Option<String>,
    /// Listen address (format: "<ip|interface>[:port]"), if it is to change
    #[arg(long)]
    pub listen_addr: Option<String>,
    /// Address or interface to use for data path traffic (format: "<ip|interface>[:port]"), if it is to change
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
