//! `volume`.

use super::{FormatFlag, Listing, PruneAll};
use clap::{Args, Subcommand};

/// Commands on volumes of the daemon's node, and on the current copies in a swarm.
#[derive(Subcommand, Clone, Debug)]
pub enum VolumeCommand {
    /// Create a volume
    Create(VolumeCreate),
    /// Display detailed information on one or more volumes
    Inspect {
        /// VOLUME
        #[arg(required = true)]
        volumes: Vec<String>,
        /// The format.
        #[command(flatten)]
        shown: FormatFlag,
    },
    /// List volumes
    #[command(visible_alias = "list")]
    Ls(Listing),
    /// Remove unused local volumes
    Prune(PruneAll),
    /// Remove one or more volumes
    #[command(visible_alias = "remove")]
    Rm {
        /// Force the removal of one or more volumes
        #[arg(short, long)]
        force: bool,
        /// VOLUME
        #[arg(required = true)]
        volumes: Vec<String>,
    },
    /// List the node with the current copy of each volume that belongs to a task
    Where,
    /// Make a node's copy of a volume the current one; its tasks move there
    Use {
        /// VOLUME
        volume: String,
        /// NODE
        node: String,
    },
    /// Give up a volume's data, so that the task that waits for it starts with an empty one
    StartEmpty {
        /// VOLUME
        #[arg(required = true)]
        volumes: Vec<String>,
    },
}

/// `volume create`.
#[derive(Args, Clone, Debug)]
pub struct VolumeCreate {
    /// VOLUME
    pub name: Option<String>,
    /// Specify volume driver name
    #[arg(short, long, default_value = "local")]
    pub driver: String,
    /// Set metadata for a volume
    #[arg(long)]
    pub label: Vec<String>,
    /// Set driver specific options
    #[arg(short, long)]
    pub opt: Vec<String>,
}
