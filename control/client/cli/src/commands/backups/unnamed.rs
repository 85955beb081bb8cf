//! The part of `backup recover` for host paths and anonymous volumes that did not come back together
//! with a named volume. Their tasks may not have waited, and may run on empty data.
use super::{POLL_INTERVAL, follow, overview};
use crate::{
    client::Client,
    commands::{each, filters, service::scale, volume_recover},
    error::CliResult,
    text::{at, escape, number},
};
use serde_json::Value;
use shoal_model::{
    backups::{Job, Part, RestoreRequest, volume_and_service},
    copies::CopyKind,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{sleep, timeout};

/// After this time the restore is tried anyway, and reports the task that still runs.
const STOP_TIME: Duration = Duration::from_secs(120);
const ENDED: [&str; 5] = ["complete", "shutdown", "failed", "rejected", "orphaned"];

/// Restores them, and names the services with backups that stay at 0 replicas.
pub(super) async fn recover(client: &Client) -> CliResult<()> {
    let mut all = overview(client).await?.series;
    all.retain(|one| !volume_and_service(&one.name).0.is_empty());
    let services = BTreeSet::from_iter(all.iter().map(|it| volume_and_service(&it.name).1.into()));
    each(&Vec::from_iter(services), async |service| {
        let own = Vec::from_iter(all.iter().filter(|it| volume_and_service(&it.name).1 == service));
        let lost = own.iter().filter(|one| one.lost && !Part::of(&one.name).is_volume());
        let mut lost = Vec::from_iter(lost.map(|one| one.name.as_str()));
        // Its named volumes may have come from a newer copy, which the set would replace.
        if own.iter().any(|one| Part::of(&one.name).is_volume()) {
            for series in lost.drain(..) {
                eprintln!(
                    "WARNING: {series} is not restored, because that would also roll back the \
                     volumes of {service}. Get its files with `shoal backup restore {series} --as NAME`."
                );
            }
        }
        recover_service(client, service, &lost).await
    })
    .await
}

async fn recover_service(client: &Client, name: &str, lost: &[&str]) -> CliResult<()> {
    let service: Value = client.get(&format!("/services/{}", escape(name))).await?;
    let replicas = number(&service, "/Spec/Mode/Replicated/Replicas");
    if service["Spec"]["Mode"]["Replicated"]["Replicas"] == 0 {
        eprintln!("WARNING: {name} has 0 replicas. Start it with `shoal service scale {name}=1`.");
    }
    let must_stop = replicas > 0 && !lost.is_empty();
    if must_stop {
        scale(client, &[format!("{name}=0")], true).await?;
        timeout(STOP_TIME, stopped(client, at(&service, "/ID"))).await.unwrap_or(Ok(()))?;
    }
    for series in lost {
        // It may have been in the set that was just restored.
        if overview(client).await?.series.iter().any(|one| one.name == *series && one.lost) {
            let request = RestoreRequest {
                name: (*series).to_owned(),
                node: node_with_volumes(client, name).await?,
                without_volumes: true,
                ..Default::default()
            };
            follow(client, &Job::Restore(request)).await?;
        }
    }
    if must_stop {
        scale(client, &[format!("{name}={replicas}")], true).await?;
    }
    Ok(())
}

/// The node to which the service's volumes were recovered, unless its replicas have several.
async fn node_with_volumes(client: &Client, service: &str) -> CliResult<Option<String>> {
    let mut copies = volume_recover::all(client, false).await?;
    copies.retain(|copy| copy.kind == CopyKind::Current && copy.unavailable.is_none());
    copies.retain(|copy| copy.services.iter().any(|name| name == service));
    let mut nodes = BTreeSet::from_iter(copies.into_iter().map(|copy| copy.node_id));
    Ok(if nodes.len() == 1 { nodes.pop_first() } else { None })
}

async fn stopped(client: &Client, service: &str) -> CliResult<()> {
    let path = format!("/tasks?{}", filters(&[format!("service={service}")])?);
    let has_ended = |task: &Value| ENDED.contains(&at(task, "/Status/State"));
    while !client.get::<Vec<Value>>(&path).await?.iter().all(has_ended) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
