//! `ban`, `ban ls` and `unban`.
use crate::{
    args::{Ban, BanCommand, BannedClients, Unban},
    client::Client,
    commands::balancer::supported,
    durations,
    error::{CliError, CliResult},
    table::Table,
};
use serde::Serialize;
use shoal_model::{
    BanOutcome, ClientPrefix, ListedBan, MAX_BANS_AT_ONCE,
    api::{LiftedBans, NewBans},
    some_of,
};
use std::{fs, io::Read as _, path::Path};

const PATH: &str = "/shoal/bans";

pub(crate) async fn ban(client: &Client, ban: Ban) -> CliResult<()> {
    if let Some(BanCommand::Ls { format, quiet }) = ban.command {
        return list(client, format.as_deref(), quiet).await;
    }
    let clients = read(&ban.clients)?;
    let outcome =
        send(client, PATH, &clients, |clients| NewBans { clients, seconds: ban.seconds }).await?;
    let seconds = outcome.shortened_to.or(ban.seconds);
    let time = seconds.map_or("for ever".to_owned(), |seconds| format!("for {}", time(seconds)));
    match some_of(clients.iter()) {
        Some(clients) => println!("Banned {clients} {time} on {}.", place(&outcome)),
        None => println!("No client was specified."),
    }
    Ok(())
}

pub(crate) async fn unban(client: &Client, unban: Unban) -> CliResult<()> {
    let clients = read(&unban.clients)?;
    let outcome = send(client, &format!("{PATH}/lift"), &clients, |clients| LiftedBans {
        clients,
        own: unban.own,
    })
    .await?;
    match (outcome.changed, some_of(clients.iter())) {
        (0, Some(clients)) if !unban.own => {
            return Err(CliError::usage(format!(
                "there is no ban of {clients}: see `shoal ban ls`"
            )));
        }
        (1, _) => println!("Lifted 1 ban on {}.", place(&outcome)),
        (count, _) => println!("Lifted {count} bans on {}.", place(&outcome)),
    }
    Ok(())
}

async fn list(client: &Client, format: Option<&str>, quiet: bool) -> CliResult<()> {
    let bans: Vec<ListedBan> = supported(client.get(PATH).await)?;
    let columns = [("CLIENT", "Client"), ("ENDS IN", "EndsIn"), ("BY", "Node"), ("SCOPE", "Scope")];
    let mut table = Table::of(&columns, &[]);
    for ListedBan { client, seconds, node, cluster } in bans {
        if quiet {
            println!("{client}");
            continue;
        }
        let scope = if cluster { "swarm" } else { "local" };
        let end = seconds.map_or("never".to_owned(), time);
        table.row(vec![client.to_string(), end, node, scope.to_owned()]);
    }
    if quiet { Ok(()) } else { table.print_as(format) }
}

/// Sends the clients in as many requests as they need, and prints the warnings.
async fn send<R: Serialize>(
    client: &Client,
    path: &str,
    clients: &[ClientPrefix],
    request: impl Fn(Vec<String>) -> R,
) -> CliResult<BanOutcome> {
    let mut all = BanOutcome::default();
    for (number, part) in clients.chunks(MAX_BANS_AT_ONCE).enumerate() {
        let body = request(part.iter().map(ClientPrefix::to_string).collect());
        let outcome: BanOutcome =
            supported(client.post_json(path, &body).await).inspect_err(|_| {
                if number > 0 {
                    let done = number * MAX_BANS_AT_ONCE;
                    eprintln!(
                        "The first {done} are done; the entries from {} on are not.",
                        part[0]
                    );
                }
            })?;
        for warning in outcome.warnings {
            if !all.warnings.contains(&warning) {
                eprintln!("WARNING: {warning}");
                all.warnings.push(warning);
            }
        }
        (all.changed, all.cluster) = (all.changed + outcome.changed, outcome.cluster);
        all.shortened_to = outcome.shortened_to;
    }
    Ok(all)
}

/// Reads all clients, so that a wrong one is found before anything is changed.
fn read(BannedClients { given, file }: &BannedClients) -> CliResult<Vec<ClientPrefix>> {
    let clients: Result<Vec<_>, _> = given.iter().flat_map(|g| ClientPrefix::list(g)).collect();
    let mut clients = clients.map_err(|error| CliError::usage(error.to_string()))?;
    match file {
        Some(file) => {
            let content = content(file)
                .map_err(|error| CliError::io(format!("read {}", file.display()), error))?;
            let listed = lines(&String::from_utf8_lossy(&content));
            clients
                .extend(listed.map_err(|e| CliError::usage(format!("{}, {e}", file.display())))?);
        }
        None if clients.is_empty() => {
            return Err(CliError::usage("specify an address or a prefix"));
        }
        None => {}
    }
    Ok(clients)
}

fn content(file: &Path) -> std::io::Result<Vec<u8>> {
    if file != Path::new("-") {
        return fs::read(file);
    }
    let mut content = Vec::new();
    std::io::stdin().read_to_end(&mut content).map(|_| content)
}

fn lines(text: &str) -> Result<Vec<ClientPrefix>, String> {
    let clients = text.lines().zip(1..).flat_map(|(line, number)| {
        let entries = ClientPrefix::list(line.split(['#', ';']).next().unwrap_or_default());
        entries.map(move |entry| entry.map_err(|error| format!("line {number}: {error}")))
    });
    clients.collect()
}

fn time(seconds: u64) -> String {
    durations::go(i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000_000))
}

fn place(outcome: &BanOutcome) -> &'static str {
    if outcome.cluster { "all nodes" } else { "this node" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_published_list_is_read_with_its_comments() {
        let text = "\u{feff}; a list\r\n192.0.2.0/24 ; case 1\r\n\r\n2001:db8::1 # another\r\n";
        let read: Vec<String> = lines(text).unwrap().into_iter().map(String::from).collect();
        assert_eq!(read, ["192.0.2.0/24", "2001:db8::1"]);
        assert!(lines("::1\n\nhost\n").unwrap_err().starts_with("line 3: \"host\" is not"));
    }
}
