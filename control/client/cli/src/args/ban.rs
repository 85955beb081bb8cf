//! `ban` and `unban`.

use clap::{Args, Subcommand};
use std::path::PathBuf;

const NANOS: u64 = 1_000_000_000;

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

/// Reads a duration of Go, which may begin with days. Parts of a second are rounded up.
fn seconds(text: &str) -> Result<u64, String> {
    let read = || {
        let (days, rest) = text.split_once('d').unwrap_or(("0", text));
        let nanos = if rest.is_empty() { 0 } else { crate::durations::parse(rest).ok()? };
        let days: u32 = days.parse().ok()?;
        Some(u64::from(days) * 86_400 + nanos.unsigned_abs().div_ceil(NANOS))
    };
    let advice = "specify a positive duration with a unit, such as 90s, 1h30m or 7d";
    read().filter(|seconds| *seconds > 0).ok_or_else(|| advice.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ban_lasts_for_days_or_for_a_duration_of_go() {
        let read = ["1h", "7d", "1d12h", "500ms"].map(|text| seconds(text).unwrap());
        assert_eq!(read, [3_600, 604_800, 129_600, 1]);
        for wrong in ["", "0", "0s", "60", "-1h", "d", "1day"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }
}
