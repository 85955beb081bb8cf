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
        Err(CliError::Daemon { message, .. }) if !message.starts_with(REJECTED) => {
            if plan.args.dry_run {
                eprintln!(
                    "Warning: the manager has not checked this deployment, so the cluster may still \
                     reject it (the check needs Shoal 0.5): {message}"
                );
            }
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
