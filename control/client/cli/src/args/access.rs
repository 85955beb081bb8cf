//! `token` and `audit`.

use super::FormatFlag;
use clap::{Args, Subcommand, ValueEnum};

/// Commands on tokens.
#[derive(Subcommand, Clone, Debug)]
pub enum TokenCommand {
    /// Create a token and print it. You cannot display it again
    Create(TokenCreate),
    /// List tokens
    #[command(visible_alias = "list")]
    Ls(FormatFlag),
    /// Remove one or more tokens and close their open streams
    #[command(visible_alias = "remove")]
    Rm {
        /// Token name
        #[arg(required = true)]
        names: Vec<String>,
    },
}

/// The roles of tokens.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum RoleName {
    /// Can read the token's stacks and their logs
    Viewer,
    /// Can also deploy the token's stacks and run commands in their tasks
    Deployer,
    /// Has full access, equivalent to root on all nodes
    Admin,
}

/// Flags of `token create`.
#[derive(Args, Clone, Debug)]
pub struct TokenCreate {
    /// Token name, which identifies the user in the audit log
    pub name: String,
    /// Role that the token grants
    #[arg(long, ignore_case = true)]
    pub role: RoleName,
    /// Stack that a viewer or deployer can access; '*' gives a viewer all stacks
    #[arg(long = "stack", value_name = "STACK", value_delimiter = ',')]
    pub stacks: Vec<String>,
    /// Hostname that a deployer may use in routes, such as shop.example or '*.shop.example'
    #[arg(long = "domain", value_name = "HOST", value_delimiter = ',')]
    pub domains: Vec<String>,
    /// A port or range that a deployer may publish, such as 8080 or 8000-8010
    #[arg(long = "port", value_name = "PORT", value_delimiter = ',')]
    pub ports: Vec<String>,
    /// External network that a deployer's services may join
    #[arg(long = "network", value_name = "NETWORK", value_delimiter = ',')]
    pub networks: Vec<String>,
    /// Time until the token expires, such as 12h or 30d
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = seconds)]
    pub expires: u64,
}

fn seconds(text: &str) -> Result<u64, String> {
    let time = shoal_common::durations::read(text);
    time.map(|time| time.as_secs()).map_err(|_| "specify a duration such as 12h or 30d".to_owned())
}

/// Flags of `audit`.
#[derive(Args, Clone, Debug)]
pub struct Audit {
    /// Only requests since a timestamp (2013-01-02T13:23:37Z) or relative time (42m)
    #[arg(long)]
    pub since: Option<String>,
    /// Only requests before a timestamp or relative time
    #[arg(long)]
    pub until: Option<String>,
    /// Only requests by this user, such as ci, token:ci, cert:admin or uid:0
    #[arg(long)]
    pub user: Option<String>,
    /// Only requests for objects with this name prefix, such as shop_
    #[arg(long, value_name = "NAME")]
    pub object: Option<String>,
    /// Only requests with this result
    #[arg(long, value_parser = ["ok", "refused", "failed", "unknown"])]
    pub result: Option<String>,
    /// Show this many of the newest requests, at most 20000
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1000)]
    pub tail: usize,
    /// Format output using a custom template ('json', or a Go template)
    #[arg(short, long)]
    pub format: Option<String>,
}
