//! Asks the manager whether the cluster would accept a whole deployment, before anything changes.
use super::{deployment::Deployment, facts::concurrently};
use crate::{
    client::Client,
    error::{CliError, CliResult},
};
use serde::Deserialize;
use shoal_model::previews::{self, Preview};
use shoal_policy::Cuts;
use shoal_stack_plan::{Cluster, Spec as _};
use std::collections::BTreeMap;

/// Begins the daemon's error if it has checked the deployment.
const REJECTED: &str = "the stack cannot be deployed:";

/// What the manager says about a deployment that it would accept.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Verdict {
    /// By the services' full names.
    pub(super) services: BTreeMap<String, Preview>,
    pub(super) cuts: Cuts,
    /// The previews have these, too.
    warnings: Vec<String>,
}

pub(super) async fn run(
    deployment: &Deployment<'_>,
    cluster: &Cluster,
    changes: &previews::Deployment,
) -> CliResult<Verdict> {
    let Deployment { client, output, .. } = deployment;
    match client.post("/shoal/services/check", changes).await {
        // An older daemon lacks the route. The leader still checks each change when it is made.
        Err(CliError::Daemon { status, message }) if lacks_route(status, &message) => {
            output.warn(format!(
                "the manager has not checked this deployment, so the cluster may still \
                 reject it (the check needs Shoal 0.5): {message}"
            ));
        }
        Err(CliError::Daemon { status, message }) if is_too_large(status, &message) => {
            output.warn(format!("this stack is too large to be checked in advance: {message}"));
        }
        response => {
            let verdict: Verdict =
                serde_json::from_slice(&response?).map_err(CliError::bad_response)?;
            if !verdict.services.is_empty() {
                return Ok(verdict);
            }
            verdict.warnings.iter().for_each(|warning| output.warn(warning));
            output.warn(
                "the manager has an earlier version, so it reports neither cut connections nor a new \
                 local image under an unchanged tag",
            );
        }
    }
    Ok(Verdict { services: preview_each(client, cluster, changes).await?, ..Verdict::default() })
}

/// Takes one request for each service.
async fn preview_each(
    client: &Client,
    cluster: &Cluster,
    changes: &previews::Deployment,
) -> CliResult<BTreeMap<String, Preview>> {
    let mut requests = Vec::new();
    for spec in &changes.services {
        let Some(live) = cluster.services.get(spec.name()) else { continue };
        let path = format!("/shoal/services/{}/preview", live.id);
        // This route does not compare credentials.
        let has_new_login = changes.logins.contains_key(spec.name());
        requests.push(async move {
            match client.post_json(&path, spec).await {
                Ok(preview) => {
                    Ok(Some((spec.name().to_owned(), Preview { has_new_login, ..preview })))
                }
                Err(CliError::Daemon { status, message }) if lacks_route(status, &message) => {
                    Ok(None)
                }
                Err(error) => Err(CliError::io(spec.name(), error)),
            }
        });
    }
    Ok(concurrently(requests).await?.into_iter().flatten().collect())
}

/// A daemon reserves unknown routes for admins, so it responds to a deployer with 403. So does a
/// socket proxy that passes only Docker's routes.
fn lacks_route(status: u16, message: &str) -> bool {
    matches!(status, 403..=405) && !message.starts_with(REJECTED)
}

/// The check takes the whole stack in one request, but the deployment does not.
fn is_too_large(status: u16, message: &str) -> bool {
    let limits = ["a check takes at most", "the request's body is longer than"];
    !message.starts_with(REJECTED)
        && (status == 413 || limits.iter().any(|limit| message.contains(limit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_daemon_is_not_taken_for_an_old_one() {
        assert!(lacks_route(404, "page not found"));
        assert!(lacks_route(403, "POST /shoal/services/check needs the role admin"));
        assert!(!lacks_route(404, &format!("{REJECTED} network back not found")));
        for status in [400, 401, 429, 500, 503] {
            assert!(!lacks_route(status, "the cluster has no leader"), "{status}");
        }
    }
}
