//! `http import`: the proxy takes the place of a service that runs Traefik.
//!
//! | module | content |
//! |---|---|
//! | `files` | reads Traefik's files from configs and from a task |
//! | `options` | its static configuration as flat keys; pure |
//! | `plan`, `entry_points`, `file_provider`, `resolvers`, `dns_providers` | what becomes of them; pure |
//! | `service` | what else its service has: names, ports, guards, placement; pure |
//! | `neighbours` | what other services rely on; pure |
//! | `preview` | the routes that the proxy would have |
//!
//! The ports change hands in the last step, and each step may be repeated.

mod dns_providers;
mod entry_points;
mod file_provider;
mod files;
mod neighbours;
mod options;
mod plan;
mod preview;
mod resolvers;
mod service;

use super::{PATH, apply, overview};
use crate::{
    args::HttpImport,
    client::Client,
    commands::{confirmed, status::printable},
    error::{CliError, CliResult},
    text::{at, escape, number},
};
use files::{Files, Source};
use neighbours::Cluster;
use plan::{Plan, Stored};
use serde_json::Value;
use shoal_model::DependencySpec;
use shoal_routes::{Challenge, RouteTable};
use std::{collections::BTreeSet, fs};
use zeroize::Zeroizing;

/// Certificates in one request, which keeps it far below the API's limit for bodies.
const CERTIFICATES_AT_ONCE: usize = 50;

pub(super) async fn run(client: &Client, flags: HttpImport) -> CliResult<()> {
    let before = overview(client).await?.settings;
    let service: Value = client.get(&format!("/services/{}", escape(&flags.service))).await?;
    let name = at(&service, "/Spec/Name");
    let mut plan = read(client, &service, &flags).await?;
    plan.settings.node_label.clone_from(&flags.node_label);
    let cluster = Cluster {
        services: client.get("/services").await?,
        networks: client.get("/networks").await?,
        configs: client.get("/configs").await?,
    };
    service::take_over(&mut plan, &service, &cluster);
    if before.as_ref().is_some_and(|before| *before != plan.settings) {
        plan.notes.push("the proxy is on already, and all its settings are replaced".to_owned());
    }
    let table = preview::routes(client, &mut plan, &cluster).await?;
    neighbours::judge(&mut plan, &service, &cluster, &table);
    judge(&mut plan, &table, name);
    for line in description(&plan, &table, name) {
        println!("{}", printable(&line));
    }
    if !plan.stops.is_empty() && !flags.force {
        return Err(CliError::usage("nothing was changed: fix what would be lost, or add --force"));
    }
    if flags.dry_run {
        return Ok(());
    }
    if !flags.yes && !confirmed("Take the ports over?") {
        return Err(CliError::usage("nothing was changed: confirm, or add --yes"));
    }

    for stored in &plan.stored {
        store(client, stored).await?;
    }
    if let Some(keeper) = &plan.keeper {
        keep_labels(client, keeper).await?;
    }
    for part in plan.certificates.chunks(CERTIFICATES_AT_ONCE) {
        client.post(&format!("{PATH}/certificates"), &part).await?;
    }
    let back = format!("`shoal http disable` gives the ports back to {name}");
    apply(client, before.as_ref(), &plan.settings, &flags.wait)
        .await
        .inspect_err(|_| eprintln!("Keep the service for now. {back}."))?;
    println!(
        "New connections go to the proxy, and Traefik's existing connections stay open. {back}."
    );
    println!("When all is well, remove it, also from its stack file: shoal service rm {name}");
    Ok(())
}

async fn read(client: &Client, service: &Value, flags: &HttpImport) -> CliResult<Plan> {
    let acme = flags.acme_file.as_ref().map(|file| {
        let failed = |error| CliError::io(format!("read {}", file.display()), error);
        fs::read(file).map(Zeroizing::new).map_err(failed)
    });
    let acme = acme.transpose()?;
    let (source, mut files) = (Source::find(client, service).await?, Files::default());
    loop {
        let plan = plan::plan(service, &mut files, acme.as_ref().map(|acme| acme.as_slice()));
        if !files.fetch(&source).await? {
            let name = at(service, "/Spec/Name");
            return plan
                .map_err(|why| CliError::usage(printable(&format!("service {name}: {why}"))));
        }
    }
}

/// Adds the problems of the routes to the plan. Those of Traefik's own service end with it.
fn judge(plan: &mut Plan, table: &RouteTable, traefik: &str) {
    let problems = table.problems.iter().filter(|problem| problem.origin != traefik);
    plan.notes.extend(problems.map(|problem| format!("{}: {}", problem.origin, problem.what)));
    let http =
        table.routers.iter().filter_map(|r| Some((&r.name, &r.origin, &**r.closed.as_ref()?)));
    let tcp = table.tcp_routers.iter().filter(|router| router.pool.is_none());
    let closed = http.chain(tcp.map(|router| (&router.name, &router.origin, "see above")));
    let closed: BTreeSet<_> = closed.filter(|(_, origin, _)| *origin != traefik).collect();
    for (name, origin, why) in closed {
        plan.stops.push(format!("router {name} of {origin} would be closed: {why}"));
    }
}

fn description(plan: &Plan, table: &RouteTable, name: &str) -> Vec<String> {
    let mut steps = Vec::new();
    for (name, point) in &plan.settings.entry_points {
        let to = point.redirect_to.as_ref().map(|to| format!(", and redirect to {to}"));
        let nodes = plan.settings.node_label.as_ref().map(|label| format!(" with {label}"));
        let (to, nodes) = (to.unwrap_or_default(), nodes.unwrap_or_default());
        steps.push(format!("listen at {} as {name} on all nodes{nodes}{to}", point.port));
        if let Some(refused) = &point.refuse_encoded {
            steps.push(format!("reject paths at {name} with these encodedCharacters: {refused}"));
        }
    }
    for (network, names) in &plan.settings.aliases {
        steps.push(format!("have the aliases {} on the network {network}", names.join(", ")));
    }
    let http = table.routers.iter().filter(|router| router.closed.is_none()).map(|r| &r.name);
    let tcp = table.tcp_routers.iter().filter(|router| router.pool.is_some()).map(|r| &r.name);
    steps.push(format!("open routers: {}", http.chain(tcp).collect::<BTreeSet<_>>().len()));
    for (name, resolver) in &plan.settings.resolvers {
        let count = plan.certificates.iter().filter(|one| one.resolver == *name).count();
        let directory = resolver.directory.as_deref().unwrap_or_default();
        let proof = match resolver.challenge {
            Challenge::Http => "HTTP-01",
            Challenge::TlsAlpn => "TLS-ALPN-01",
            _ => "DNS-01",
        };
        steps
            .push(format!("order at {directory} by {proof} as {name}; certificates kept: {count}"));
        steps
            .extend(resolver.delay_seconds.map(|s| format!("delay each proof of {name} by {s} s")));
        let limit = resolver.propagation_seconds;
        steps.extend(
            limit.map(|s| format!("wait {s} s for the DNS records of {name} to propagate")),
        );
    }
    for Stored { kind, name, origin, .. } in &plan.stored {
        steps.push(format!("store {origin} as the {kind} {name}"));
    }
    let default = plan.settings.default_certificate.as_ref();
    steps.extend(default.map(|name| format!("show the secret {name} as the default certificate")));
    steps.extend(plan.settings.configs.iter().map(|name| format!("read @file from config {name}")));
    if let Some(keeper) = &plan.keeper {
        let keeper = at(keeper, "/Name");
        steps.push(format!("keep the labels of {name} in {keeper}, a service without tasks"));
    }
    let first = format!("Service {name} has its settings in {}. The proxy would:", plan.source);
    let parts = [(&*first, &steps), ("Different:", &plan.notes), ("Would be lost:", &plan.stops)];
    let mut lines = Vec::new();
    for (heading, items) in parts.into_iter().filter(|(_, items)| !items.is_empty()) {
        lines.push(heading.to_owned());
        lines.extend(items.iter().map(|item| format!("  {item}")));
    }
    lines
}

async fn store(client: &Client, stored: &Stored) -> CliResult<()> {
    let Stored { kind, name, label, content, .. } = stored;
    let request = DependencySpec {
        name: name.clone(),
        labels: label.map(|label| [(label.to_owned(), "true".to_owned())].into()),
        data: Some(content.to_vec().into()),
        driver: None,
        templating: None,
    };
    match client.post(&format!("/{kind}s/create"), &request).await {
        // An earlier import has made it, and its name stands for its content.
        Err(CliError::Daemon { status: 409, .. }) => Ok(()),
        answer => answer.map(drop),
    }
}

async fn keep_labels(client: &Client, keeper: &Value) -> CliResult<()> {
    let name = at(keeper, "/Name");
    let path = match client.get::<Value>(&format!("/services/{name}")).await {
        Err(error) if error.is_not_found() => "/services/create".to_owned(),
        Err(error) => return Err(error),
        Ok(earlier) if earlier["Spec"]["Mode"] == keeper["Mode"] => {
            format!("/services/{name}/update?version={}", number(&earlier, "/Version/Index"))
        }
        Ok(_) => return Err(CliError::usage(format!("another service is named {name}"))),
    };
    client.post(&path, keeper).await.map(drop)
}

#[cfg(test)]
mod tests;
