//! Commands that Docker does not have: the policies of services.
use super::Output;
use clap::Subcommand;

/// `policy`.
#[derive(Subcommand, Clone, Debug)]
pub enum PolicyCommand {
    /// Print policy labels that allow only the connections observed for watched services
    Suggest {
        /// Service or stack name
        #[arg(required = true)]
        names: Vec<String>,
        /// Treat the names as stacks, even if a service has the same name
        #[arg(long)]
        stack: bool,
        /// Print as a part of a stack file or as JSON
        #[arg(short, long, value_enum, default_value_t = Output::Text, visible_alias = "format")]
        output: Output,
    },
}
