//! `history`.
use crate::{
    args::History,
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{ago, at, ellipsis, escape, id, number, platform, size},
};
use chrono::{DateTime, Local, SecondsFormat, Utc};
use serde_json::Value;

/// Width of the column with instructions.
const INSTRUCTION_WIDTH: usize = 45;
/// 2000-01-01, in seconds since 1970. Builds that are reproducible have earlier times, which say
/// nothing.
const FIRST_DATE: i64 = 946_684_800;

pub(crate) async fn run(client: &Client, history: History) -> CliResult<()> {
    let mut path = format!("/images/{}/history", escape(&history.image));
    if let Some(text) = &history.platform {
        let platform = platform(text).map_err(CliError::usage)?;
        path.push_str(&format!("?platform={platform}"));
    }
    let layers: Vec<Value> = client.get(&path).await?;
    let full = history.no_trunc;
    if history.quiet && history.format.is_none() {
        layers.iter().for_each(|layer| println!("{}", id(at(layer, "/Id"), full)));
        return Ok(());
    }
    let created = match history.human {
        true => ("CREATED", "CreatedSince"),
        false => ("CREATED AT", "CreatedAt"),
    };
    let columns = [
        ("IMAGE", "ID"),
        created,
        ("CREATED BY", "CreatedBy"),
        ("SIZE", "Size"),
        ("COMMENT", "Comment"),
    ];
    let other = if history.human { "CreatedAt" } else { "CreatedSince" };
    let mut table = Table::of(&columns, &[other]);
    for layer in &layers {
        let time = DateTime::<Utc>::from_timestamp(number(layer, "/Created"), 0);
        let time = time.unwrap_or_default();
        let date = time.with_timezone(&Local).to_rfc3339_opts(SecondsFormat::Secs, true);
        let since = match time.timestamp() {
            _ if !history.human => date.clone(),
            ..=FIRST_DATE => "N/A".to_owned(),
            _ => ago(&time.to_rfc3339(), Utc::now()),
        };
        let (shown, hidden) = if history.human { (since, date) } else { (date, since) };
        let instruction = at(layer, "/CreatedBy").replace('\t', " ");
        let bytes = number(layer, "/Size");
        table.row(vec![
            id(at(layer, "/Id"), full),
            shown,
            if full { instruction } else { ellipsis(&instruction, INSTRUCTION_WIDTH) },
            if history.human { size(bytes) } else { bytes.to_string() },
            at(layer, "/Comment").to_owned(),
            hidden,
        ]);
    }
    table.print_as(history.format.as_deref())
}
