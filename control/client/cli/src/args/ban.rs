//! `ban` and `unban`.

use clap::{Args, Subcommand};
use shoal_common::durations;
use std::path::PathBuf;

/// `ban`.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Ban {
    /// In place of a ban.
    #[command(subcommand)]
    pub command: Option<BanCommand>,
    /// Who is banned.
    #[command(flatten)]
    pub clients: BannedClients,
    /// How long the ban lasts, such as 90s, 1h30m or 7d [default: until you remove it]
    #[arg(long = "for", value_name = "TIME", value_parser = seconds)]
    pub seconds: Option<u64>,
}

/// Commands below `ban`.
#[derive(Subcommand, Clone, Debug)]
pub enum BanCommand {
    /// List the bans in effect on this node
    #[command(visible_alias = "list")]
    Ls {
        /// Format output using a custom template ('table', 'table TEMPLATE', 'json', or a Go template)
        #[arg(long)]
        format: Option<String>,
        /// Only display the addresses and prefixes
        #[arg(short, long)]
        quiet: bool,
    },
}

/// `unban`.
#[derive(Args, Clone, Debug)]
pub struct Unban {
    /// Whose bans are lifted.
    #[command(flatten)]
    pub clients: BannedClients,
    /// Remove only bans created by this node, and succeed if there are none
    #[arg(long)]
    pub own: bool,
}

/// The clients of `ban` and `unban`.
#[derive(Args, Clone, Debug)]
pub struct BannedClients {
    /// IPv4 or IPv6 addresses or CIDR prefixes
    #[arg(value_name = "ADDRESS|PREFIX", required_unless_present = "file")]
    pub given: Vec<String>,
    /// Read addresses from a file, or - for STDIN. # and ; start a comment
    #[arg(short, long)]
    pub file: Option<PathBuf>,
}

/// Parts of a second are rounded up.
fn seconds(text: &str) -> Result<u64, String> {
    match durations::read(text).map(durations::seconds_up) {
        Ok(seconds @ 1..) => Ok(seconds),
        _ => Err("specify a positive duration, such as 90s, 1h30m or 7d".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ban_lasts_for_a_positive_duration() {
        let read = ["1h", "7d", "1d12h", "500ms", "60"].map(|text| seconds(text).unwrap());
        assert_eq!(read, [3_600, 604_800, 129_600, 1, 60]);
        for wrong in ["", "0", "0s", "-1h", "d", "1day"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }
}
