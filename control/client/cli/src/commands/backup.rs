//! `swarm backup`.

use super::balancer::supported;
use crate::{
    args::SwarmBackup,
    client::Client,
    demux::Origin,
    error::{CliError, CliResult},
    output::put,
    text::at,
};
use http_body_util::BodyExt;
use serde_json::Value;
use shoal_common::{Durability, replace_file};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A rollout that is slow or stuck must not prevent a backup.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Writes a backup of the cluster's state to a file that only its owner may read.
pub(crate) async fn run(client: &Client, backup: SwarmBackup) -> CliResult<()> {
    if timeout(ROLLOUT_TIMEOUT, wait_for_rollouts(client)).await.is_err() {
        eprintln!(
            "WARNING: the backup has stopped waiting for the rollout. Restoring it would replace \
             the tasks that start from now on, so repeat it after the rollout."
        );
    }
    let response = supported(client.post_as("/shoal/backup", None).await)?;
    let content = response.into_body().collect().await.map_err(CliError::connection_lost)?;
    let (file, content) = (&backup.file, content.to_bytes());
    if file.as_os_str() == "-" {
        return put(Origin::Out, &content);
    }
    replace_file(file, &content, Durability::PowerCut)
        .map_err(|e| CliError::io(format!("write {}", file.display()), e))
}

/// A backup from the middle of a rollout lists tasks that are gone seconds later, and lacks their
/// successors. Errors end the wait, since the request for the backup reports them.
async fn wait_for_rollouts(client: &Client) {
    // An update shows in its service only after the orchestrator's next pass.
    sleep(POLL_INTERVAL).await;
    let services: Vec<Value> = client.get("/services").await.unwrap_or_default();
    for service in services.iter().filter(|service| is_rolling_out(service)) {
        eprintln!("Waiting for the rollout of {}.", at(service, "/Spec/Name"));
        let path = format!("/services/{}", at(service, "/ID"));
        while client.get(&path).await.is_ok_and(|service: Value| is_rolling_out(&service)) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_rolling_out(service: &Value) -> bool {
    matches!(at(service, "/UpdateStatus/State"), "updating" | "rollback_started")
}
