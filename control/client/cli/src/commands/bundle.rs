//! `bundle create` and `deploy`: application bundles, as Docker 1.12 had them.
//!
//! | module | content |
//! |---|---|
//! | `file` | the format |
//! | `deploy` | a stack's objects in the cluster |

mod deploy;
mod file;

pub(crate) use deploy::run as deploy;

use super::{
    archive::with_tag,
    messages::{self, Shown},
    stack,
};
use crate::{
    args::{BundleCommand, BundleCreate, StackFiles},
    client::Client,
    credentials::Credentials,
    error::{CliError, CliResult},
    text::{at, escape},
};
use file::Bundle;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use serde_json::Value;
use shoal_stackfile::{Restart, Stack};
use std::{collections::BTreeMap, io, path::Path};

pub(crate) async fn run(client: &Client, command: BundleCommand) -> CliResult<()> {
    match command {
        BundleCommand::Create(create) => self::create(client, create).await,
    }
}

async fn create(client: &Client, create: BundleCreate) -> CliResult<()> {
    let path = &create.compose_file;
    let from_input = path == Path::new("-");
    if from_input && create.output.is_none() {
        return Err(CliError::usage("a stack file from standard input has no name: add --output"));
    }
    let (compose_file, profile) = (vec![path.clone()], vec!["*".to_owned()]);
    // A bundle is handed on, so the values of an `.env` get into it only if that is named.
    let env_file = [vec!["/dev/null".into()], create.env_file].concat();
    let files = StackFiles { compose_file, profile, env_file };
    let mut stack = stack::Project::read(&files, None, &stack::Output::new(true))?.stack()?;
    let mut needs = stack.order.iter().flat_map(|(_, needs)| needs);
    if needs.any(|need| need.condition != shoal_stackfile::Condition::Created) {
        eprintln!("Ignoring depends_on: the services of a bundle start together");
    }
    warn_for_bundle(&stack);
    let mut ids = BTreeMap::new();
    for spec in stack.services.values_mut() {
        let image = &mut spec["TaskTemplate"]["ContainerSpec"]["Image"];
        let name = with_tag(image.as_str().unwrap_or_default());
        if create.images && !ids.contains_key(&name) {
            let id = local_id(client, &name).await?;
            ids.insert(name.clone(), id);
        }
        let pinned = match name.contains('@') {
            true => name,
            false => match pin(client, &name).await {
                // The image in the bundle is recognised by its id.
                Err(_) if create.images => name,
                pinned => pinned?,
            },
        };
        println!("{pinned}");
        *image = pinned.into();
    }
    let output = create.output.unwrap_or_else(|| path.with_extension("dab"));
    let bundle = Bundle::new(stack, ids);
    if create.images {
        let names: Vec<String> =
            bundle.images.keys().map(|name| format!("names={}", escape(name))).collect();
        let archive = client.stream(&format!("/images/get?{}", names.join("&"))).await?;
        let archive = archive.into_body().into_data_stream();
        let archive = archive.map(|chunk| chunk.map_err(io::Error::other));
        file::write(&output, &bundle, Some(archive)).await?;
    } else {
        file::write(&output, &bundle, None::<stream::Empty<_>>).await?;
    }
    println!("Wrote bundle to {}", output.display());
    Ok(())
}

/// Says where a bundle differs from Compose. It is made without a look at the cluster.
fn warn_for_bundle(stack: &Stack) {
    for (name, intent) in &stack.intents {
        let differing = intent.variables.differing().join(", ");
        if !differing.is_empty() {
            eprintln!(
                "Warning: services.{name}: in a bundle, quotes, $ and # stay in the values of \
                 {differing}. To read them as Compose does, write `env_file: [{{path: FILE}}]`"
            );
        }
        if intent.restart == Restart::No {
            eprintln!(
                "Warning: services.{name}.restart is not applied in a bundle: set \
                 `deploy.restart_policy.condition`"
            );
        }
    }
}

/// Adds the digest that the registry has for a tag.
async fn pin(client: &Client, image: &str) -> CliResult<String> {
    let login = Credentials::new(client.settings()).header_for(image)?;
    let path = format!("/distribution/{image}/json");
    let found: Value = client.get_with(&path, login.as_deref()).await?;
    match at(&found, "/Descriptor/digest") {
        "" => Err(CliError::usage(format!("the registry has no digest for {image}"))),
        digest => Ok(format!("{image}@{digest}")),
    }
}

/// The id of an image that the daemon has. Pulls the image first if it is missing.
async fn local_id(client: &Client, image: &str) -> CliResult<String> {
    if image.contains('@') {
        return Err(CliError::usage(format!(
            "{image} cannot be in a bundle: places without a registry find images by their tags"
        )));
    }
    let path = format!("/images/{}/json", escape(image));
    let found: Value = match client.get(&path).await {
        Err(error) if error.is_not_found() => {
            let login = Credentials::new(client.settings()).header_for(image)?;
            let pull = format!("/images/create?fromImage={}", escape(image));
            let answer = client.post_as(&pull, login.as_deref()).await?;
            messages::show(answer, Shown::Nowhere).await?;
            client.get(&path).await?
        }
        found => found?,
    };
    Ok(at(&found, "/Id").to_owned())
}
