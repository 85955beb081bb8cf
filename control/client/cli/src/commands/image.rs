//! `image`, and the commands on images that need no `image` before them.
use super::{
    each, filters, format_of, history, inspect,
    messages::{self, Shown},
    prune, registry, save, upload,
};
use crate::{
    args::{ImageAction, ImageCommand, ImageList, ImageRemove, Import, Load},
    client::Client,
    error::{CliError, CliResult},
    reference::ImageName,
    table::Table,
    text::{ago, at, escape, id, list, number, platform, size, total_size},
};
use chrono::{DateTime, Utc};
use hyper::Method;
use serde_json::Value;
use std::{
    io::{IsTerminal, stdin, stdout},
    path::Path,
};

pub(crate) async fn run(client: &Client, command: ImageCommand) -> CliResult<()> {
    match command {
        ImageCommand::Action(action) => act(client, action).await,
        ImageCommand::Inspect { images, shown } => {
            let path = |name: &str| format!("/images/{}/json", escape(name));
            inspect::several(client, &images, shown.format.as_deref(), path).await
        }
        ImageCommand::Ls(list) => ls(client, list).await,
        ImageCommand::Prune(prune) => prune::images(client, &prune).await,
        ImageCommand::Send(images) => super::send::run(client, images).await,
        ImageCommand::Rm(remove) => self::remove(client, remove).await,
    }
}

pub(crate) async fn act(client: &Client, action: ImageAction) -> CliResult<()> {
    match action {
        ImageAction::Build(build) => super::build::run(client, *build).await,
        ImageAction::History(history) => history::run(client, history).await,
        ImageAction::Import(import) => self::import(client, import).await,
        ImageAction::Load(load) => self::load(client, load).await,
        ImageAction::Pull(pull) => registry::pull(client, pull).await,
        ImageAction::Push(push) => registry::push(client, push).await,
        ImageAction::Save(save) => save::save(client, &save).await,
        ImageAction::Tag { source, target } => {
            let (repository, tag) = ImageName::to_create(&target).map_err(CliError::usage)?;
            let target = format!("repo={}&tag={}", escape(&repository), escape(&tag));
            client.post_empty(&format!("/images/{}/tag?{target}", escape(&source))).await?;
            Ok(())
        }
    }
}

pub(crate) async fn remove(client: &Client, remove: ImageRemove) -> CliResult<()> {
    let flags = [("force", remove.force), ("noprune", remove.no_prune)];
    let flags = flags.iter().filter(|(_, set)| *set).map(|(name, _)| format!("{name}=1"));
    let mut query: Vec<_> = flags.collect();
    for text in &remove.platform {
        query.push(format!("platforms={}", platform(text).map_err(CliError::usage)?));
    }
    let query = query.join("&");
    each(&remove.images, async |image| {
        let removed = match client.delete(&format!("/images/{}?{query}", escape(image))).await {
            // The aim is reached.
            Err(e) if remove.force && e.is_not_found() => {
                eprintln!("{e}");
                return Ok(());
            }
            removed => removed?,
        };
        let removed: Vec<Value> = serde_json::from_slice(&removed).unwrap_or_default();
        for (what, name) in removed.iter().filter_map(Value::as_object).flatten() {
            println!("{what}: {}", name.as_str().unwrap_or_default());
        }
        Ok(())
    })
    .await
}

async fn load(client: &Client, load: Load) -> CliResult<()> {
    if load.input.is_none() && stdin().is_terminal() {
        return Err(CliError::usage("requested load from stdin, but stdin is empty"));
    }
    let source = upload::open(load.input.as_deref()).await?;
    // Progress is for people.
    let quiet = load.quiet || !stdout().is_terminal();
    let mut path = format!("/images/load?quiet={}", u8::from(quiet));
    if let Some(text) = &load.platform {
        let platform = platform(text).map_err(CliError::usage)?;
        path.push_str(&format!("&platform={platform}"));
    }
    let answer = client.upload(Method::POST, &path, upload::chunks(source)).await?;
    messages::show(answer, Shown::Output).await
}

async fn import(client: &Client, import: Import) -> CliResult<()> {
    let remote = ["http://", "https://"].iter().any(|start| import.source.starts_with(start));
    let mut parameters = vec![("fromSrc", if remote { import.source.as_str() } else { "-" })];
    let platform = import.platform.as_ref().map(|platform| platform.to_lowercase());
    for (key, value) in [
        ("repo", import.reference.as_deref()),
        ("message", import.message.as_deref()),
        ("platform", platform.as_deref()),
    ] {
        parameters.extend(value.filter(|value| !value.is_empty()).map(|value| (key, value)));
    }
    parameters.extend(import.change.iter().map(|change| ("changes", change.as_str())));
    let parameters = parameters.iter().map(|(key, value)| format!("{key}={}", escape(value)));
    let path = format!("/images/create?{}", parameters.collect::<Vec<_>>().join("&"));
    let answer = match remote {
        // The daemon downloads it.
        true => client.post_as(&path, None).await?,
        false => {
            let file = (import.source != "-").then(|| Path::new(&import.source));
            let source = upload::open(file).await?;
            client.upload(Method::POST, &path, upload::chunks(source)).await?
        }
    };
    messages::show(answer, Shown::Output).await
}

pub(crate) async fn ls(client: &Client, args: ImageList) -> CliResult<()> {
    let mut filter = args.listing.filter.clone();
    filter.extend(args.repository.iter().map(|r| format!("reference={r}")));
    let all = if args.all { "&all=1" } else { "" };
    let path = format!("/images/json?{}{all}", filters(&filter)?);
    let images: Vec<Value> = client.get(&path).await?;
    if args.listing.quiet {
        // As in the table, an image has a line for each of its names.
        for image in &images {
            let id = id(at(image, "/Id"), args.no_trunc);
            names(image).into_iter().for_each(|_| println!("{id}"));
        }
        return Ok(());
    }
    let format = format_of(client, &args.listing.format, "imagesFormat");
    table(&images, args.digests, args.no_trunc).print_as(format)
}

/// A table of images, with a row for each of their names.
pub(crate) fn table(images: &[Value], digests: bool, full: bool) -> Table {
    let mut columns = vec![
        ("REPOSITORY", "Repository"),
        ("TAG", "Tag"),
        ("IMAGE ID", "ID"),
        ("CREATED", "CreatedSince"),
        ("SIZE", "Size"),
    ];
    let mut further = vec!["CreatedAt", "SharedSize", "UniqueSize", "Containers", "VirtualSize"];
    match digests {
        true => columns.insert(2, ("DIGEST", "Digest")),
        false => further.push("Digest"),
    }
    let mut table = Table::of(&columns, &further);
    for image in images {
        let created = DateTime::<Utc>::from_timestamp(number(image, "/Created"), 0);
        let created = created.unwrap_or_default();
        let (all, shared) = (number(image, "/Size"), number(image, "/SharedSize"));
        // -1 means that the daemon has not counted them.
        let known = |number: i64, text: String| if number < 0 { "N/A".to_owned() } else { text };
        let containers = number(image, "/Containers");
        for (repository, tag, digest) in names(image) {
            let mut cells = vec![
                repository.to_owned(),
                tag.to_owned(),
                id(at(image, "/Id"), full),
                ago(&created.to_rfc3339(), Utc::now()),
                size(all),
                created.format("%Y-%m-%d %H:%M:%S +0000 UTC").to_string(),
                known(shared, total_size(shared)),
                known(shared, total_size(all - shared)),
                known(containers, containers.to_string()),
                total_size(all),
            ];
            cells.insert(if digests { 2 } else { cells.len() }, digest.to_owned());
            table.row(cells);
        }
    }
    table
}

/// The names of an image: repository, tag, digest.
fn names(image: &Value) -> Vec<(&str, &str, &str)> {
    const NONE: &str = "<none>";
    let texts = |key| list(image, key).iter().filter_map(Value::as_str);
    let digests: Vec<_> = texts("/RepoDigests").filter_map(|name| name.split_once('@')).collect();
    let digest_of = |repository: &str| {
        let digest = digests.iter().find(|(other, _)| *other == repository);
        digest.map_or(NONE, |(_, digest)| digest)
    };
    let tags = texts("/RepoTags").filter_map(|name| name.rsplit_once(':'));
    let tags = tags.map(|(repository, tag)| (repository, tag, digest_of(repository)));
    let mut names: Vec<_> = tags.collect();
    if names.is_empty() {
        names.extend(digests.iter().map(|(repository, digest)| (*repository, NONE, *digest)));
    }
    if names.is_empty() {
        names.push((NONE, NONE, NONE));
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_image_has_a_row_for_each_name() {
        let image = json!({
            "RepoTags": ["web:1", "localhost:5000/web:2"],
            "RepoDigests": ["web@sha256:ab"],
        });
        let expected = [("web", "1", "sha256:ab"), ("localhost:5000/web", "2", "<none>")];
        assert_eq!(names(&image), expected);
        let pulled_by_digest = json!({ "RepoTags": [], "RepoDigests": ["web@sha256:ab"] });
        assert_eq!(names(&pulled_by_digest), [("web", "<none>", "sha256:ab")]);
        assert_eq!(names(&json!({})), [("<none>", "<none>", "<none>")]);
    }
}
