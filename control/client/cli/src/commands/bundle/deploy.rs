//! `deploy`: checks a bundle, and gives its stack to the planner.

use super::file;
use crate::{
    args::{Deploy, StackRollout},
    client::Client,
    commands::{archive, stack::deploy_bundle, upload},
    credentials::Credentials,
    error::{CliError, CliResult},
    paths,
    text::{at, escape},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::Value;
use shoal_model::DependencyKind;
use shoal_stack_plan::{Spec as _, StoredFile};
use shoal_stackfile::TypedStack;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    time::Duration,
};

/// How long the tasks of pruned services may take to stop, as in `stack deploy`.
const TIMEOUT: Duration = Duration::from_secs(300);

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
    let path = paths::absolute(&deploy.file.to_string_lossy())
        .map_err(|error| CliError::io(format!("find {}", deploy.file.display()), error))?;
    let flags = StackRollout {
        dry_run: false,
        timeout: TIMEOUT.as_secs().cast_signed() * 1_000_000_000,
        detach: true,
        prune: deploy.prune,
        quiet: false,
        with_registry_auth: deploy.with_registry_auth,
        data: deploy.data,
    };
    let contents = BTreeMap::from_iter(deploy.secrets);
    let secrets =
        |stack: &mut TypedStack, stored: &[StoredFile]| fill_secrets(stack, stored, &contents);
    deploy_bundle(client, stack, path, &flags, secrets).await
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

/// Bundles do not have the contents of secrets. So a secret that exists is used as it is, like an
/// external one.
fn fill_secrets(
    stack: &mut TypedStack,
    stored: &[StoredFile],
    contents: &BTreeMap<String, PathBuf>,
) -> CliResult<()> {
    stack.secrets.retain(|_, secret| {
        let is_it = |file: &StoredFile| {
            file.kind == DependencyKind::Secret && secret.name.as_ref() == Some(&file.name)
        };
        !stored.iter().any(is_it)
    });
    for (short, secret) in &mut stack.secrets {
        let name = secret.name.as_deref().unwrap_or_default();
        let file = contents.get(short).or_else(|| contents.get(name)).ok_or_else(|| {
            CliError::usage(format!(
                "secret {name} does not exist, and bundles contain none: create it, or \
                 specify its content with --secret {short}=FILE"
            ))
        })?;
        let content =
            fs::read(file).map_err(|e| CliError::io(format!("read {}", file.display()), e))?;
        secret.data = Some(BASE64_STANDARD.encode(content));
    }
    Ok(())
}
