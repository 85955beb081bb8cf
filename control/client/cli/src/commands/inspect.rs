//! `inspect` of anything.
use super::each;
use crate::{
    args::Inspect,
    client::Client,
    error::{CliError, CliResult},
    text::{escape, pretty},
};
use serde_json::Value;
use shoal_template::{Format, FormatError};

/// Kinds in Docker's order, with the start and the end of their paths.
const KINDS: [(&str, &str, &str); 10] = [
    ("container", "/containers/", "/json"),
    ("image", "/images/", "/json"),
    ("network", "/networks/", ""),
    ("volume", "/volumes/", ""),
    ("service", "/services/", "?insertDefaults=true"),
    ("task", "/tasks/", ""),
    ("node", "/nodes/", ""),
    ("plugin", "/plugins/", "/json"),
    ("secret", "/secrets/", ""),
    ("config", "/configs/", ""),
];

/// Prints each object as returned by the daemon, in a JSON list or by a template. Continues after
/// an error.
pub(crate) async fn several(
    client: &Client,
    names: &[String],
    format: Option<&str>,
    path: impl Fn(&str) -> String,
) -> CliResult<()> {
    let template = template(format)?;
    let mut found: Vec<Value> = Vec::new();
    let result = each(names, async |name| {
        found.push(client.get(&path(name)).await?);
        Ok(())
    })
    .await;
    print(&found, template.as_ref())?;
    result
}

/// Exit code of docker's client for an invalid template.
const BAD_TEMPLATE: u8 = 64;

/// The template of `--format`; `None` means a JSON list.
pub(crate) fn template(format: Option<&str>) -> CliResult<Option<Format>> {
    let text = match format {
        None | Some("") => return Ok(None),
        Some("json") => "{{json .}}",
        Some(text) => text,
    };
    let refused =
        |error: FormatError| CliError::Exec { message: error.to_string(), code: BAD_TEMPLATE };
    Format::parse(text).map(Some).map_err(refused)
}

/// Prints objects in a JSON list, or by a template.
pub(crate) fn print(found: &[Value], template: Option<&Format>) -> CliResult<()> {
    match template {
        None => println!("{}", pretty(&found)),
        Some(template) => {
            for one in found {
                println!("{}", template.render(one)?);
            }
        }
    }
    Ok(())
}

pub(crate) async fn any(client: &Client, inspect: Inspect) -> CliResult<()> {
    if let Some(kind) = &inspect.kind
        && !KINDS.iter().any(|(k, ..)| k == kind)
    {
        return Err(CliError::usage(format!("\"{kind}\" is not a valid value for --type")));
    }
    let template = template(inspect.shown.format.as_deref())?;
    let kinds = KINDS.iter().filter(|(k, ..)| inspect.kind.as_deref().is_none_or(|i| i == *k));
    let mut found: Vec<Value> = Vec::new();
    let result = each(&inspect.names, async |name| {
        for (kind, before, after) in kinds.clone() {
            let size = if inspect.size && *kind == "container" { "?size=1" } else { "" };
            match client.get(&format!("{before}{}{after}{size}", escape(name))).await {
                Ok(value) => {
                    if inspect.size && *kind != "container" {
                        eprintln!("WARNING: --size ignored for {kind}");
                    }
                    found.push(value);
                    return Ok(());
                }
                Err(e) if e.is_not_found() => {}
                // A node outside a cluster, and a worker, have no cluster objects.
                Err(CliError::Daemon { status: 503, .. }) if inspect.kind.is_none() => {}
                Err(e) => return Err(e),
            }
        }
        let kind = inspect.kind.as_deref().unwrap_or("object");
        Err(CliError::usage(format!("Error: No such {kind}: {name}")))
    })
    .await;
    print(&found, template.as_ref())?;
    result
}
