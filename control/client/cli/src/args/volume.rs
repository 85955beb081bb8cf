//! `volume`.

use super::{FormatFlag, Listing, PruneAll};
use clap::{Args, Subcommand};
use shoal_stackfile::forms;
use std::path::PathBuf;

/// Commands on volumes of the daemon's node, and on the current copies in a swarm.
#[derive(Subcommand, Clone, Debug)]
pub enum VolumeCommand {
    /// Write a point-in-time tar archive of a volume on any node
    Backup {
        /// Volume name
        volume: String,
        /// Write to a file, instead of STDOUT
        #[arg(short, long)]
        output: Option<PathBuf>,
        /// Take this node's copy, instead of the current one
        #[arg(long)]
        node: Option<String>,
        /// Use no extra disk space, but freeze the volume's containers until the archive is read
        #[arg(long)]
        in_place: bool,
    },
    /// Restore a volume from a tar archive. The previous content is kept in a separate volume
    Restore {
        /// Volume name
        volume: String,
        /// Read from a file, instead of STDIN
        #[arg(short, long)]
        input: Option<PathBuf>,
        /// Node to restore on (default: the node with the current copy)
        #[arg(long)]
        node: Option<String>,
        /// Only unpack an archive of this size, and discard the result; for `backup test`
        #[arg(long, hide = true, value_name = "BYTES")]
        trial: Option<u64>,
    },
    /// Copy a host path or volume into a named volume, and restart its services with that volume
    Convert(VolumeConvert),
    /// Create a volume
    Create(VolumeCreate),
    /// Display detailed information on one or more volumes
    Inspect {
        /// Volume name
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
    /// Move a volume to another node; its task stops only for the final sync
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
        /// Volume name
        #[arg(required = true)]
        volumes: Vec<String>,
    },
    /// List the node with the current copy of each volume that belongs to a task
    Where,
    /// Make a node's copy of a volume the current one; its tasks move there
    Use {
        /// Volume name
        volume: String,
        /// Node name or ID
        node: String,
    },
    /// List all copies of a volume, and recover it from the newest or a chosen one
    Recover(VolumeRecover),
    /// Stop the standby and backups that a volume has kept from a removed service
    Unprotect {
        /// Volume names
        #[arg(required = true, value_name = "VOLUME")]
        volumes: Vec<String>,
    },
    /// Fail over to a volume's standby, discarding writes since the last sync
    Takeover {
        /// Volume name
        volume: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        force: bool,
    },
    /// Abandon a volume's data, so that the waiting task starts with an empty volume
    StartEmpty {
        /// Volume name
        #[arg(required = true)]
        volumes: Vec<String>,
    },
}

/// `volume convert`.
#[derive(Args, Clone, Debug)]
pub struct VolumeConvert {
    /// Host path or volume to copy; it is not deleted
    pub source: String,
    /// Name of the new volume; for a stack, STACK_NAME
    pub volume: String,
    /// Node with the source, if the cluster knows of none or several
    #[arg(long)]
    pub node: Option<String>,
}

/// `volume create`.
#[derive(Args, Clone, Debug)]
pub struct VolumeCreate {
    /// Volume name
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
    /// Volume name
    pub volume: String,
    /// Target node (default: the best node for the volume's tasks)
    pub node: Option<String>,
    /// Source node, if several nodes have a current copy
    #[arg(long, value_name = "NODE")]
    pub from: Option<String>,
    /// Bandwidth limit in bytes per second, such as 20m
    #[arg(long, value_name = "SIZE", value_parser = forms::parse_size)]
    pub bandwidth: Option<i64>,
    /// Exit immediately instead of waiting for the move
    #[arg(short, long)]
    pub detach: bool,
    /// Cancel the move, or clear a failed move
    #[arg(long, conflicts_with_all = ["node", "from", "bandwidth", "detach"])]
    pub cancel: bool,
}

/// `volume recover`.
#[derive(Args, Clone, Debug, Default)]
pub struct VolumeRecover {
    /// Volume name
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
