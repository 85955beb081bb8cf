//! `swarm backup`.

use super::balancer::supported;
use crate::{
    args::SwarmBackup,
    client::Client,
    error::{CliError, CliResult},
};
use http_body_util::BodyExt;
use shoal_common::{Durability, replace_file};

/// Writes a backup of the cluster's state to a file that only its owner may read.
pub(crate) async fn run(client: &Client, backup: SwarmBackup) -> CliResult<()> {
    let response = match client.post_as("/shoal/backup", None).await {
        // A daemon of an earlier version.
        Err(error) if error.is_not_found() => supported(client.stream("/shoal/backup").await)?,
        response => response?,
    };
    let content = response.into_body().collect().await.map_err(CliError::connection_lost)?;
    let (file, content) = (&backup.file, content.to_bytes());
    replace_file(file, &content, Durability::PowerCut)
        .map_err(|e| CliError::io(format!("write {}", file.display()), e))
}
