//! Commands that Docker does not have: the policies of services.
use super::Output;
use clap::Subcommand;

/// `policy`.
#[derive(Subcommand, Clone, Debug)]
pub enum PolicyCommand {
    /// Print the labels that would have allowed just the connections of watched services
    Suggest {
        /// SERVICE or STACK
        #[arg(required = true)]
        names: Vec<String>,
        /// Take the names as those of stacks, even if a service has one of them
        #[arg(long)]
        stack: bool,
        /// Print as a part of a stack file or as JSON
        #[arg(short, long, value_enum, default_value_t = Output::Text, visible_alias = "format")]
        output: Output,
    },
}
