//! `image send`: takes an image from this machine's Docker or Podman to the cluster.
mod load;
mod saved;

use super::archive::with_tag;
use crate::{
    args::{LocalEngine, SendFrom, SendImages},
    client::Client,
    error::{CliError, CliResult},
    text::{at, escape},
};
use saved::Saved;
use serde_json::Value;
use shoal_model::api::ImageCopies;
use std::{
    io,
    process::{Command, Stdio},
    sync::Arc,
};

/// What tells Docker's client to use another daemon than this machine's.
const REMOTE_VARIABLES: [&str; 5] =
    ["DOCKER_HOST", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH", "DOCKER_CUSTOM_HEADERS"];

pub(super) async fn run(client: &Client, args: SendImages) -> CliResult<()> {
    for image in &args.images {
        if image.contains('@') || image.starts_with("sha256:") {
            return Err(CliError::usage(format!(
                "{image}: nodes find an image by its name and tag"
            )));
        }
        // Podman puts this before the names that have no registry.
        let name = with_tag(image.strip_prefix("localhost/").unwrap_or(image));
        let sent = send(client, &with_tag(image), args.from, |_| name).await?;
        copy_to_managers(client, &sent.name).await;
    }
    Ok(())
}

/// An image that the daemon has.
#[derive(Clone)]
pub(super) struct Placed {
    pub(super) name: String,
    /// In Go's terms.
    pub(super) architecture: String,
}

/// Sends the layers that the daemon lacks. `name` gets the image's id, and returns its name there.
pub(super) async fn send(
    client: &Client,
    image: &str,
    from: SendFrom,
    name: impl FnOnce(&str) -> String,
) -> CliResult<Placed> {
    let saved =
        Arc::new(save(client, image, from).map_err(|e| CliError::io(format!("save {image}"), e))?);
    let placed = Placed {
        name: name(&saved.id()),
        architecture: at(&saved.config, "/architecture").to_owned(),
    };
    check_architecture(client, image, &placed.architecture).await?;
    load::load(client, image, &saved, &placed.name).await?;
    Ok(placed)
}

/// The manifest may be the last file of the archive, so all of it goes to a file without a name first.
fn save(client: &Client, image: &str, SendFrom { from }: SendFrom) -> io::Result<Saved> {
    let engines =
        from.map_or(vec![LocalEngine::Docker, LocalEngine::Podman], |engine| vec![engine]);
    for engine in engines {
        let (program, file) = (format!("{engine:?}").to_lowercase(), tempfile::tempfile()?);
        let mut command = Command::new(&program);
        command.args(["save", "--", image]).stdin(Stdio::null()).stdout(file.try_clone()?);
        // Docker's client would otherwise ask the cluster for the image.
        if client.shares_dockers_settings() {
            for name in REMOTE_VARIABLES {
                command.env_remove(name);
            }
            command.env("DOCKER_CONTEXT", "default");
        }
        match command.status() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Ok(status) if status.success() => return Saved::read(file),
            Ok(status) => {
                return Err(io::Error::other(format!("`{program} save` has failed ({status})")));
            }
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::other(
        "Docker or Podman is not installed here; `shoal build` builds in the cluster",
    ))
}

/// Refuses an image that no node can run, and names the nodes that cannot.
pub(super) async fn check_architecture(
    client: &Client,
    image: &str,
    architecture: &str,
) -> CliResult<()> {
    // A daemon outside a cluster may have an emulator.
    let nodes: Vec<Value> = client.get("/nodes").await.unwrap_or_default();
    let of = |node: &Value| match at(node, "/Description/Platform/Architecture") {
        "x86_64" => "amd64".to_owned(),
        "aarch64" => "arm64".to_owned(),
        other => other.to_owned(),
    };
    let others =
        Vec::from_iter(nodes.iter().filter(|node| !["", architecture].contains(&&*of(node))));
    match others.first() {
        Some(first) if others.len() == nodes.len() => Err(CliError::usage(format!(
            "{image} is for {architecture}, and no node has that architecture: build it with \
             --platform linux/{}",
            of(first)
        ))),
        Some(_) => {
            let names = Vec::from_iter(others.iter().map(|node| at(node, "/Description/Hostname")));
            eprintln!(
                "Warning: {image} is for {architecture}, and cannot run on {}",
                names.join(", ")
            );
            Ok(())
        }
        None => Ok(()),
    }
}

/// No registry has the image, so other managers get a copy before it is needed.
pub(super) async fn copy_to_managers(client: &Client, name: &str) {
    let nodes = copy_quietly(client, name).await;
    if !nodes.is_empty() {
        println!("Copied {name} to {}", nodes.join(", "));
    }
}

/// The same for an image or name that is no news. Returns the managers that have it now.
pub(super) async fn copy_quietly(client: &Client, name: &str) -> Vec<String> {
    let result = client.ask(&format!("/shoal/image-copies/{}", escape(name))).await;
    let ImageCopies { nodes, warnings } = result.unwrap_or_else(|error| ImageCopies {
        nodes: Vec::new(),
        warnings: vec![error.to_string()],
    });
    for warning in warnings {
        eprintln!("Warning: {name} lacks a copy: {warning}");
    }
    nodes
}
