//! Reads a stack's revisions.
mod command;

pub(super) use command::run;

use super::facts;
use crate::{
    client::Client,
    error::{CliError, CliResult},
    text::escape,
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_model::stacks::{History, Revision, RevisionNumber};

/// The retained revisions, without their content. `None` if the daemon keeps no histories.
pub(super) async fn list(client: &Client, stack: &str) -> CliResult<Option<History>> {
    match get(client, &format!("{}/revisions", path(stack))).await {
        Err(error) if why_unsupported(&error).is_some() => Ok(None),
        result => result.map(Some),
    }
}

/// One revision with its specifications. Viewers cannot read these.
pub(super) async fn fetch(
    client: &Client,
    stack: &str,
    number: RevisionNumber,
) -> CliResult<Revision> {
    get(client, &format!("{}/revisions/{number}/content", path(stack))).await
}

/// All retained revisions with their specifications, the oldest first.
pub(super) async fn fetch_all(client: &Client, stack: &str) -> CliResult<Vec<Revision>> {
    let Some(listed) = list(client, stack).await? else { return Ok(Vec::new()) };
    let requests = listed.revisions.iter().map(|revision| fetch(client, stack, revision.number));
    facts::concurrently(requests.collect()).await
}

pub(super) fn path(stack: &str) -> String {
    format!("/shoal/stacks/{}", escape(stack))
}

/// `None` for any error that does not mean that the cluster keeps no histories.
pub(super) fn why_unsupported(error: &CliError) -> Option<&str> {
    match error {
        // Docker's daemon and socket proxies lack the routes.
        CliError::Daemon { status: 404, .. } => Some("the daemon has no routes for histories"),
        CliError::Daemon { status: 501, message, .. } => Some(message),
        _ => None,
    }
}

async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> CliResult<T> {
    serde_json::from_value(client.get::<Value>(path).await?).map_err(CliError::bad_response)
}
