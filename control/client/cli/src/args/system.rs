//! `system`, and `events`.
use super::FormatFlag;
use clap::{Args, Subcommand};

/// `system`.
#[derive(Subcommand, Clone, Debug)]
pub enum SystemCommand {
    /// Show docker disk usage
    Df {
        /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go
        /// template)
        #[arg(long)]
        format: Option<String>,
        /// Show detailed information on space usage
        #[arg(short, long)]
        verbose: bool,
    },
    /// Connect standard input and output to the daemon's socket, for clients on other hosts
    #[command(hide = true)]
    DialStdio,
    /// Get real time events from the server
    Events(Events),
    /// Display system-wide information
    Info(FormatFlag),
    /// Remove unused data
    Prune(SystemPrune),
}

/// `events`.
#[derive(Args, Clone, Debug)]
pub struct Events {
    /// Filter output based on conditions provided
    #[arg(short, long)]
    pub filter: Vec<String>,
    /// Format output using a custom template ('json', or a Go template)
    #[arg(long)]
    pub format: Option<String>,
    /// Show all events created since timestamp (e.g. "2013-01-02T13:23:37Z") or relative (e.g.
    /// "42m")
    #[arg(long)]
    pub since: Option<String>,
    /// Stream events until this timestamp
    #[arg(long)]
    pub until: Option<String>,
}

/// `system prune`.
#[derive(Args, Clone, Debug)]
pub struct SystemPrune {
    /// Remove all unused images not just dangling ones
    #[arg(short, long)]
    pub all: bool,
    /// Provide filter values (e.g. "label=<key>=<value>")
    #[arg(long)]
    pub filter: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub force: bool,
    /// Prune anonymous volumes
    #[arg(long)]
    pub volumes: bool,
}
