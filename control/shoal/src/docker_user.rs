//! Reads the operator's rules in Docker's chain `DOCKER-USER`, for `shoal migrate`. No packet of a
//! port that Shoal publishes passes that chain.
use anyhow::{Context, Result, bail};
use std::{env, fs, io::ErrorKind, time::Duration};
use tokio::{process::Command, time::timeout};

const CHAIN: &str = "DOCKER-USER";
/// How long a program may take. It may wait for the lock of the legacy tables.
const TIMEOUT: Duration = Duration::from_secs(5);

/// For each family: its program, nftables' name for it, and the file with its legacy tables.
const FAMILIES: [(&str, &str, &str); 2] = [
    ("iptables", "ip", "/proc/net/ip_tables_names"),
    ("ip6tables", "ip6", "/proc/net/ip6_tables_names"),
];

/// The rules of both families and both kinds of tables, each after the program that shows it.
pub(crate) async fn rules() -> Result<Vec<String>> {
    let mut all = Vec::new();
    for (plain, family, legacy_tables) in FAMILIES {
        let mut programs = vec![format!("{plain}-nft")];
        // The program would create a table that does not exist yet.
        if fs::read_to_string(legacy_tables).is_ok_and(|names| names.contains("filter")) {
            programs.push(format!("{plain}-legacy"));
        }
        // Some hosts have only the plain name. Elsewhere it is one of the others.
        programs.push(plain.to_owned());
        let mut found: Vec<String> = Vec::new();
        for program in programs {
            let listed = output(&program, &["--wait", "--list-rules", CHAIN]).await?;
            let new = of_iptables(&listed).filter(|rule| !found.iter().any(|f| f.ends_with(rule)));
            let new: Vec<String> = new.map(|rule| format!("{program} {rule}")).collect();
            found.extend(new);
        }
        if found.is_empty() {
            // iptables does not show a chain with rules that only nft can make.
            let listed = output("nft", &["list", "chain", family, "filter", CHAIN]).await?;
            found.extend(of_nft(&listed).map(|rule| format!("nft {family} filter {CHAIN} {rule}")));
        }
        all.append(&mut found);
    }
    Ok(all)
}

/// What a program prints. That is nothing if the program or the chain does not exist.
async fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let path = format!("{}:/usr/sbin:/sbin", env::var("PATH").unwrap_or_default());
    let mut command = Command::new(program);
    let ended = command.args(arguments).env("PATH", path).kill_on_drop(true).output();
    match timeout(TIMEOUT, ended).await.with_context(|| format!("{program} does not respond"))? {
        Ok(output) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => bail!("cannot run {program}: {error}"),
    }
}

/// The rules of a listing, without the one that Docker before version 28 adds itself.
fn of_iptables(listing: &str) -> impl Iterator<Item = &str> {
    listing.lines().filter(|line| line.starts_with("-A ") && *line != "-A DOCKER-USER -j RETURN")
}

/// The same for nft, which indents rules twice.
fn of_nft(listing: &str) -> impl Iterator<Item = &str> {
    let is_dockers = |rule: &str| {
        let words = rule.split(' ').filter(|word| word.parse::<u64>().is_err());
        words.filter(|word| !["counter", "packets", "bytes"].contains(word)).eq(["return"])
    };
    listing.lines().filter_map(|line| line.strip_prefix("\t\t")).filter(move |r| !is_dockers(r))
}
