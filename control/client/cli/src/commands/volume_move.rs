//! `volume move`, and the moves before a drain. The leader moves; this only asks and watches.
mod followers;

use super::{stack::ENDED, task, transfer_progress::TransferProgress, volume_copies};
use crate::{
    args::VolumeMove,
    client::Client,
    error::{CliError, CliResult},
    text::{at, escape, list, size},
};
use followers::Followers;
use serde_json::Value;
use shoal_common::clean_path;
use shoal_labels::{ANONYMOUS, Anonymous};
use shoal_model::{MoveStatus, VolumeCopy, data::DataId};
use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};
use tokio::time::sleep;

const PATH: &str = "/shoal/volume-moves";
const POLL: Duration = Duration::from_millis(100);
/// How long the managers may be out of reach, for an election or a restart.
const PATIENCE: Duration = Duration::from_secs(60);
/// The leader claims a volume in the transaction after its task's last report.
const CLAIM_DELAY: Duration = Duration::from_secs(1);

pub(super) async fn run(client: &Client, asked: &VolumeMove) -> CliResult<()> {
    match transfer(client, asked).await? {
        Some((followers, to)) => followers.wait(client, &to).await,
        None => Ok(()),
    }
}

/// If it has watched the volume move, returns the tasks that follow it and the new copy.
async fn transfer(
    client: &Client,
    asked: &VolumeMove,
) -> CliResult<Option<(Followers, VolumeCopy)>> {
    let (name, path) = (&asked.volume, format!("{PATH}/{}", escape(&asked.volume)));
    if asked.cancel {
        client.delete(&path).await?;
        println!("{name} stays where it is.");
        return Ok(None);
    }
    let [from, to] =
        [&asked.from, &asked.node].map(|node| escape(node.as_deref().unwrap_or_default()));
    let bandwidth = asked.bandwidth.unwrap_or(0);
    let all: Vec<MoveStatus> =
        client.ask(&format!("{path}?from={from}&to={to}&bandwidth={bandwidth}")).await?;
    let Some(begun) =
        all.into_iter().find(|one| one.volumes.contains(name) && one.state != "failed")
    else {
        println!("{name} is there already.");
        return Ok(None);
    };
    println!("Moving {} from {} to {}", begun.volumes.join(", "), begun.from, begun.to);
    if asked.detach {
        return Ok(None);
    }
    let followers = patiently(async || Followers::of(client, &begun).await).await?;
    let failed = |reason: &str| CliError::io(format!("{name} stays on {}", begun.from), reason);
    if let Some(reason) = watch(client, &begun).await? {
        return Err(failed(&reason));
    }
    let copies = patiently(async || volume_copies::all(client, false).await).await?;
    let is_new = |c: &VolumeCopy| c.name == *name && c.node == begun.to && c.state == "current";
    let copy = copies.into_iter().find(is_new).ok_or_else(|| failed("the move was cancelled"))?;
    println!("{name} is on {}. The old copy stays until `shoal volume prune --old`.", begun.to);
    Ok(Some((followers, copy)))
}

/// Moves the volumes that services have on a node, one after the other.
pub(super) async fn all_from(client: &Client, node: &str) -> CliResult<()> {
    let node: Value = client.get(&format!("/nodes/{}", escape(node))).await?;
    let unused = unused_paths(client, at(&node, "/ID")).await?;
    for path in &unused {
        println!(
            "{path} stays on {}: its services no longer mount it.",
            at(&node, "/Description/Hostname")
        );
    }
    move_claimed(client, at(&node, "/ID"), |name| !unused.iter().any(|path| path == name)).await
}

/// Moves the anonymous volumes whose first write is only noticed when the drain stops their tasks.
pub(super) async fn after_drain(client: &Client, node: &Value) -> CliResult<()> {
    let id = at(node, "/ID");
    let services: Vec<Value> = client.get("/services").await?;
    let keeping = services.iter().filter(|service| {
        let value = service["Spec"]["Labels"][ANONYMOUS].as_str();
        value.map(Anonymous::parse) == Some(Ok(Anonymous::Keep))
    });
    let keeping = BTreeSet::from_iter(keeping.map(|service| at(service, "/ID")));
    if keeping.is_empty() || at(node, "/Status/State") != "ready" {
        return Ok(());
    }
    let may_write = |task: &Value| {
        keeping.contains(at(task, "/ServiceID")) && !ENDED.contains(&at(task, "/Status/State"))
    };
    let began = Instant::now();
    while began.elapsed() < PATIENCE
        && task::find(client, "node", &[id.to_owned()], &[]).await?.iter().any(may_write)
    {
        sleep(POLL).await;
    }
    sleep(CLAIM_DELAY).await;
    move_claimed(client, id, |name| matches!(DataId::parse(name), DataId::Anonymous(_))).await
}

async fn move_claimed(
    client: &Client,
    node: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> CliResult<()> {
    let is_due = |copy: &VolumeCopy| {
        copy.node_id == node
            && copy.state == "current"
            && !copy.services.is_empty()
            && is_wanted(&copy.name)
    };
    while let Some(copy) = volume_copies::all(client, false).await?.into_iter().find(is_due) {
        let asked =
            VolumeMove { volume: copy.name, from: Some(copy.node_id), ..Default::default() };
        // One broken service must not keep the others on the node.
        if let Some((followers, to)) = transfer(client, &asked).await?
            && let Err(error) = followers.wait(client, &to).await
        {
            eprintln!("WARNING: {error}");
        }
    }
    Ok(())
}

/// The host paths on the node with this id that their services have stopped mounting. The claims stay, so
/// that a rollback finds the data.
pub(super) async fn unused_paths(client: &Client, node: &str) -> CliResult<Vec<String>> {
    let mut copies = volume_copies::all(client, false).await?;
    copies.retain(|copy| copy.node_id == node && !copy.services.is_empty());
    let services: Vec<Value> = client.get("/services").await?;
    let tasks = task::find(client, "node", &[node.to_owned()], &[]).await?;
    copies.retain(|copy| is_unused_path(copy, &services, &tasks));
    Ok(copies.into_iter().map(|copy| copy.name).collect())
}

/// `tasks` are those of the path's node.
fn is_unused_path(copy: &VolumeCopy, services: &[Value], tasks: &[Value]) -> bool {
    let path = DataId::parse(&copy.name);
    if path.host_path().is_none() {
        return false;
    }
    let mut specs = Vec::new();
    for service in services {
        if copy.services.iter().any(|name| name == at(service, "/Spec/Name")) {
            specs.push(&service["Spec"]["TaskTemplate"]);
            let running = tasks.iter().filter(|task| {
                task["ServiceID"] == service["ID"] && task["DesiredState"] == "running"
            });
            specs.extend(running.map(|task| &task["Spec"]));
        }
    }
    let mounts = specs.into_iter().flat_map(|spec| list(spec, "/ContainerSpec/Mounts"));
    let mut sources = mounts.map(|mount| clean_path(at(mount, "/Source")));
    !sources.any(|source| DataId::parse(&source).overlaps(&path))
}

/// Shows the progress until the move is over. Returns the reason if it has failed.
async fn watch(client: &Client, begun: &MoveStatus) -> CliResult<Option<String>> {
    let mut shown = String::new();
    let mut progress = TransferProgress::new();
    loop {
        sleep(POLL).await;
        let all: Vec<MoveStatus> = patiently(async || client.get(PATH).await).await?;
        let now =
            all.into_iter().find(|one| one.volumes == begun.volumes && one.from == begun.from);
        TransferProgress::clear()?;
        let now = match now {
            Some(now) if now.state != "failed" => now,
            over => return Ok(over.map(|failed| failed.error)),
        };
        let step = match (now.error.as_str(), now.state.as_str(), now.pass) {
            ("", "switching", _) => "stopping its tasks for the last pass".to_owned(),
            ("", _, 0) => "preparing".to_owned(),
            ("", _, pass) => format!("pass {pass} over {}", size(now.total as i64)),
            (error, ..) => format!("trying again: {error}"),
        };
        if step != shown {
            println!("{step}");
            shown = step;
        }
        progress.show(now.done, now.total)?;
    }
}

pub(super) async fn patiently<T>(ask: impl AsyncFn() -> CliResult<T>) -> CliResult<T> {
    let began = Instant::now();
    loop {
        match ask().await {
            Err(_) if began.elapsed() < PATIENCE => sleep(POLL).await,
            answer => {
                return answer
                    .map_err(|error| CliError::io("the move continues in the background", error));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_host_path_holds_up_a_drain_only_while_its_service_mounts_it() {
        let mounting =
            |source: &str| json!({ "ContainerSpec": { "Mounts": [{ "Source": source }] } });
        let is_unused = |name: &str, of_service: &str, of_task: &str| {
            let services = vec!["web".to_owned()];
            let copy = VolumeCopy { name: name.to_owned(), services, ..VolumeCopy::default() };
            let spec = json!({ "Name": "web", "TaskTemplate": mounting(of_service) });
            let task =
                json!({ "ServiceID": "1", "DesiredState": "running", "Spec": mounting(of_task) });
            is_unused_path(&copy, &[json!({ "ID": "1", "Spec": spec })], &[task])
        };
        assert!(is_unused("/srv/old", "/srv/older", "files"));
        assert!(!is_unused("/srv/old", "/srv/old/conf/", "files"));
        assert!(!is_unused("/srv/old", "/srv/new", "/srv/old"), "its update has not finished");
        assert!(!is_unused("rows", "files", "files"), "a volume can be moved");
    }
}
