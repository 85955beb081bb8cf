//! `token`.
use super::each;
use crate::{
    args::{RoleName, TokenCommand, TokenCreate},
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{escape, utc},
};
use chrono::Utc;
use shoal_model::{
    Timestamp,
    access::{Permit, TokenRole},
    api::NewToken,
};

const PATH: &str = "/shoal/tokens";

pub(super) async fn run(client: &Client, command: TokenCommand) -> CliResult<()> {
    match command {
        TokenCommand::Create(args) => create(client, args).await,
        TokenCommand::Ls(shown) => show(client, shown.format.as_deref()).await,
        TokenCommand::Rm { names } => {
            each(&names, async |name| {
                client.delete(&format!("{PATH}/{}", escape(name))).await.map(|_| println!("{name}"))
            })
            .await
        }
    }
}

/// Only the token goes to the standard output, so that a script can store it.
async fn create(client: &Client, args: TokenCreate) -> CliResult<()> {
    let entries = |all: &[String]| {
        Vec::from_iter(all.iter().map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()))
    };
    let domain = |text: String| text.trim_end_matches('.').to_ascii_lowercase();
    let permit = Permit {
        name: args.name,
        role: match args.role {
            RoleName::Viewer => TokenRole::Viewer,
            RoleName::Deployer => TokenRole::Deployer,
            RoleName::Admin => TokenRole::Admin,
        },
        stacks: entries(&args.stacks),
        domains: entries(&args.domains).into_iter().map(domain).collect(),
        ports: entries(&args.ports).iter().map(|text| range(text)).collect::<CliResult<_>>()?,
        networks: entries(&args.networks),
        ..Permit::default()
    };
    let made: NewToken =
        client.post_json(&format!("{PATH}?seconds={}", args.expires), &permit).await?;
    println!("{}", *made.token);
    let end = utc(made.permit.expires);
    eprintln!("This token is not shown again. It expires at {end}.");
    for warning in &made.warnings {
        eprintln!("WARNING: {warning}");
    }
    Ok(())
}

fn range(text: &str) -> CliResult<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    first.parse().ok().zip(last.parse().ok()).ok_or_else(|| {
        CliError::usage(format!("{text:?} is not a port or range such as 8080 or 8000-8010"))
    })
}

async fn show(client: &Client, format: Option<&str>) -> CliResult<()> {
    let columns = [
        ("NAME", "Name"),
        ("ROLE", "Role"),
        ("STACKS", "Stacks"),
        ("DOMAINS", "Domains"),
        ("PORTS", "Ports"),
        ("NETWORKS", "Networks"),
        ("EXPIRES", "Expires"),
    ];
    let mut table = Table::of(&columns, &[]);
    let now = Timestamp(Utc::now().timestamp_nanos_opt().unwrap_or(i64::MAX));
    for permit in client.get::<Vec<Permit>>(PATH).await? {
        let ports = permit.ports.iter().map(|(first, last)| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        });
        table.row(vec![
            permit.name,
            permit.role.as_str().to_owned(),
            permit.stacks.join(","),
            permit.domains.join(","),
            Vec::from_iter(ports).join(","),
            permit.networks.join(","),
            utc(permit.expires) + if permit.expires <= now { " (expired)" } else { "" },
        ]);
    }
    table.print_as(format)
}
