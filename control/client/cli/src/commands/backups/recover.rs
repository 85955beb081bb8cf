//! `backup recover`: removes the lost nodes, and recovers each lost volume from its newest copy.
use super::{POLL_INTERVAL, enable, overview, unnamed};
use crate::{
    args::VolumeRecover,
    client::Client,
    commands::{each, require_consent, volume_recover},
    error::CliResult,
    text::{at, number},
};
use serde_json::Value;
use shoal_model::{
    ErrorCode,
    backups::{Enable, Part, volume_and_service},
    copies::{CopyKind, ListedCopy},
};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// How long a surviving node may take to connect to the restored manager.
const RETURN_TIMEOUT: Duration = Duration::from_secs(30);

struct Nodes {
    ready: Vec<Value>,
    gone: Vec<Value>,
}

pub(super) async fn run(client: &Client, force: bool, trial: bool) -> CliResult<()> {
    // A restored state lists nodes and volumes as they were. The status waits for the nodes' reports.
    client.get::<Value>("/shoal/status").await?;
    let nodes = wait_for_survivors(client).await?;
    let copies = volume_recover::all(client, false).await?;
    let series = overview(client).await?.series.into_iter().filter(|one| one.lost);
    let mut lost = Vec::from_iter(series.map(|one| one.name));
    lost.extend(lost_with_standby(&copies));
    for copy in nodes.out_of_reach(&copies) {
        eprintln!(
            "WARNING: {copy} may be the newest of {}: start that host first if you can",
            copy.name
        );
    }
    let warning = format!(
        "These nodes are not ready, and will be removed: {}.\nThis data will go back to its newest available copy: {}.",
        listed(nodes.gone.iter().map(host)),
        listed(lost.iter().map(|name| volume_and_service(name).0))
    );
    require_consent(force, &warning)?;
    for node in &nodes.gone {
        if let Some(successor) = nodes.successor(node) {
            inherit_labels(client, at(successor, "/ID"), node).await?;
        }
        client.delete(&format!("/nodes/{}?force=1", at(node, "/ID"))).await?;
        println!("The former {} is removed.", host(node));
    }
    lost.retain(|name| Part::of(name).is_volume());
    each(&lost, async |name| recover_volume(client, name).await).await?;
    unnamed::recover(client).await?;
    if trial { Ok(()) } else { enable(client, &Enable::default()).await }
}

/// `name` is a series, or a volume that has only a standby.
async fn recover_volume(client: &Client, name: &str) -> CliResult<()> {
    let volume = volume_and_service(name).0.to_owned();
    let list = volume_recover::copies_of(client, &volume).await?;
    // It may have come back together with another volume.
    if !list.is_lost() {
        return Ok(());
    }
    println!("Copies of {volume}:");
    volume_recover::run(client, &VolumeRecover { volume, force: true, ..Default::default() }).await
}

fn lost_with_standby(copies: &[ListedCopy]) -> impl Iterator<Item = String> {
    let is_lost = |copy: &ListedCopy| copy.kind == CopyKind::Current && copy.unavailable.is_some();
    let is_standby = |copy: &ListedCopy| {
        [CopyKind::Standby, CopyKind::Kept].contains(&copy.kind)
            && copy.time.is_some()
            && copy.unavailable.is_none()
    };
    let volumes = copies.chunk_by(|a, b| a.name == b.name);
    let lost = volumes.filter(move |own| own.iter().any(is_lost) && own.iter().any(is_standby));
    lost.map(|own| own[0].name.clone())
}

/// A node that is removed while it reconnects would take the newest copy with it.
async fn wait_for_survivors(client: &Client) -> CliResult<Nodes> {
    let began = Instant::now();
    let mut has_said_so = false;
    loop {
        let all: Vec<Value> = client.get("/nodes").await?;
        let (ready, gone) = all.into_iter().partition(|it| at(it, "/Status/State") == "ready");
        let nodes = Nodes { ready, gone };
        if nodes.missing().next().is_none() || began.elapsed() > RETURN_TIMEOUT {
            volume_recover::wait_for_reports(client, "").await?;
            return Ok(nodes);
        }
        if !has_said_so {
            let names = listed(nodes.missing().map(host));
            println!("Waiting up to {} s for {names} to connect.", RETURN_TIMEOUT.as_secs());
            has_said_so = true;
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Nodes {
    /// The new node with the same host name.
    fn successor(&self, former: &Value) -> Option<&Value> {
        self.ready.iter().find(|other| host(other) == host(former))
    }

    fn missing(&self) -> impl Iterator<Item = &Value> {
        self.gone.iter().filter(|node| self.successor(node).is_none())
    }

    fn out_of_reach<'a>(&self, copies: &'a [ListedCopy]) -> impl Iterator<Item = &'a ListedCopy> {
        let recent =
            copies.iter().filter(|it| [CopyKind::Current, CopyKind::Standby].contains(&it.kind));
        recent.filter(|copy| self.missing().any(|node| at(node, "/ID") == copy.node_id))
    }
}

fn host(node: &Value) -> &str {
    at(node, "/Description/Hostname")
}

fn listed<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// The services' constraints need them.
async fn inherit_labels(client: &Client, id: &str, former: &Value) -> CliResult<()> {
    loop {
        let mut node: Value = client.get(&format!("/nodes/{id}")).await?;
        for (key, value) in former["Spec"]["Labels"].as_object().into_iter().flatten() {
            node["Spec"]["Labels"][key] = value.clone();
        }
        let path = format!("/nodes/{id}/update?version={}", number(&node, "/Version/Index"));
        match client.post(&path, &node["Spec"]).await {
            Err(error) if error.is(ErrorCode::OutOfSequence) => sleep(POLL_INTERVAL).await,
            other => return other.map(drop),
        }
    }
}
