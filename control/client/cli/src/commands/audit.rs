//! `audit`.
use super::{container::moment, inspect::template};
use crate::{
    args::Audit,
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{at, escape, list, utc},
};
use serde::Deserialize;
use serde_json::Value;
use shoal_model::access::AuditEntry;

pub(super) async fn run(client: &Client, args: Audit) -> CliResult<()> {
    let template = template(args.format.as_deref())?;
    let [since, until] = [&args.since, &args.until].map(|it| it.as_deref().map(moment).transpose());
    let filters = [
        ("since", since?),
        ("until", until?),
        ("user", args.user),
        ("object", args.object),
        ("result", args.result),
    ];
    let query = filters
        .iter()
        .filter_map(|(key, value)| Some(format!("&{key}={}", escape(value.as_ref()?))));
    let path = format!("/shoal/audit?all=1&limit={}{}", args.tail, String::from_iter(query));
    let found: Value = client.get(&path).await?;
    let mut table =
        Table::new(&["TIME", "NODE", "USER", "FROM", "REQUEST", "OBJECT", "RESULT", "DETAILS"]);
    for value in list(&found, "/Entries") {
        let entry = AuditEntry::deserialize(value).map_err(CliError::bad_response)?;
        if let Some(template) = &template {
            let mut value = value.clone();
            (value["Time"], value["Result"]) = (utc(entry.time_nano).into(), entry.result().into());
            println!("{}", template.render(&value)?);
        } else {
            table.row(row(entry));
        }
    }
    if template.is_none() {
        table.print();
    }
    if list(&found, "/Entries").len() == args.tail {
        eprintln!("There may be earlier requests: raise --tail, or use --until.");
    }
    for missing in list(&found, "/Missing") {
        eprintln!(
            "WARNING: the log of {} is missing: {}",
            at(missing, "/Node"),
            at(missing, "/Reason")
        );
    }
    Ok(())
}

fn row(entry: AuditEntry) -> Vec<String> {
    let is_id = |part: &str| part.len() >= 25 && part.bytes().all(|it| it.is_ascii_alphanumeric());
    let parts = entry.path.split('/').map(|part| if is_id(part) { &part[..12] } else { part });
    let request = format!("{} {}", entry.method, Vec::from_iter(parts).join("/"));
    let result = match (entry.result(), entry.status) {
        (word @ "failed", Some(status)) => format!("{word} ({status})"),
        (word, _) => word.to_owned(),
    };
    let details = entry.details.iter().map(|(key, value)| format!("{key}={value}"));
    let details = Vec::from_iter(details.chain(Some(entry.reason).filter(|it| !it.is_empty())));
    let AuditEntry { time_nano, node, user, from, object, .. } = entry;
    vec![utc(time_nano), node, user, from, request, object, result, details.join(" ")]
}
