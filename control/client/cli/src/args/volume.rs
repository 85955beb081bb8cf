//! `volume`.

use super::{FormatFlag, Listing, PruneAll};
use clap::{Args, Subcommand};
use shoal_stackfile::forms;
use std::path::PathBuf;

/// Commands on volumes of the daemon's node, and on the current copies in a swarm.
#[derive(Subcommand, Clone, Debug)]
pub enum VolumeCommand {
    /// Write a volume of any node as a tar archive, as it is at one moment
    Backup {
        /// VOLUME
        volume: String,
        /// Write to a file, instead of STDOUT
        #[arg(short, long)]
        output: Option<PathBuf>,
        /// Take this node's copy, instead of the current one
        #[arg(long)]
        node: Option<String>,
        /// Need no disk space, but freeze its containers until the archive is read
        #[arg(long)]
        in_place: bool,
    },
    /// Give a volume the content of a tar archive; what it had is kept as another volume
    Restore {
        /// VOLUME
        volume: String,
        /// Read from a file, instead of STDIN
        #[arg(short, long)]
        input: Option<PathBuf>,
        /// Restore it on this node, instead of the one with its current copy
        #[arg(long)]
        node: Option<String>,
        /// Only unpack an archive of this size, and discard the result; for `backup test`
        #[arg(long, hide = true, value_name = "BYTES")]
        trial: Option<u64>,
    },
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
    Ls {
        /// What to list.
        #[command(flatten)]
        listing: Listing,
        /// List the copies on all nodes, with their sizes and services
        #[arg(long)]
        cluster: bool,
    },
    /// Move a volume to another node; its task stops only for the last pass
    Move(VolumeMove),
    /// Remove unused local volumes
    Prune {
        /// What to remove.
        #[command(flatten)]
        prune: PruneAll,
        /// Remove the old copies on all nodes instead
        #[arg(long, conflicts_with = "all")]
        old: bool,
    },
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
    /// List all copies of a volume, and recover it from the newest or a chosen one
    Recover(VolumeRecover),
    /// End the standby and backups that a volume has kept from a removed service
    Unprotect {
        /// VOLUME
        volume: String,
    },
    /// Go on with a volume's standby copy, and lose the writes since its last round
    Takeover {
        /// VOLUME
        volume: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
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

/// `volume move`.
#[derive(Args, Clone, Debug, Default)]
pub struct VolumeMove {
    /// VOLUME
    pub volume: String,
    /// NODE; the best one for its tasks if none is given
    pub node: Option<String>,
    /// The node that has it, if several have a current copy
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// Most bytes a second, such as 20m
    #[arg(long, value_name = "SIZE", value_parser = forms::parse_size)]
    pub bandwidth: Option<i64>,
    /// Exit immediately instead of waiting for the move
    #[arg(short, long)]
    pub detach: bool,
    /// End its move, or forget that it has failed
    #[arg(long, conflicts_with_all = ["node", "from", "bandwidth", "detach"])]
    pub cancel: bool,
}

/// `volume recover`.
#[derive(Args, Clone, Debug, Default)]
pub struct VolumeRecover {
    /// VOLUME
    pub volume: String,
    /// Use this copy from the list, instead of the newest
    #[arg(long, value_name = "COPY")]
    pub from: Option<String>,
    /// Only list the copies
    #[arg(short, long, conflicts_with_all = ["from", "force"])]
    pub list: bool,
    /// Format the list with a Go template, or as json
    #[arg(long, requires = "list")]
    pub format: Option<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
}
