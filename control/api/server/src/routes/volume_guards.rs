//! Keeps standalone containers and `volume rm` from harming the data of services.
use crate::{context::ApiContext, error::ApiError};
use shoal_common::spawn_blocking;
use shoal_labels::{DISPOSABLE, is_on};
use shoal_model::{
    ControlError, Holdings, VolumeStanding,
    data::{DataId, StorageKind},
    docker::HostConfig,
};
use shoal_volumes::VolumeInfo;
use std::collections::{BTreeMap, BTreeSet};

/// Refuses a container that would get an empty or outdated copy of a volume. A backup made from that
/// copy would look complete.
pub(super) async fn check_mounts(ctx: &ApiContext, host: &HostConfig) -> Result<(), ApiError> {
    let mut names = BTreeSet::new();
    let mut missing = None;
    for name in named_volumes(host) {
        match own_volume(ctx, &name).await? {
            Some(own) if !is_stored_here(&own) => continue,
            Some(_) => {}
            None => missing = Some(name.clone()),
        }
        names.insert(name);
    }
    let standings = match (standings(ctx, names).await, missing) {
        (Ok(standings), _) => standings,
        (Err(error), Some(name)) => {
            return Err(ApiError::conflict(format!(
                "this node has no volume {name}, and cannot ask the leader whether another node \
                 has: {error}. To start with an empty one, run `shoal volume create {name}`"
            )));
        }
        // The container's start still checks whether a copy is known to be outdated.
        (Err(error), None) => {
            tracing::debug!(%error, "a container gets this node's volumes without the leader");
            return Ok(());
        }
    };
    for (name, standing) in standings {
        if let VolumeStanding::Elsewhere(node) = standing {
            return Err(ApiError::conflict(format!(
                "the current copy of volume {name} is on {node}. Run the container there, or use \
                 `shoal compose run` or `shoal volume backup {name}`"
            )));
        }
    }
    Ok(())
}

/// Refuses to delete the data of a service, also of one without tasks.
pub(super) async fn check_removal(
    ctx: &ApiContext,
    name: &str,
    force: bool,
) -> Result<(), ApiError> {
    let Some(own) = own_volume(ctx, name).await? else { return Ok(()) };
    // A device keeps its files, and the runtime refuses a volume that a container has.
    if is_disposable(&own) || has_device(&own) || own.containers > 0 {
        return Ok(());
    }
    match standings(ctx, [name.to_owned()].into()).await.map(|mut all| all.remove(name)) {
        Ok(Some(VolumeStanding::Mounted(service))) => Err(ApiError::conflict(format!(
            "remove {name}: volume is in use - the service {service} mounts it"
        ))),
        Err(error) if !force => Err(ApiError::conflict(format!(
            "remove {name}: this node cannot ask the leader whether a service mounts the volume: \
             {error}. To delete it anyway, add --force"
        ))),
        Ok(_) | Err(_) => Ok(()),
    }
}

async fn standings(
    ctx: &ApiContext,
    names: BTreeSet<String>,
) -> Result<BTreeMap<String, VolumeStanding>, ControlError> {
    if names.is_empty() {
        return Ok(BTreeMap::new());
    }
    let standings = names.into_iter().map(|name| (name, VolumeStanding::Free)).collect();
    let response = ctx.swarm.find_unneeded(Holdings { standings, ..Holdings::default() }).await?;
    Ok(response.standings)
}

/// `None` also if its plugin fails, which the creation or removal then reports.
async fn own_volume(ctx: &ApiContext, name: &str) -> Result<Option<VolumeInfo>, ApiError> {
    let volumes = ctx.runtime.volumes().clone();
    let name = name.to_owned();
    Ok(spawn_blocking(move || volumes.inspect(&name).ok()).await?)
}

fn is_disposable(volume: &VolumeInfo) -> bool {
    is_on(&volume.labels, DISPOSABLE)
}

fn has_device(volume: &VolumeInfo) -> bool {
    volume.driver == "local" && volume.options.contains_key("device")
}

fn is_stored_here(volume: &VolumeInfo) -> bool {
    volume.driver == "local" && !has_device(volume) && !is_disposable(volume)
}

/// The volumes that the container would get from this node's own directory of volumes.
fn named_volumes(host: &HostConfig) -> Vec<String> {
    let mut sources: Vec<&str> = Vec::new();
    if matches!(host.volume_driver.as_deref(), None | Some("" | "local")) {
        let binds = host.binds.iter().flatten();
        sources.extend(binds.filter_map(|bind| bind.split_once(':')).map(|(source, _)| source));
    }
    let mounts = host.mounts.iter().flatten();
    let plain = mounts.filter(|mount| StorageKind::of(mount) == StorageKind::Volume);
    sources.extend(plain.filter_map(|mount| mount.source.as_deref()));
    sources.retain(|source| DataId::parse(source).host_path().is_none());
    sources.into_iter().map(str::to_owned).collect()
}
