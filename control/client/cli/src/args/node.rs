//! `node`.

use super::{Listing, NodeAdd, PrettyFlags, TaskListing, TaskStats};
use clap::Subcommand;

/// Commands on nodes.
#[derive(Subcommand, Clone, Debug)]
pub enum NodeCommand {
    /// Install Shoal on hosts over SSH and join them to the cluster
    Add(Box<NodeAdd>),
    /// List nodes in the swarm
    #[command(visible_alias = "list")]
    Ls(Listing),
    /// Display detailed information on one or more nodes
    Inspect {
        /// Node name or ID, or "self"
        #[arg(required = true)]
        nodes: Vec<String>,
        /// The format.
        #[command(flatten)]
        shown: PrettyFlags,
    },
    /// Display a live stream of the total resource usage of each node's tasks
    Stats {
        /// Node name or ID, or "self" (default: all nodes)
        nodes: Vec<String>,
        /// How to show them.
        #[command(flatten)]
        shown: TaskStats,
    },
    /// Update a node
    Update {
        /// Node name or ID
        node: String,
        /// Availability of the node
        #[arg(long, value_parser = ["active", "pause", "drain"])]
        availability: Option<String>,
        /// When draining, first move the node's volumes along with their tasks
        #[arg(long, requires = "availability")]
        move_volumes: bool,
        /// Role of the node
        #[arg(long, value_parser = ["worker", "manager"])]
        role: Option<String>,
        /// Add or update a node label (key=value)
        #[arg(long)]
        label_add: Vec<String>,
        /// Remove a node label if exists
        #[arg(long)]
        label_rm: Vec<String>,
    },
    /// Promote one or more nodes to manager in the swarm
    Promote {
        /// Node name or ID
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Demote one or more nodes from manager in the swarm
    Demote {
        /// Node name or ID
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Remove one or more nodes from the swarm
    #[command(visible_alias = "remove")]
    Rm {
        /// Node name or ID
        #[arg(required = true)]
        nodes: Vec<String>,
        /// Force remove a node from the swarm
        #[arg(short, long)]
        force: bool,
    },
    /// List tasks running on one or more nodes, defaults to current node
    Ps {
        /// Node name or ID
        nodes: Vec<String>,
        /// How to list them.
        #[command(flatten)]
        listing: TaskListing,
    },
}
