//! `token` and `audit`.

use super::FormatFlag;
use clap::{Args, Subcommand, ValueEnum};

/// Commands on tokens.
#[derive(Subcommand, Clone, Debug)]
pub enum TokenCommand {
    /// Create a token, and print it this once
    Create(TokenCreate),
    /// List tokens
    #[command(visible_alias = "list")]
    Ls(FormatFlag),
    /// Remove one or more tokens, and end their open streams
    #[command(visible_alias = "remove")]
    Rm {
        /// NAME
        #[arg(required = true)]
        names: Vec<String>,
    },
}

/// The roles of tokens.
#[derive(ValueEnum, Clone, Copy, Debug)]
pub enum RoleName {
    /// Reads its stacks and their logs
    Viewer,
    /// Also deploys them, and runs commands in their tasks
    Deployer,
    /// May do everything, and so is root on all nodes
    Admin,
}

/// Flags of `token create`.
#[derive(Args, Clone, Debug)]
pub struct TokenCreate {
    /// NAME, by which the audit log knows its bearer
    pub name: String,
    /// What its bearer may do
    #[arg(long, ignore_case = true)]
    pub role: RoleName,
    /// A stack of a viewer or deployer; a viewer's may be '*'
    #[arg(long = "stack", value_name = "STACK", value_delimiter = ',')]
    pub stacks: Vec<String>,
    /// A host name that a deployer's routes may have, such as shop.example or '*.shop.example'
    #[arg(long = "domain", value_name = "HOST", value_delimiter = ',')]
    pub domains: Vec<String>,
    /// A port or range that a deployer may publish, such as 8080 or 8000-8010
    #[arg(long = "port", value_name = "PORT", value_delimiter = ',')]
    pub ports: Vec<String>,
    /// A network of others that a deployer's services may join
    #[arg(long = "network", value_name = "NETWORK", value_delimiter = ',')]
    pub networks: Vec<String>,
    /// How long it works, such as 12h or 30d
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = seconds)]
    pub expires: u64,
}

/// Go's durations have no days.
fn seconds(text: &str) -> Result<u64, String> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<u32>().ok());
    let of_go = || u64::try_from(shoal_common::durations::parse(text).ok()? / 1_000_000_000).ok();
    let seconds = days.map(|days| u64::from(days) * 86_400).or_else(of_go);
    seconds.ok_or_else(|| "give a duration such as 12h or 30d".to_owned())
}

/// Flags of `audit`.
#[derive(Args, Clone, Debug)]
pub struct Audit {
    /// Only requests since a time (2013-01-02T13:23:37Z) or within a span (42m)
    #[arg(long)]
    pub since: Option<String>,
    /// Only requests before a time or span
    #[arg(long)]
    pub until: Option<String>,
    /// Only requests of a user, such as ci, token:ci, cert:admin or uid:0
    #[arg(long)]
    pub user: Option<String>,
    /// Only requests about objects whose names begin so, such as shop_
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
