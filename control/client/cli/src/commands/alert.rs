//! `alert`.
use super::each;
use crate::{
    args::{AlertAdd, AlertCommand},
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{escape, utc},
};
use serde_json::json;
use shoal_common::durations;
use shoal_model::{
    Severity,
    alerts::{AlertOverview, Receiver, ReceiverKind},
};
use std::io;

fn path(name: &str) -> String {
    format!("/shoal/alerts/receivers/{}", escape(name))
}

pub(super) async fn run(client: &Client, command: AlertCommand) -> CliResult<()> {
    match command {
        AlertCommand::Add(new) => add(client, new).await,
        AlertCommand::Ls(shown) => list(client, shown.format.as_deref()).await,
        AlertCommand::Mute { what, time } => mute(client, &what, time).await,
        AlertCommand::Unmute { what } => mute(client, &what, 0).await,
        AlertCommand::Rm { names } => {
            each(&names, async |name| client.delete(&path(name)).await.map(|_| println!("{name}")))
                .await
        }
        AlertCommand::Test { name } => {
            client.post_empty(&format!("{}/test", path(&name))).await?;
            println!("{name} has accepted the message.");
            Ok(())
        }
    }
}

async fn add(client: &Client, new: AlertAdd) -> CliResult<()> {
    let given = [
        (ReceiverKind::Webhook, new.webhook),
        (ReceiverKind::Ntfy, new.ntfy),
        (ReceiverKind::Alertmanager, new.alertmanager),
        (ReceiverKind::Heartbeat, new.heartbeat),
    ];
    let given = given.into_iter().find_map(|(kind, url)| Some((kind, url?)));
    let (kind, mut url) = given.expect("the parser demands one");
    if url == "-" {
        url = io::read_to_string(io::stdin()).map_err(|e| CliError::io("read the URL", e))?;
    }
    let url = url.trim_start_matches('\u{feff}').trim().as_bytes().to_vec().into();
    let severity =
        Severity::ALL.into_iter().find(|it| it.as_str() == new.severity).unwrap_or_default();
    client.post(&path(&new.name), &Receiver { kind, url, severity, delay: new.delay }).await?;
    println!("{0} is added. Try it with `shoal alert test {0}`.", new.name);
    Ok(())
}

async fn mute(client: &Client, what: &str, seconds: u32) -> CliResult<()> {
    print_mutes(
        &client.ask(&format!("/shoal/alerts/mutes/{}?seconds={seconds}", escape(what))).await?,
    );
    Ok(())
}

async fn list(client: &Client, format: Option<&str>) -> CliResult<()> {
    let overview: AlertOverview = client.get("/shoal/alerts").await?;
    let columns = [
        ("NAME", "Name"),
        ("KIND", "Kind"),
        ("SEVERITY", "Severity"),
        ("DELAY", "Delay"),
        ("FIRING", "Firing"),
        ("ERROR", "Error"),
    ];
    let mut table = Table::of(&columns, &[]);
    for one in &overview.receivers {
        let of_alerts = |text: &str| {
            if one.kind == ReceiverKind::Heartbeat { String::new() } else { text.to_owned() }
        };
        table.row(vec![
            one.name.clone(),
            json!(one.kind).as_str().unwrap_or_default().to_owned(),
            of_alerts(one.severity.as_str()),
            durations::go(i64::from(one.delay) * 1_000_000_000),
            of_alerts(&one.firing.to_string()),
            one.error.clone(),
        ]);
    }
    table.print_as(format)?;
    if format.is_none() {
        print_mutes(&overview);
    }
    Ok(())
}

fn print_mutes(overview: &AlertOverview) {
    for (what, until) in &overview.mutes {
        println!("{what} is muted until {}.", utc(*until));
    }
}
