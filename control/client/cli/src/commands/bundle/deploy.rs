//! `deploy`: checks a bundle, and creates or updates its stack.

use super::file::{self, Bundle};
use crate::{
    args::{Deploy, ResolveImage},
    client::Client,
    commands::{archive, file_ids, pin, upload},
    credentials::Credentials,
    error::{CliError, CliResult},
    text::{at, escape, list, number},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::Value;
use shoal_model::ServiceOptions;
use shoal_stackfile::{IMAGE, Stack};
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
    let stack = stack(bundle, &name)?;
    verify(client, &stack, &images).await?;
    let secrets = deploy.secrets.into_iter().collect();
    files(client, "configs", &stack.configs, &secrets).await?;
    files(client, "secrets", &stack.secrets, &secrets).await?;
    networks(client, &stack).await?;
    let ids = file_ids::read(client).await?;
    let names = Vec::from_iter(stack.services.values().map(|spec| at(spec, "/Name")));
    for (index, spec) in stack.services.values().enumerate() {
        let spec = file_ids::set(spec.clone(), &ids);
        service(client, spec, &names[index..], deploy.with_registry_auth, None).await?;
    }
    Ok(())
}

fn stack(bundle: Bundle, name: &str) -> CliResult<Stack> {
    Ok(bundle.into_stack().map_err(CliError::usage)?.named(name))
}

/// Checks that every image is the one that the bundle means, before anything is changed.
async fn verify(
    client: &Client,
    stack: &Stack,
    in_file: &BTreeMap<String, String>,
) -> CliResult<()> {
    let image = |spec: &Value| at(spec, "/TaskTemplate/ContainerSpec/Image").to_owned();
    let images: BTreeSet<String> = stack.services.values().map(image).collect();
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

/// Creates the configs, or the secrets, that are missing. Bundles have no contents of secrets.
async fn files(
    client: &Client,
    kind: &str,
    requests: &BTreeMap<String, Value>,
    contents: &BTreeMap<String, PathBuf>,
) -> CliResult<()> {
    let present: Vec<Value> = client.get(&format!("/{kind}")).await?;
    for (short, request) in requests {
        let name = at(request, "/Name");
        if let Some(present) = present.iter().find(|one| at(one, "/Spec/Name") == name) {
            if kind == "configs" && present["Spec"]["Data"] != request["Data"] {
                return Err(CliError::usage(format!(
                    "config {name} exists with different content, and services may use it: rename \
                     the new one in the stack file"
                )));
            }
            continue;
        }
        let mut request = request.clone();
        if kind == "secrets" {
            let file = contents.get(short).or_else(|| contents.get(name)).ok_or_else(|| {
                CliError::usage(format!(
                    "secret {name} does not exist, and bundles contain none: create it, or \
                     specify its content with --secret {short}=FILE"
                ))
            })?;
            let content = fs::read(file);
            let content =
                content.map_err(|e| CliError::io(format!("read {}", file.display()), e))?;
            request["Data"] = BASE64_STANDARD.encode(content).into();
        }
        println!("Creating {} {name}", kind.trim_end_matches('s'));
        client.post(&format!("/{kind}/create"), &request).await?;
    }
    Ok(())
}

/// Creates the stack's networks that are missing.
pub(crate) async fn networks(client: &Client, stack: &Stack) -> CliResult<()> {
    let present: Vec<Value> = client.get("/networks").await?;
    for request in stack.networks.values() {
        let name = at(request, "/Name");
        if !present.iter().any(|network| at(network, "/Name") == name) {
            println!("Creating network {name}");
            client.post("/networks/create", request).await?;
        }
    }
    Ok(())
}

/// Creates or updates a service. Without `resolve` its image is taken as it is. `pending` has the
/// names of the services that this deployment has not sent yet.
pub(crate) async fn service(
    client: &Client,
    mut spec: Value,
    pending: &[&str],
    with_login: bool,
    resolve: Option<ResolveImage>,
) -> CliResult<()> {
    file_ids::check(&spec).map_err(CliError::usage)?;
    let name = at(&spec, "/Name").to_owned();
    let present: CliResult<Value> = client.get(&format!("/services/{}", escape(&name))).await;
    let (mut path, present) = match present {
        Ok(service) => {
            let (id, version) = (at(&service, "/ID"), number(&service, "/Version/Index"));
            println!("Updating service {name} (id: {id})");
            (format!("/services/{id}/update?version={version}"), Some(service))
        }
        Err(error) if error.is_not_found() => {
            println!("Creating service {name}");
            ("/services/create".to_owned(), None)
        }
        Err(error) => return Err(error),
    };
    let pending = named_by_labels(&spec, pending);
    if !pending.is_empty() {
        let separator = if present.is_some() { '&' } else { '?' };
        path = format!("{path}{separator}pending={}", escape(&pending.join(",")));
    }
    let login = complete(client, &mut spec, present.as_ref(), with_login, resolve).await?;
    let answer = client.post_with(&path, &spec, login.as_deref()).await?;
    for warning in list(&answer, "/Warnings").iter().filter_map(Value::as_str) {
        eprintln!("{warning}");
    }
    Ok(())
}

/// Selects the services that the labels of `spec` name, since a large stack would not fit in a URL.
fn named_by_labels<'a>(spec: &Value, services: &[&'a str]) -> Vec<&'a str> {
    let labels = serde_json::from_value::<BTreeMap<String, String>>(spec["Labels"].clone());
    // The daemon reports invalid labels.
    let Some(options) = labels.ok().and_then(|labels| ServiceOptions::parse(labels.iter()).ok())
    else {
        return Vec::new();
    };
    let named = BTreeSet::from_iter(options.named().flat_map(|(_, name)| options.candidates(name)));
    services.iter().copied().filter(|name| named.contains(*name)).collect()
}

/// Pins the image of a specification, and adds what it keeps of the `present` service. Returns the
/// credentials that are sent with it.
pub(crate) async fn complete(
    client: &Client,
    spec: &mut Value,
    present: Option<&Value>,
    with_login: bool,
    resolve: Option<ResolveImage>,
) -> CliResult<Option<String>> {
    crate::commands::published::check_daemon(client, spec).await?;
    let mut asks_registry = resolve != Some(ResolveImage::Never);
    if let Some(service) = present {
        let before = &service["Spec"];
        if matches!(resolve, Some(ResolveImage::Changed | ResolveImage::Never))
            && before["Labels"][IMAGE] == spec["Labels"][IMAGE]
        {
            asks_registry = false;
            let (template, before) = (&mut spec["TaskTemplate"], &before["TaskTemplate"]);
            template["ContainerSpec"]["Image"] = before["ContainerSpec"]["Image"].clone();
            template["Placement"]["Platforms"] = before["Placement"]["Platforms"].clone();
        }
        // Another number would replace all tasks.
        let forced = number(service, "/Spec/TaskTemplate/ForceUpdate");
        if forced > number(spec, "/TaskTemplate/ForceUpdate") {
            spec["TaskTemplate"]["ForceUpdate"] = forced.into();
        }
    }
    let login = match with_login {
        true => {
            let image = at(spec, "/TaskTemplate/ContainerSpec/Image");
            Credentials::new(client.settings()).header_for(image)?
        }
        false => None,
    };
    if resolve.is_some() {
        pin::image(client, spec, present, asks_registry, login.as_deref()).await;
    }
    Ok(login)
}
