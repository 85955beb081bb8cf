//! `secret` and `config`: `create|inspect|ls|rm`.
use super::{each, filters, format_of, inspect, pairs, pretty};
use crate::{
    args::{DependencyCommand, DependencyCreate, Listing},
    client::Client,
    error::{CliError, CliResult},
    table::Table,
    text::{ago, at, escape, labels, sort_by_name},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use chrono::Utc;
use serde_json::Value;
use shoal_model::{Content, DependencyKind, DependencySpec, docker};
use std::{
    fs::File,
    io::{self, Read},
};

pub(crate) async fn run(
    client: &Client,
    kind: DependencyKind,
    command: DependencyCommand,
) -> CliResult<()> {
    let path = |name: &str| format!("/{kind}s/{}", escape(name));
    match command {
        DependencyCommand::Create(create) => self::create(client, kind, create).await,
        DependencyCommand::Inspect { names, shown } if shown.pretty => {
            each(&names, async |name| {
                let one: Value = client.get(&path(name)).await?;
                let content = BASE64_STANDARD.decode(at(&one, "/Spec/Data")).unwrap_or_default();
                let content = String::from_utf8_lossy(&content);
                let content = (kind == DependencyKind::Config).then_some(&*content);
                print!("{}", pretty::dependency(&one, content));
                Ok(())
            })
            .await
        }
        DependencyCommand::Inspect { names, shown } => {
            inspect::several(client, &names, shown.format.as_deref(), path).await
        }
        DependencyCommand::Ls(listing) => ls(client, kind, listing).await,
        DependencyCommand::Rm { names } => {
            each(&names, async |name| {
                client.delete(&path(name)).await?;
                println!("{name}");
                Ok(())
            })
            .await
        }
    }
}

async fn create(client: &Client, kind: DependencyKind, create: DependencyCreate) -> CliResult<()> {
    let data = read(kind, &create.file).map_err(|e| {
        CliError::usage(format!("error reading content from {:?}: {e}", create.file))
    })?;
    let driver = create.template_driver.map(|name| docker::Driver { name, options: None });
    let request = DependencySpec {
        name: create.name,
        labels: Some(pairs(&create.label).into_iter().collect()),
        data: Some(data),
        driver: None,
        templating: driver,
    };
    let answer: Value = client.post_json(&format!("/{kind}s/create"), &request).await?;
    println!("{}", at(&answer, "/ID"));
    Ok(())
}

/// Reads the content from a file or standard input. Of a content that is too long, only as much is
/// read as the daemon needs to refuse it.
fn read(kind: DependencyKind, file: &str) -> io::Result<Content> {
    let max = kind.max_size();
    // The capacity suffices for all of it, so that no copy is left in freed memory.
    let mut bytes = Vec::with_capacity(max);
    let bound = max as u64;
    match file {
        "-" => io::stdin().lock().take(bound).read_to_end(&mut bytes)?,
        path => File::open(path)?.take(bound).read_to_end(&mut bytes)?,
    };
    Ok(bytes.into())
}

async fn ls(client: &Client, kind: DependencyKind, listing: Listing) -> CliResult<()> {
    let mut all: Vec<Value> =
        client.get(&format!("/{kind}s?{}", filters(&listing.filter)?)).await?;
    sort_by_name(&mut all, "/Spec/Name");
    if listing.quiet {
        all.iter().for_each(|one| println!("{}", at(one, "/ID")));
        return Ok(());
    }
    // Docker shows a driver for secrets only.
    let driver: &[_] = if kind == DependencyKind::Secret { &[("DRIVER", "Driver")] } else { &[] };
    let named = [("ID", "ID"), ("NAME", "Name")];
    let times = [("CREATED", "CreatedAt"), ("UPDATED", "UpdatedAt")];
    let mut table = Table::of(&[&named, driver, &times].concat(), &["Labels"]);
    let now = Utc::now();
    for one in &all {
        let mut cells = vec![at(one, "/ID").to_owned(), at(one, "/Spec/Name").to_owned()];
        cells.extend(driver.iter().map(|_| at(one, "/Spec/Driver/Name").to_owned()));
        cells.extend(["/CreatedAt", "/UpdatedAt"].map(|time| ago(at(one, time), now)));
        cells.push(labels(one, "/Spec/Labels"));
        table.row_with_labels(cells, &one["Spec"]["Labels"]);
    }
    table.print_as(format_of(client, &listing.format, &format!("{kind}Format")))
}
