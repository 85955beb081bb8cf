//! `http`: the proxy that routes HTTP and HTTPS by services' labels.
//!
//! | module | content |
//! |---|---|
//! | `changes` | what flags and files make of the settings |
//! | `lists` | `routes` and `certificates` |
//! | `trace` | `trace` |
//! | `import` | `import` |

mod changes;
mod import;
mod lists;
mod trace;

use super::{balancer::supported, status::printable};
use crate::{
    args::{HttpCommand, NodesWait, ResolverCommand},
    client::Client,
    error::{CliError, CliResult},
    text::pretty,
};
use serde_json::{Value, json};
use shoal_routes::{Challenge, NodeStatus, Overview, Settings};
use shoal_template::Format;
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};
use tokio::time::sleep;

const PATH: &str = "/shoal/http";
/// Interval between two looks at the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the errors of nodes have to last. One may be from before the change.
const ERRORS_STEADY: Duration = Duration::from_secs(5);

pub(crate) async fn run(client: &Client, command: HttpCommand) -> CliResult<()> {
    match command {
        HttpCommand::Enable(flags) => {
            let before = overview(client).await?.settings;
            let settings = changes::enabled(before.clone(), &flags).map_err(CliError::usage)?;
            apply(client, before.as_ref(), &settings, &flags.wait).await
        }
        HttpCommand::Disable { certificates } => {
            let query = if certificates { "?certificates=true" } else { "" };
            supported(client.delete(&format!("{PATH}{query}")).await)?;
            let fate = if certificates { "forgotten" } else { "kept" };
            println!("The proxy is off. Its certificates are {fate}.");
            Ok(())
        }
        HttpCommand::Inspect(shown) => {
            let (settings, _) = enabled(client).await?;
            match shown.format.as_deref() {
                None => println!("{}", pretty(&settings)),
                Some("json") => println!("{}", json!(settings)),
                Some(format) => println!("{}", Format::parse(format)?.render(&json!(settings))?),
            }
            Ok(())
        }
        HttpCommand::Resolver(command) => {
            let (before, _) = enabled(client).await?;
            let (settings, wait) = match &command {
                ResolverCommand::Add(add) => (changes::with_resolver(&before, add), &add.wait),
                ResolverCommand::Rm { names, wait } => {
                    (changes::without_resolvers(&before, names), wait)
                }
            };
            apply(client, Some(&before), &settings.map_err(CliError::usage)?, wait).await
        }
        HttpCommand::Routes { format } => {
            lists::routes(&enabled(client).await?.1, format.as_deref())
        }
        HttpCommand::Certificates { root: true, .. } => lists::root(&overview(client).await?),
        HttpCommand::Certificates { format, .. } => {
            lists::certificates(&overview(client).await?, format.as_deref())
        }
        HttpCommand::Trace(request) => trace::run(client, request).await,
        HttpCommand::Import(flags) => import::run(client, flags).await,
    }
}

async fn overview(client: &Client) -> CliResult<Overview> {
    typed(supported(client.get(PATH).await)?)
}

/// The client reads as Go does, which has no enumerations with content.
fn typed(answer: Value) -> CliResult<Overview> {
    serde_json::from_value(answer).map_err(CliError::bad_response)
}

/// The settings and the overview of a proxy that is on.
async fn enabled(client: &Client) -> CliResult<(Settings, Overview)> {
    let overview = overview(client).await?;
    let off = || CliError::usage("the proxy is off: turn it on with `shoal http enable`");
    Ok((overview.settings.clone().ok_or_else(off)?, overview))
}

/// Stores the settings, and waits for the nodes.
async fn apply(
    client: &Client,
    before: Option<&Settings>,
    settings: &Settings,
    wait: &NodesWait,
) -> CliResult<()> {
    let answer = typed(supported(client.post_json(PATH, settings).await)?)?;
    for directory in directories(Some(settings)).difference(&directories(before)) {
        println!("By ordering certificates at {directory} you agree to the terms of that CA.");
    }
    for (name, port) in unreached(Some(settings)).difference(&unreached(before)) {
        eprintln!(
            "WARNING: resolver {name} cannot order unless a router or load balancer forwards port \
             {port} to an entry point"
        );
    }
    lists::warn_of_problems(&answer.table);
    let Ok(limit @ 1..) = u64::try_from(wait.timeout) else {
        println!("The settings are stored.");
        return Ok(());
    };
    let nodes = settled(client, Duration::from_nanos(limit)).await?;
    let (current, behind): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| is_done(node));
    if !behind.is_empty() {
        behind.iter().for_each(|node| eprintln!("{}", lists::node_fault(node)));
        return Err(CliError::usage(format!(
            "the settings are stored, but only {} of {} nodes have applied them; the others keep \
             trying",
            current.len(),
            nodes.len()
        )));
    }
    let ports = settings.entry_points.iter().map(|(name, at)| format!("{} ({name})", at.port));
    let ports = ports.collect::<Vec<_>>().join(", ");
    match (current.len(), &settings.node_label) {
        (0, Some(label)) => eprintln!(
            "WARNING: no node runs the proxy until one has the label: \
             shoal node update --label-add {} NODE",
            printable(label)
        ),
        (1, _) => println!("The proxy serves on 1 node, at {ports}."),
        (count, _) => println!("The proxy serves on {count} nodes, at {ports}."),
    }
    Ok(())
}

fn directories(settings: Option<&Settings>) -> BTreeSet<&str> {
    let resolvers = settings.into_iter().flat_map(|settings| settings.resolvers.values());
    resolvers.filter_map(|resolver| resolver.directory.as_deref()).collect()
}

/// The resolvers whose CA calls at a port that is no entry point's, each with that port.
fn unreached(settings: Option<&Settings>) -> BTreeSet<(&str, u16)> {
    let Some(Settings { resolvers, entry_points, .. }) = settings else { return BTreeSet::new() };
    let ordering = resolvers.iter().filter(|(_, resolver)| resolver.directory.is_some());
    let called = ordering.filter_map(|(name, resolver)| match resolver.challenge {
        Challenge::Http => Some((name.as_str(), 80)),
        Challenge::TlsAlpn => Some((name.as_str(), 443)),
        _ => None,
    });
    called.filter(|(_, port)| entry_points.values().all(|point| point.port != *port)).collect()
}

fn is_done(node: &NodeStatus) -> bool {
    node.is_current && node.error.is_none()
}

/// The nodes, once each of them is current or keeps failing, or else after `limit`.
async fn settled(client: &Client, limit: Duration) -> CliResult<Vec<NodeStatus>> {
    let start = Instant::now();
    loop {
        let nodes = overview(client).await?.nodes;
        let has_failed =
            |node: &NodeStatus| node.error.is_some() && start.elapsed() > ERRORS_STEADY;
        if start.elapsed() > limit || nodes.iter().all(|node| is_done(node) || has_failed(node)) {
            return Ok(nodes);
        }
        sleep(POLL_INTERVAL).await;
    }
}
