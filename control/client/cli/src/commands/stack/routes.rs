//! Finds the ports of an image, for a route that names none.

use super::deployment::Deployment;
use crate::{
    commands::{messages::Shown, registry::pull_image},
    credentials::Credentials,
    error::{CliError, CliResult},
    reference::ImageName,
    text::escape,
};
use serde_json::Value;
use shoal_stack_plan::Resolve;
use shoal_stackfile::routes;
use std::collections::BTreeSet;

/// The TCP ports that an image exposes.
pub(super) async fn exposed(
    deployment: &Deployment<'_>,
    resolve: Resolve,
    image: &str,
) -> CliResult<BTreeSet<u16>> {
    let client = &deployment.client;
    match inspected(deployment, resolve, image).await {
        // A deployer may run images that it may neither inspect nor pull.
        Err(CliError::Daemon { status: 403, .. }) => {}
        other => return other,
    }
    let name = ImageName::parse(image).or_latest();
    let login = Credentials::new(client.settings()).header_for(&name.repository)?;
    let asks_registry = resolve != Resolve::Never;
    let path = format!("/shoal/image-ports/{}?registry={asks_registry}", escape(&name.familiar()));
    let ports: Vec<String> = client.get_with(&path, login.as_deref()).await?;
    Ok(ports.iter().filter_map(|port| routes::tcp_port(port)).collect())
}

/// The same by Docker's API, which knows only the images that the daemon has.
async fn inspected(
    deployment: &Deployment<'_>,
    resolve: Resolve,
    image: &str,
) -> CliResult<BTreeSet<u16>> {
    let client = &deployment.client;
    let path = format!("/images/{}/json", escape(image));
    let may_pull = !deployment.flags.dry_run && resolve != Resolve::Never;
    let found: Value = match client.get(&path).await {
        Err(error) if error.is_not_found() && may_pull => {
            deployment.output.note(format!("Pulling {image}, to learn its port"));
            pull_image(client, &ImageName::parse(image).or_latest(), None, Shown::Nowhere).await?;
            client.get(&path).await?
        }
        found => found?,
    };
    let ports = found["Config"]["ExposedPorts"].as_object().into_iter().flatten();
    Ok(ports.filter_map(|(port, _)| routes::tcp_port(port)).collect())
}
