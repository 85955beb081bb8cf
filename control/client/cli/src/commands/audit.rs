//! `audit`.
use super::{container::moment, inspect::template};
use crate::{
    args::Audit,
    client::Client,
    error::CliResult,
    table::Table,
    text::{escape, utc},
};
use serde_json::json;
use shoal_model::{
    access::AuditEntry,
    api::{AuditLog, MissingNode},
};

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
    let AuditLog { entries, missing } = client.get(&path).await?;
    let is_full = entries.len() == args.tail;
    let mut table =
        Table::new(&["TIME", "NODE", "USER", "FROM", "REQUEST", "OBJECT", "RESULT", "DETAILS"]);
    for entry in entries {
        if let Some(template) = &template {
            let mut value = json!(entry);
            (value["Time"], value["Result"]) = (utc(entry.time_nano).into(), entry.result().into());
            println!("{}", template.render(&value)?);
        } else {
            table.row(row(entry));
        }
    }
    if template.is_none() {
        table.print();
    }
    if is_full {
        eprintln!("There may be earlier requests: raise --tail, or use --until.");
    }
    for MissingNode { node, reason } in missing {
        eprintln!("WARNING: the log of {node} is missing: {reason}");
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
