//! `secret` and `config`.
use super::{Listing, PrettyFlags};
use clap::{Args, Subcommand};

/// Commands on secrets, and on configs.
#[derive(Subcommand, Clone, Debug)]
pub enum DependencyCommand {
    /// Create a secret or config from a file or STDIN as content
    Create(DependencyCreate),
    /// Display detailed information on one or more secrets or configs
    Inspect {
        /// Name or ID of the secret or config
        #[arg(required = true)]
        names: Vec<String>,
        /// The format.
        #[command(flatten)]
        shown: PrettyFlags,
    },
    /// List secrets or configs
    #[command(visible_alias = "list")]
    Ls(Listing),
    /// Remove one or more secrets or configs
    #[command(visible_alias = "remove")]
    Rm {
        /// Name or ID of the secret or config
        #[arg(required = true)]
        names: Vec<String>,
    },
}

/// `secret create`, `config create`.
#[derive(Args, Clone, Debug)]
pub struct DependencyCreate {
    /// Name of the secret or config
    pub name: String,
    /// File with the content, or - for STDIN
    pub file: String,
    /// Set a label (key=value)
    #[arg(short, long)]
    pub label: Vec<String>,
    /// Template driver
    #[arg(long)]
    pub template_driver: Option<String>,
}
