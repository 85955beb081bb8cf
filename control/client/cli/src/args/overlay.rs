//! Commands that Docker does not have: the overlay between the nodes.
use super::Output;
use clap::Subcommand;

/// `overlay`.
#[derive(Subcommand, Clone, Debug)]
pub enum OverlayCommand {
    /// List the other nodes: endpoint, last handshake, round trip, loss, MTU, traffic
    #[command(visible_alias = "list")]
    Ls {
        /// Print as text or as JSON
        #[arg(short, long, value_enum, default_value_t = Output::Text, visible_alias = "format")]
        output: Output,
    },
    /// Probe the overlay paths to the other nodes and print their problems; fails if there are any
    Check {
        /// Probe the paths between all nodes; needs a manager
        #[arg(short, long)]
        all: bool,
        /// Print as text or as JSON
        #[arg(short, long, value_enum, default_value_t = Output::Text, visible_alias = "format")]
        output: Output,
    },
}
