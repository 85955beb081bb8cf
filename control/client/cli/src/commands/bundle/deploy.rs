//! `deploy`: checks a bundle, and creates or updates its stack.

use super::file;
use crate::{
    args::Deploy,
    client::Client,
    commands::{
        archive, published,
        stack::{Lease, Logins, Output, Submission, facts},
        upload,
    },
    credentials::Credentials,
    error::{CliError, CliResult},
    text::{at, escape},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::Value;
use shoal_model::stacks::Outcome;
use shoal_stack_plan::{FileIds, Spec as _};
use shoal_stackfile::TypedStack;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
};

pub(crate) async fn run(client: &Client, deploy: Deploy) -> CliResult<()> {
    let name = match &deploy.stack {
        Some(name) => name.clone(),
        None => deploy.file.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
    };
    let (bundle, archive) = file::read(&deploy.file).await?;
    let images = bundle.images.clone();
    if !images.is_empty() {
        let count = images.len();
        println!("Loading {count} {}", if count == 1 { "image" } else { "images" });
        archive::load(client, upload::chunks(archive)).await?;
    }
    let stack = bundle.into_stack().map_err(CliError::usage)?.typed(&name)?;
    verify(client, &stack, &images).await?;
    published::check_daemon_for_stack(client, &stack).await?;
    let output = Output::new(true);
    let lease = Lease::acquire(client, &name, &output).await?;
    let result = apply(lease.client(), &stack, deploy, &output).await;
    result.and(lease.finish(Outcome::Detached).await)
}

async fn apply(
    client: &Client,
    stack: &TypedStack,
    deploy: Deploy,
    output: &Output,
) -> CliResult<()> {
    let logins = &Logins::read(client, stack, deploy.with_registry_auth)?;
    configs(client, stack).await?;
    secrets(client, stack, &deploy.secrets.into_iter().collect()).await?;
    let networks = facts::networks(client).await?;
    for request in stack.networks.values() {
        if !networks.contains_key(&request.name) {
            println!("Creating network {}", request.name);
            client.post("/networks/create", request).await?;
        }
    }
    let ids = FileIds::of(&facts::files(client).await?);
    let mut pending =
        BTreeSet::from_iter(stack.services.values().map(|service| service.spec.name()));
    for service in stack.services.values() {
        let mut spec = service.spec.clone();
        ids.fill(&mut spec)?;
        let present = facts::service(client, spec.name()).await?;
        if let Some(present) = &present {
            // Another number would replace all tasks.
            spec.set_force_update(present.spec.force_update());
        }
        Submission { spec: &spec, present: present.as_ref(), pending: &pending, logins }
            .send(client, output)
            .await?;
        pending.remove(service.spec.name());
    }
    Ok(())
}

/// Checks that every image is the one that the bundle means, before anything is changed.
async fn verify(
    client: &Client,
    stack: &TypedStack,
    in_file: &BTreeMap<String, String>,
) -> CliResult<()> {
    let images =
        BTreeSet::from_iter(stack.services.values().map(|service| service.spec.image().to_owned()));
    for image in images {
        if let Some(id) = in_file.get(&image) {
            let found: Value = client.get(&format!("/images/{}/json", escape(&image))).await?;
            if at(&found, "/Id") != id {
                return Err(CliError::usage(format!(
                    "the bundle is damaged: {image} is {}, and not {id}",
                    at(&found, "/Id")
                )));
            }
            continue;
        }
        let login = Credentials::new(client.settings()).header_for(&image)?;
        let path = format!("/distribution/{image}/json");
        let found: CliResult<Value> = client.get_with(&path, login.as_deref()).await;
        found.map_err(|e| CliError::io(format!("the registry does not have {image}"), e))?;
    }
    Ok(())
}

/// Creates the configs that are missing.
async fn configs(client: &Client, stack: &TypedStack) -> CliResult<()> {
    let present: Vec<Value> = client.get("/configs").await?;
    for request in stack.configs.values() {
        let name = request.name.as_deref().unwrap_or_default();
        match present.iter().find(|config| at(config, "/Spec/Name") == name) {
            Some(config) if config["Spec"]["Data"].as_str() == request.data.as_deref() => {}
            Some(_) => {
                return Err(CliError::usage(format!(
                    "config {name} exists with different content, and services may use it: rename \
                     the new one in the stack file"
                )));
            }
            None => {
                println!("Creating config {name}");
                client.post("/configs/create", request).await?;
            }
        }
    }
    Ok(())
}

/// Creates the secrets that are missing. Bundles do not have their contents.
async fn secrets(
    client: &Client,
    stack: &TypedStack,
    contents: &BTreeMap<String, PathBuf>,
) -> CliResult<()> {
    let present: Vec<Value> = client.get("/secrets").await?;
    for (short, request) in &stack.secrets {
        let name = request.name.as_deref().unwrap_or_default();
        if present.iter().any(|secret| at(secret, "/Spec/Name") == name) {
            continue;
        }
        let file = contents.get(short).or_else(|| contents.get(name)).ok_or_else(|| {
            CliError::usage(format!(
                "secret {name} does not exist, and bundles contain none: create it, or \
                 specify its content with --secret {short}=FILE"
            ))
        })?;
        let content =
            fs::read(file).map_err(|e| CliError::io(format!("read {}", file.display()), e))?;
        let mut request = request.clone();
        request.data = Some(BASE64_STANDARD.encode(content));
        println!("Creating secret {name}");
        client.post("/secrets/create", &request).await?;
    }
    Ok(())
}
