//! Asks the manager whether the cluster would accept a whole deployment, before anything changes.
use super::{deployment::Deployment, facts::concurrently};
use crate::{
    client::Client,
    error::{CliError, CliResult},
};
use shoal_model::{
    ErrorCode,
    api::AcceptedDeployment,
    previews::{self, Preview},
};
use shoal_stack_plan::{Cluster, Spec as _};
use std::collections::BTreeMap;

pub(super) async fn run(
    deployment: &Deployment<'_>,
    cluster: &Cluster,
    changes: &previews::Deployment,
) -> CliResult<AcceptedDeployment> {
    let Deployment { client, output, .. } = deployment;
    match client.post("/shoal/services/check", changes).await {
        // The leader still checks each change when it is made.
        Err(CliError::Daemon { status, code, message }) if lacks_route(status, code) => {
            output.warn(format!(
                "the manager has not checked this deployment, so the cluster may still \
                 reject it: {message}"
            ));
        }
        // The check takes the whole stack in one request, but the deployment does not.
        Err(CliError::Daemon { code: ErrorCode::TooLarge, message, .. }) => {
            output.warn(format!("this stack is too large to be checked in advance: {message}"));
        }
        response => return serde_json::from_slice(&response?).map_err(CliError::bad_response),
    }
    Ok(AcceptedDeployment {
        services: preview_each(client, cluster, changes).await?,
        ..AcceptedDeployment::default()
    })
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
                Err(CliError::Daemon { status, code, .. }) if lacks_route(status, code) => Ok(None),
                Err(error) => Err(CliError::io(spec.name(), error)),
            }
        });
    }
    Ok(concurrently(requests).await?.into_iter().flatten().collect())
}

/// Docker's daemon responds with 404, and a socket proxy that passes only Docker's routes with 403 or 405.
fn lacks_route(status: u16, code: ErrorCode) -> bool {
    matches!(status, 403..=405) && code != ErrorCode::StackRejected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failing_daemon_is_not_taken_for_one_without_the_route() {
        assert!(lacks_route(404, ErrorCode::NoSuchRoute));
        assert!(lacks_route(403, ErrorCode::Forbidden));
        assert!(!lacks_route(404, ErrorCode::StackRejected));
        for status in [400, 401, 429, 500, 503] {
            assert!(!lacks_route(status, ErrorCode::of_status(status)), "{status}");
        }
    }
}
