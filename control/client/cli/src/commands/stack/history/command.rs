//! `stack history`. The daemon compares the revisions, so the values of variables never get here.
use super::{path, why_unsupported};
use crate::{
    client::Client,
    commands::inspect::template,
    error::{CliError, CliResult},
    table::Table,
    text::{at, list, utc},
};
use serde::Deserialize;
use serde_json::Value;
use shoal_model::stacks::{History, Revision};

const COLUMNS: [(&str, &str); 6] = [
    ("REVISION", "Revision"),
    ("STARTED", "Started"),
    ("AUTHOR", "Author"),
    ("RESULT", "Result"),
    ("SERVICES", "Services"),
    ("SOURCE", "Source"),
];
const CHANGE_COLUMNS: [(&str, &str); 5] = [
    ("OBJECT", "Object"),
    ("FIELD", "Field"),
    ("CHANGE", "Change"),
    ("BEFORE", "Before"),
    ("AFTER", "After"),
];

pub(crate) async fn run(
    client: &Client,
    stack: &str,
    numbers: &[u64],
    format: Option<&str>,
) -> CliResult<()> {
    let revisions = format!("{}/revisions", path(stack));
    let listing =
        client.get::<Value>(&revisions).await.map_err(|error| match why_unsupported(&error) {
            Some(reason) => CliError::io("this cluster keeps no histories", reason),
            None => error,
        })?;
    if list(&listing, "/Revisions").is_empty() {
        return Err(CliError::usage(format!("nothing found in stack: {stack}")));
    }
    match numbers {
        [] => print_list(&listing, format),
        [number] => {
            let revision: Value = client.get(&format!("{revisions}/{number}")).await?;
            match template(format)? {
                Some(template) => println!("{}", template.render(&revision)?),
                None => print_revision(&revision, list(&listing, "/Grants"))?,
            }
            Ok(())
        }
        [from, to, ..] => {
            let revision: Value = client.get(&format!("{revisions}/{to}?from={from}")).await?;
            print_changes(&revision["Content"], format)
        }
    }
}

fn print_list(listing: &Value, format: Option<&str>) -> CliResult<()> {
    let history = History::deserialize(listing).map_err(CliError::bad_response)?;
    let mut table = Table::of(&COLUMNS, &["Finished"]);
    for revision in &history.revisions {
        table.row(vec![
            revision.number.to_string(),
            utc(revision.started),
            author(revision).to_owned(),
            revision.outcome.as_str().to_owned(),
            revision.content.services.to_string(),
            source(revision),
            revision.finished.map(utc).unwrap_or_default(),
        ]);
    }
    table.print_as(format)
}

fn print_revision(response: &Value, grants: &[Value]) -> CliResult<()> {
    let revision = Revision::<Value>::deserialize(response).map_err(CliError::bad_response)?;
    println!("Revision:  {}", revision.number);
    println!("Result:    {}", revision.outcome.as_str());
    println!("Author:    {}", author(&revision));
    println!("Started:   {}", utc(revision.started));
    if let Some(finished) = revision.finished {
        println!("Finished:  {}", utc(finished));
    }
    println!("Source:    {}", source(&revision));
    let report = &revision.content;
    for (object, fields) in report["Objects"].as_object().into_iter().flatten() {
        println!("\n{object}");
        print_fields(fields, &report["Nodes"]);
    }
    if !grants.is_empty() {
        println!("\nThe stack's deployers may now mount:");
    }
    for grant in grants {
        let mode = if grant["ReadOnly"] == true { " (read-only)" } else { "" };
        println!("  {}{mode}", at(grant, "/Source"));
    }
    if let Some(from) = report["From"].as_u64() {
        println!("\nChanges since revision {from}:");
        print_changes(report, None)?;
    }
    Ok(())
}

fn print_fields(fields: &Value, nodes: &Value) {
    let mut variables = Vec::new();
    for (name, value) in fields.as_object().into_iter().flatten() {
        variables.extend(name.strip_prefix("Env."));
        let Some(value) = value.as_str() else { continue };
        match nodes[value].as_array() {
            Some(hosts) if name.starts_with("Data ") => {
                let hosts = Vec::from_iter(hosts.iter().filter_map(Value::as_str));
                println!("  {name}: {value} on {}", hosts.join(", "));
            }
            _ => println!("  {name}: {value}"),
        }
    }
    if !variables.is_empty() {
        println!("  Variables: {}", variables.join(", "));
    }
}

fn print_changes(report: &Value, format: Option<&str>) -> CliResult<()> {
    let changes = list(report, "/Changes");
    if changes.is_empty() && format.is_none() {
        println!("No differences");
        return Ok(());
    }
    let mut table = Table::of(&CHANGE_COLUMNS, &[]);
    for change in changes {
        let cells = CHANGE_COLUMNS.iter().map(|(_, key)| at(change, &format!("/{key}")).to_owned());
        table.row(cells.collect());
    }
    table.print_as(format)
}

fn author<C>(revision: &Revision<C>) -> &str {
    if revision.author.is_empty() { "unknown" } else { &revision.author }
}

fn source<C>(revision: &Revision<C>) -> String {
    let origin = &revision.origin;
    match revision.restores {
        Some(number) => format!("rollback to {number}"),
        None if origin.directory.is_empty() => "running services".to_owned(),
        None => format!("{}:{}", origin.machine, origin.directory),
    }
}
