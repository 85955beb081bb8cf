//! Asks the manager whether the cluster would accept a whole deployment, before anything changes.
use super::{bridges::Bridges, deploy::Plan, versions::Version};
use crate::{
    args::ResolveImage,
    client::Client,
    commands::bundle,
    error::{CliError, CliResult},
    text::{at, list},
};
use serde_json::{Value, json};

/// Begins the daemon's error if it has checked the deployment.
const REJECTED: &str = "the stack cannot be deployed:";

pub(super) async fn run(
    client: &Client,
    plan: &Plan,
    versions: &[Version],
    pruned: &[String],
    bridges: &Bridges,
) -> CliResult<()> {
    let new = |kind: &str| {
        let new = versions.iter().filter(|it| it.kind == kind && it.present.is_none());
        Vec::from_iter(new.map(|version| &version.request))
    };
    let present: Vec<Value> = client.get("/networks").await?;
    let is_new = |request: &&Value| present.iter().all(|it| it["Name"] != request["Name"]);
    let networks = bridges.overlays().chain(plan.stack.networks.values().filter(is_new).cloned());
    let mut services = Vec::new();
    for (short, _) in &plan.stack.order {
        let mut spec = plan.stack.services[short].clone();
        let name = at(&spec, "/Name");
        if !plan.leaves_alone(name) {
            let present = plan.present.get(name);
            bundle::complete(client, &mut spec, present, false, Some(ResolveImage::Never)).await?;
            services.push(spec);
        }
    }
    let deployment = json!({
        "Secrets": new("secret"),
        "Configs": new("config"),
        "Removed": pruned,
        "Networks": Vec::from_iter(networks),
        "Services": services,
        "WithRegistryAuth": plan.args.with_registry_auth,
    });
    match client.post_json::<Value>("/shoal/services/check", &deployment).await {
        // An older daemon lacks the route. The leader still checks each change when it is made.
        Err(CliError::Daemon { status, message }) if lacks_route(status, &message) => {
            if plan.args.dry_run {
                eprintln!(
                    "Warning: the manager has not checked this deployment, so the cluster may still \
                     reject it (the check needs Shoal 0.5): {message}"
                );
            }
            Ok(())
        }
        Err(CliError::Daemon { status, message }) if is_too_large(status, &message) => {
            eprintln!("Warning: this stack is too large to be checked in advance: {message}");
            Ok(())
        }
        // A real deployment prints these with each service.
        Ok(response) if plan.args.dry_run => {
            list(&response, "/Warnings")
                .iter()
                .filter_map(Value::as_str)
                .for_each(|it| eprintln!("{it}"));
            Ok(())
        }
        checked => checked.map(drop),
    }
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
