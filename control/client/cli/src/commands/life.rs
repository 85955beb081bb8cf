//! `kill`, `pause`, `rename`, `restart`, `rm`, `start`, `stop`, `unpause`, `wait`.
use super::{each, together};
use crate::{
    args::Stop,
    client::Client,
    error::{CliError, CliResult},
    signals::kill_path,
    text::{escape, number},
};
use serde_json::Value;

pub(crate) async fn kill(
    client: &Client,
    containers: &[String],
    signal: Option<&str>,
) -> CliResult<()> {
    let signal = signal.filter(|signal| !signal.is_empty());
    together(containers, async |name| client.post_empty(&kill_path(name, signal)).await.map(|_| ()))
        .await
}

/// `pause` and `unpause`.
pub(crate) async fn act(client: &Client, containers: &[String], action: &str) -> CliResult<()> {
    together(containers, async |name| {
        client.post_empty(&format!("/containers/{}/{action}", escape(name))).await.map(|_| ())
    })
    .await
}

/// `start` without attaching. Docker starts one after the other.
pub(crate) async fn start(client: &Client, containers: &[String]) -> CliResult<()> {
    let mut failed = Vec::new();
    for name in containers {
        match client.post_empty(&format!("/containers/{}/start", escape(name))).await {
            Ok(_) => println!("{name}"),
            Err(e) => {
                eprintln!("{e}");
                failed.push(name.as_str());
            }
        }
    }
    match failed.is_empty() {
        true => Ok(()),
        false => {
            let names = failed.join(", ");
            Err(CliError::usage(format!("Error: failed to start containers: {names}")))
        }
    }
}

/// `stop` and `restart`.
pub(crate) async fn stop(client: &Client, stop: &Stop, action: &str) -> CliResult<()> {
    let signal = stop.signal.iter().map(|signal| format!("signal={}", escape(signal)));
    let timeout = stop.timeout.iter().map(|seconds| format!("t={seconds}"));
    let query = signal.chain(timeout).collect::<Vec<_>>().join("&");
    let query = if query.is_empty() { query } else { format!("?{query}") };
    act(client, &stop.containers, &format!("{action}{query}")).await
}

pub(crate) async fn rename(client: &Client, container: &str, name: &str) -> CliResult<()> {
    let (container, name) = (container.trim(), name.trim());
    if container.is_empty() || name.is_empty() {
        return Err(CliError::usage("Error: Neither old nor new names may be empty"));
    }
    let path = format!("/containers/{}/rename?name={}", escape(container), escape(name));
    client.post_empty(&path).await.map_err(|e| {
        let text = format!("{e}\nError: failed to rename container named {container}");
        CliError::usage(text)
    })?;
    Ok(())
}

/// What `rm` removes besides a container that has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Removal {
    /// Also a container that runs.
    pub(crate) force: bool,
    /// A link, and not the container.
    pub(crate) link: bool,
    /// Its anonymous volumes.
    pub(crate) volumes: bool,
}

pub(crate) async fn remove(
    client: &Client,
    containers: &[String],
    removal: Removal,
) -> CliResult<()> {
    let flags = [("force", removal.force), ("link", removal.link), ("v", removal.volumes)];
    let query = flags.iter().filter(|(_, set)| *set).map(|(name, _)| format!("{name}=1"));
    let query = query.collect::<Vec<_>>().join("&");
    together(containers, async |name| {
        let name = name.trim_matches('/');
        if name.is_empty() {
            return Err(CliError::usage("container name cannot be empty"));
        }
        match client.delete(&format!("/containers/{}?{query}", escape(name))).await {
            // The aim is reached.
            Err(e) if removal.force && e.is_not_found() => {
                eprintln!("{e}");
                Err(CliError::Silent(0))
            }
            removed => removed.map(|_| ()),
        }
    })
    .await
}

pub(crate) async fn wait(client: &Client, containers: &[String]) -> CliResult<()> {
    each(containers, async |name| {
        let answer: Value = client.ask(&format!("/containers/{}/wait", escape(name))).await?;
        println!("{}", number(&answer, "/StatusCode"));
        Ok(())
    })
    .await
}
