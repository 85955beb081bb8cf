//! What `top` asks the daemon for.
use crate::{
    client::Client,
    commands::{balancer::supported, requests},
    error::{CliError, CliResult},
};
use shoal_model::{Balancer, api::Balancers};
use shoal_routes::RequestOverview;

/// The load balancers of all nodes. Unless `is_local`: then, and at a daemon that is no manager,
/// its own.
pub(super) async fn states(client: &Client, is_local: bool) -> CliResult<Balancers> {
    if !is_local {
        match client.get("/shoal/balancers").await {
            Err(CliError::Daemon { .. }) => {}
            answer => return answer,
        }
    }
    let own: Balancer = supported(client.get("/shoal/balancer").await)?;
    Ok(Balancers { balancers: [(String::new(), own)].into(), missing: Vec::new() })
}

/// The requests of the cluster or of one service, or why they are not known.
pub(super) async fn requests(
    client: &Client,
    service: Option<&str>,
) -> Result<RequestOverview, String> {
    requests::overview(client, service).await.map_err(|error| match error {
        CliError::Daemon { message, .. } => message,
        other => other.to_string(),
    })
}
