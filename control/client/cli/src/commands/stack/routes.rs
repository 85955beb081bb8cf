//! Gives services the routes of their containers' labels, and says so.

use crate::{
    args::{ResolveImage, StackDeploy},
    client::Client,
    commands::{messages::Shown, registry::pull_image},
    credentials::Credentials,
    error::{CliError, CliResult},
    reference::ImageName,
    text::{at, escape},
};
use serde_json::Value;
use shoal_stackfile::{Stack, routes};
use std::collections::{BTreeMap, BTreeSet};

pub(super) async fn take(
    client: &Client,
    args: &StackDeploy,
    stack: &mut Stack,
    present: &BTreeMap<String, Value>,
) {
    for (short, spec) in &mut stack.services {
        let Ok(mut typed) = shoal_model::gojson::from_value(spec) else { continue };
        if !routes::copy(&mut typed) {
            continue;
        }
        spec["Labels"] = serde_json::json!(typed.labels);
        let (name, in_compose) = (at(spec, "/Name").to_owned(), format!("{short}_{}", args.stack));
        eprintln!("Taking the routes of {name} from `labels:`, as `deploy.labels` has none");
        let is_port = |label: &String| label.ends_with(".port");
        let mut ports = stack.exposed.remove(short).unwrap_or_default();
        let mut unknown = "its image exposes none".to_owned();
        if ports.is_empty() && routes::defaults(&typed, &in_compose, &ports).keys().any(is_port) {
            ports = routes::published(&typed);
            if ports.is_empty() {
                match exposed(client, args, at(spec, "/TaskTemplate/ContainerSpec/Image")).await {
                    Ok(of_image) => ports = of_image,
                    Err(error) => unknown = format!("its image cannot be inspected ({error})"),
                }
            }
        }
        for (label, mut value) in routes::defaults(&typed, &in_compose, &ports) {
            if is_port(&label) && ports.is_empty() {
                // A registry that is away must not change a port that works.
                let earlier = present.get(&name).and_then(|p| p["Spec"]["Labels"][&label].as_str());
                value = earlier.map_or(value, str::to_owned);
                eprintln!(
                    "  with {label}={value}, a guess: `expose` specifies no port, and {unknown}"
                );
            } else {
                eprintln!("  with {label}={value}");
            }
            spec["Labels"][label] = value.into();
        }
    }
}

/// The TCP ports that an image exposes.
async fn exposed(client: &Client, args: &StackDeploy, image: &str) -> CliResult<BTreeSet<u16>> {
    match inspected(client, args, image).await {
        // A deployer may run images that it may neither inspect nor pull.
        Err(CliError::Daemon { status: 403, .. }) => {}
        other => return other,
    }
    let name = ImageName::parse(image).or_latest();
    let login = Credentials::new(client.settings()).header_for(&name.repository)?;
    let asks_registry = args.resolve_image != ResolveImage::Never;
    let path = format!("/shoal/image-ports/{}?registry={asks_registry}", escape(&name.familiar()));
    let ports: Vec<String> = client.get_with(&path, login.as_deref()).await?;
    Ok(ports.iter().filter_map(|port| routes::tcp_port(port)).collect())
}

/// The same by Docker's API, which knows only the images that the daemon has.
async fn inspected(client: &Client, args: &StackDeploy, image: &str) -> CliResult<BTreeSet<u16>> {
    let path = format!("/images/{}/json", escape(image));
    let may_pull = !args.dry_run && args.resolve_image != ResolveImage::Never;
    let found: Value = match client.get(&path).await {
        Err(error) if error.is_not_found() && may_pull => {
            eprintln!("  pulling {image}, to learn its port");
            pull_image(client, &ImageName::parse(image).or_latest(), None, Shown::Nowhere).await?;
            client.get(&path).await?
        }
        found => found?,
    };
    let ports = found["Config"]["ExposedPorts"].as_object().into_iter().flatten();
    Ok(ports.filter_map(|(port, _)| routes::tcp_port(port)).collect())
}
