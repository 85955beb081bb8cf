//! `context`.
use super::FormatFlag;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// Commands on contexts.
#[derive(Subcommand, Clone, Debug)]
pub enum ContextCommand {
    /// Create a context
    Create(ContextCreate),
    /// Export a context to a tar archive FILE or a tar stream on STDOUT
    Export {
        /// Context name
        name: String,
        /// Tar archive, or - for a standard stream
        file: Option<PathBuf>,
    },
    /// Import a context from a tar file
    Import {
        /// Context name
        name: String,
        /// Tar archive, or - for a standard stream
        file: PathBuf,
    },
    /// Display detailed information on one or more contexts
    Inspect {
        /// Context name (default: the current context)
        names: Vec<String>,
        /// The format.
        #[command(flatten)]
        shown: FormatFlag,
    },
    /// List contexts
    #[command(visible_alias = "list")]
    Ls {
        /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go
        /// template)
        #[arg(long)]
        format: Option<String>,
        /// Only show context names
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove one or more contexts
    #[command(visible_alias = "remove")]
    Rm {
        /// Context name
        #[arg(required = true)]
        names: Vec<String>,
        /// Force the removal of a context in use
        #[arg(short, long)]
        force: bool,
    },
    /// Print the name of the current context
    Show,
    /// Update a context
    Update(ContextChange),
    /// Set the current docker context
    Use {
        /// Context name
        name: String,
    },
}

/// `context create`.
#[derive(Args, Clone, Debug)]
pub struct ContextCreate {
    /// What the context has.
    #[command(flatten)]
    pub change: ContextChange,
    /// Create context from a named context
    #[arg(long, value_name = "CONTEXT")]
    pub from: Option<String>,
}

/// `context update`.
#[derive(Args, Clone, Debug)]
pub struct ContextChange {
    /// Context name
    pub name: String,
    /// Description of the context
    #[arg(long, default_value = "", hide_default_value = true)]
    pub description: String,
    /// Set the docker endpoint: host=HOST[,ca=FILE][,cert=FILE][,key=FILE][,skip-tls-verify=BOOL],
    /// or from=CONTEXT
    #[arg(long, value_name = "KEY=VALUE,…")]
    pub docker: Vec<String>,
}
