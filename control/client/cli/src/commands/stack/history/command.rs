//! `stack history`. The daemon compares the revisions, so the values of variables never get here.
use super::{get, path, why_unsupported};
use crate::{
    client::Client,
    commands::inspect::template,
    error::{CliError, CliResult},
    table::Table,
    text::utc,
};
use serde_json::json;
use shoal_model::{
    api::StackHistory,
    docker::Mount,
    stacks::{History, Revision, RevisionReport},
};
use std::collections::{BTreeMap, BTreeSet};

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
    let StackHistory { history, grants } =
        get(client, &revisions).await.map_err(|error| match why_unsupported(&error) {
            Some(reason) => CliError::io("this cluster keeps no histories", reason),
            None => error,
        })?;
    if history.revisions.is_empty() {
        return Err(CliError::usage(format!("nothing found in stack: {stack}")));
    }
    match numbers {
        [] => print_list(&history, format),
        [number] => {
            let revision: Revision<RevisionReport> =
                get(client, &format!("{revisions}/{number}")).await?;
            match template(format)? {
                Some(template) => println!("{}", template.render(&json!(revision))?),
                None => print_revision(&revision, &grants)?,
            }
            Ok(())
        }
        [from, to, ..] => {
            let revision: Revision<RevisionReport> =
                get(client, &format!("{revisions}/{to}?from={from}")).await?;
            print_changes(&revision.content, format)
        }
    }
}

fn print_list(history: &History, format: Option<&str>) -> CliResult<()> {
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

fn print_revision(revision: &Revision<RevisionReport>, grants: &[Mount]) -> CliResult<()> {
    println!("Revision:  {}", revision.number);
    println!("Result:    {}", revision.outcome.as_str());
    println!("Author:    {}", author(revision));
    println!("Started:   {}", utc(revision.started));
    if let Some(finished) = revision.finished {
        println!("Finished:  {}", utc(finished));
    }
    println!("Source:    {}", source(revision));
    let report = &revision.content;
    for (object, fields) in &report.objects {
        println!("\n{object}");
        print_fields(fields, &report.nodes);
    }
    if !grants.is_empty() {
        println!("\nThe stack's deployers may now mount:");
    }
    for grant in grants {
        let mode = if grant.read_only == Some(true) { " (read-only)" } else { "" };
        println!("  {}{mode}", grant.source.as_deref().unwrap_or_default());
    }
    if let Some(from) = report.from {
        println!("\nChanges since revision {from}:");
        print_changes(report, None)?;
    }
    Ok(())
}

fn print_fields(
    fields: &BTreeMap<String, Option<String>>,
    nodes: &BTreeMap<String, BTreeSet<String>>,
) {
    let mut variables = Vec::new();
    for (name, value) in fields {
        variables.extend(name.strip_prefix("Env."));
        let Some(value) = value else { continue };
        match nodes.get(value) {
            Some(hosts) if name.starts_with("Data ") => {
                let hosts = Vec::from_iter(hosts.iter().map(String::as_str));
                println!("  {name}: {value} on {}", hosts.join(", "));
            }
            _ => println!("  {name}: {value}"),
        }
    }
    if !variables.is_empty() {
        println!("  Variables: {}", variables.join(", "));
    }
}

fn print_changes(report: &RevisionReport, format: Option<&str>) -> CliResult<()> {
    let changes = &report.changes;
    if changes.is_empty() && format.is_none() {
        println!("No differences");
        return Ok(());
    }
    let mut table = Table::of(&CHANGE_COLUMNS, &[]);
    for change in changes {
        table.row(vec![
            change.object.clone(),
            change.field.clone(),
            change.change.as_str().to_owned(),
            change.before.clone().unwrap_or_default(),
            change.after.clone().unwrap_or_default(),
        ]);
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
