//! `compose down --volumes`: deletes every copy of the project's named and anonymous volumes. Paths
//! stay as in Compose, and so do the volumes that stand for paths of a project on another machine.
use super::{Target, versions::require_upgraded};
use crate::{
    client::Client,
    commands::{stack::POLL_INTERVAL, volume_copies},
    error::{CliError, CliResult},
    text::{at, escape, list},
};
use serde_json::Value;
use shoal_common::{Backoff, kept_volumes::KeptName};
use shoal_labels::ANONYMOUS_OF;
use shoal_model::{
    VolumeCopy,
    data::{AnonymousOwner, DataId},
};
use shoal_stack_plan::{LiveService, Spec as _};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// How long a node may take to remove the ended tasks' containers, or to report a deletion.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(1);

/// The volumes to delete.
pub(super) struct Doomed {
    named: BTreeSet<String>,
    /// How the names of the removed services' anonymous volumes begin.
    prefixes: Vec<String>,
}

impl Doomed {
    /// Call this before any change, since it also checks the user's role.
    pub(super) async fn of(
        target: &Target<'_>,
        removed: &[&LiveService],
        is_whole_project: bool,
    ) -> CliResult<Doomed> {
        if let Err(error) = target.client.get::<Value>("/shoal/current-volumes").await {
            return Err(CliError::io("--volumes needs an admin and a manager", error));
        }
        require_upgraded(target.client, "down --volumes").await?;
        let declared = target.project()?.declared_volumes(&target.name)?.into_values();
        let mut named =
            BTreeSet::from_iter(declared.filter(|it| !it.is_external).map(|it| it.name));
        named.retain(|name| is_whole_project || removed.iter().any(|it| mounts(it, name)));
        let owner = |service: &&LiveService| {
            let former = service.spec.label(ANONYMOUS_OF).map(str::to_owned);
            AnonymousOwner::new(&service.id, former.as_ref()).prefix()
        };
        Ok(Doomed { named, prefixes: removed.iter().map(owner).collect() })
    }

    fn has(&self, name: &str) -> bool {
        self.named.contains(name) || self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Fails if a volume stays, unless one of the project's `staying` services mounts it.
    pub(super) async fn delete(
        &self,
        target: &Target<'_>,
        staying: &BTreeMap<String, LiveService>,
    ) -> CliResult<()> {
        let client = target.client;
        let mut volumes: BTreeMap<String, Vec<VolumeCopy>> = BTreeMap::new();
        for copy in volume_copies::all(client, false).await? {
            if self.has(&copy.name) {
                volumes.entry(copy.name.clone()).or_default().push(copy);
            } else if KeptName::parse(&copy.name).is_some_and(|kept| self.has(kept.volume)) {
                eprintln!("Keeping volume {} on {}: it was set aside", copy.name, copy.node);
            }
        }
        let nodes: Vec<Value> = client.get("/nodes").await?;
        let services: Vec<Value> = client.get("/services").await?;
        let mut deleted = BTreeSet::new();
        let mut result = Ok(());
        for (name, mut copies) in volumes {
            if let Some((user, _)) = staying.iter().find(|(_, service)| mounts(service, &name)) {
                eprintln!("Keeping volume {name}: {user} mounts it");
                continue;
            }
            if let Some(reason) = obstacle(&name, &copies, &nodes, &services) {
                eprintln!("Keeping volume {name}: {reason}");
                result = Err(CliError::Silent(1));
                continue;
            }
            // After an interruption, no old copy may be left to pass for the current one.
            copies.sort_by_key(|copy| copy.state == "current");
            for copy in &copies {
                target.output.step(format!("Deleting volume {name} on {}", copy.node));
                delete_copy(client, copy).await?;
            }
            deleted.insert(name);
        }
        await_reports(client, &deleted).await.and(result)
    }
}

fn mounts(service: &LiveService, volume: &str) -> bool {
    service.spec.mounts().iter().filter_map(DataId::of_mount).any(|data| data.as_str() == volume)
}

/// Why none of a volume's copies may be deleted.
fn obstacle(
    name: &str,
    copies: &[VolumeCopy],
    nodes: &[Value],
    services: &[Value],
) -> Option<String> {
    let is_user = |service: &&Value| {
        let mounts = list(service, "/Spec/TaskTemplate/ContainerSpec/Mounts");
        mounts.iter().any(|mount| at(mount, "/Source") == name)
    };
    let is_up = |copy: &&VolumeCopy| {
        nodes.iter().any(|it| at(it, "/ID") == copy.node_id && at(it, "/Status/State") == "ready")
    };
    if copies.iter().any(|copy| copy.protected) {
        let unit = AnonymousOwner::of_data(&DataId::parse(name)).map(|owner| owner.all());
        let unit = shell_words::quote(unit.as_ref().map_or(name, DataId::as_str));
        Some(format!("it has backups or a standby. `shoal volume unprotect {unit}` ends that"))
    } else if let Some(user) = services.iter().find(is_user) {
        Some(format!("{} mounts it", at(user, "/Spec/Name")))
    } else if copies.iter().any(|copy| copy.moving_to.is_some()) {
        Some("it is being moved".to_owned())
    } else {
        let away = copies.iter().find(|copy| !is_up(copy))?;
        Some(format!("{} has a copy, and is down", away.node))
    }
}

async fn delete_copy(client: &Client, copy: &VolumeCopy) -> CliResult<()> {
    let client = client.at_node(&copy.node_id)?;
    let path = format!("/shoal/volumes/{}", escape(&copy.name));
    let began = Instant::now();
    let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
    loop {
        match client.delete(&path).await {
            Err(CliError::Daemon { status: 409, .. }) if began.elapsed() < NODE_TIMEOUT => {
                sleep(backoff.advance()).await;
            }
            // An earlier version lacks the route, and says something else.
            Err(error) if error.is_not_found() && error.to_string().contains("no such volume") => {
                return Ok(());
            }
            Err(error) => {
                return Err(CliError::io(format!("delete {} on {}", copy.name, copy.node), error));
            }
            Ok(_) => return Ok(()),
        }
    }
}

/// Until the managers know of a deletion, the next `up` would wait for the volume's data.
async fn await_reports(client: &Client, deleted: &BTreeSet<String>) -> CliResult<()> {
    let began = Instant::now();
    loop {
        let copies = volume_copies::all(client, false).await?;
        let Some(copy) = copies.iter().find(|copy| deleted.contains(&copy.name)) else {
            return Ok(());
        };
        if began.elapsed() > NODE_TIMEOUT {
            return Err(CliError::usage(format!("{} still lists volume {}", copy.node, copy.name)));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_volume_stays_if_it_is_protected_or_used_or_has_a_copy_out_of_reach() {
        let copy = VolumeCopy { node: "two".into(), node_id: "2".into(), ..VolumeCopy::default() };
        let node = |state: &str| json!({ "ID": "2", "Status": { "State": state } });
        let user = json!({ "Spec": { "Name": "blog_web", "TaskTemplate": {
            "ContainerSpec": { "Mounts": [{ "Source": "data" }] },
        } } });
        let why = |copy: &VolumeCopy, state: &str, services: &[Value]| {
            obstacle("data", std::slice::from_ref(copy), &[node(state)], services)
        };
        assert_eq!(why(&copy, "ready", &[]), None);
        assert_eq!(why(&copy, "down", &[]).unwrap(), "two has a copy, and is down");
        assert_eq!(why(&copy, "ready", &[user]).unwrap(), "blog_web mounts it");
        let protected = VolumeCopy { protected: true, ..copy };
        assert!(why(&protected, "ready", &[]).unwrap().contains("`shoal volume unprotect data`"));
    }
}
