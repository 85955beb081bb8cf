//! Volumes of this node.
use super::{
    created, labels,
    methods::{delete, get, post},
    no_content, ok,
    unneeded::{Unneeded, with_warning},
};
use crate::{
    api_version::ApiVersion,
    context::ApiContext,
    error::{Answer, ApiError},
    events::Event,
    filters::Filters,
    params::{self, Params},
    times,
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
};
use serde_json::{Value, json};
use shoal_common::spawn_blocking;
use shoal_labels::Place;
use shoal_model::{Timestamp, borrowed_labels, docker};
use shoal_volumes::{ANONYMOUS_LABEL, NewVolume, Pruned, VolumeError, VolumeInfo, Volumes};
use std::collections::BTreeMap;

/// Since this version, pruning removes only anonymous volumes by default.
const PRUNES_ANONYMOUS: ApiVersion = ApiVersion(1, 42);

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/volumes", get(list))
        .route("/volumes/create", post(create))
        .route("/volumes/prune", post(prune))
        // Names of plugins' volumes may have slashes.
        .route("/volumes/{*name}", get(inspect).delete(remove).put(update))
        // A manager forwards only this form to another node.
        .route("/shoal/volumes/{name}", delete(remove))
}

/// Runs a blocking operation on the volumes: disks and plugins may be slow.
async fn blocking<T: Send + 'static>(
    ctx: &ApiContext,
    work: impl FnOnce(&Volumes) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let volumes = ctx.runtime.volumes().clone();
    Ok(spawn_blocking(move || work(&volumes)).await?)
}

fn shown(ctx: &ApiContext, info: &VolumeInfo) -> Value {
    let mut shown = volume(info);
    crate::convert::paths::of_volume(&ctx.daemon, &mut shown);
    shown
}

/// A volume in Docker's form: empty maps are null.
pub(super) fn volume(v: &VolumeInfo) -> Value {
    let map = |map: &BTreeMap<String, String>| (!map.is_empty()).then(|| json!(map));
    let nanos = v.created.and_then(|time| time.timestamp_nanos_opt());
    let mut answer = json!({
        "CreatedAt": nanos.map(|n| times::rfc3339(Timestamp(n - n % 1_000_000_000))),
        "Driver": v.driver,
        "Labels": map(&v.labels),
        "Mountpoint": v.mountpoint,
        "Name": v.name,
        "Options": map(&v.options),
        "Scope": v.scope,
    });
    if nanos.is_none() {
        answer.as_object_mut().map(|answer| answer.remove("CreatedAt"));
    }
    if let Some(status) = &v.status {
        answer["Status"] = status.clone();
    }
    answer
}

async fn list(State(ctx): State<ApiContext>, params: Params) -> Answer {
    let filters = Filters::parse(params.get("filters"), &["dangling", "driver", "label", "name"])?;
    let dangling = filters.flag("dangling")?;
    let mut listing = blocking(&ctx, Volumes::list).await?;
    // Standby copies are not volumes, and normally the managers list them.
    if !ctx.swarm.info().error.is_empty() {
        let copies = blocking(&ctx, shoal_volume_copies::own_copies).await?;
        listing.warnings.extend(copies.standby.iter().map(|copy| {
            format!("this node also holds {copy}; run `shoal status` for the steps to recover")
        }));
    }
    // Cleanup scripts pass the dangling volumes to `volume rm`.
    if let Some(dangling) = dangling {
        let Unneeded { names, warning } = Unneeded::among_volumes(&ctx, &listing.volumes).await;
        listing.volumes.retain(|volume| dangling == names.volumes.contains(&volume.name));
        listing.warnings.extend(warning);
    }
    let wanted = listing.volumes.iter().filter(|v| {
        filters.exact("driver", &v.driver)
            && filters.pattern("name", &v.name)
            && has_labels(&filters, v)
    });
    let volumes: Vec<Value> = wanted.map(|found| shown(&ctx, found)).collect();
    let warnings = (!listing.warnings.is_empty()).then_some(listing.warnings);
    Ok(ok(json!({ "Volumes": volumes, "Warnings": warnings })))
}

fn has_labels(filters: &Filters, volume: &VolumeInfo) -> bool {
    filters.labels("label", |name| volume.labels.get(name).map(String::as_str))
}

async fn create(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let request: docker::VolumeCreateRequest = params::json(body).await?;
    if request.cluster_volume_spec.is_some() {
        return Err(ApiError::unsupported("cluster volumes (ClusterVolumeSpec) are"));
    }
    let warnings = labels::checked(Place::Volume, &borrowed_labels(request.labels.as_ref()), &[])?;
    let new = NewVolume {
        name: request.name.unwrap_or_default(),
        driver: request.driver.unwrap_or_default(),
        options: request.driver_opts.into_iter().flatten().collect(),
        labels: request.labels.into_iter().flatten().collect(),
    };
    let new = blocking(&ctx, |volumes| volumes.create(new)).await??;
    Ok(labels::warned(created(shown(&ctx, &new)), &warnings))
}

async fn inspect(State(ctx): State<ApiContext>, Path(name): Path<String>) -> Answer {
    let found = blocking(&ctx, move |volumes| volumes.inspect(&name)).await??;
    Ok(ok(shown(&ctx, &found)))
}

/// Docker updates cluster volumes only, which are not supported.
async fn update(Path(name): Path<String>) -> ApiError {
    VolumeError::NotFound { name }.into()
}

async fn remove(
    State(ctx): State<ApiContext>,
    Path(name): Path<String>,
    params: Params,
    headers: axum::http::HeaderMap,
) -> Answer {
    let agent = headers.get(axum::http::header::USER_AGENT);
    let is_shoal = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"shoal/"));
    if !is_shoal {
        super::binds::check_removal(&ctx, &name).await?;
    }
    let force = params.flag("force");
    super::volume_guards::check_removal(&ctx, &name, force).await?;
    // Scripts for Docker force the removal on each node in turn, and expect success.
    let holders = if force && !is_shoal { None } else { other_holders(&ctx, &name) };
    let volume = name.clone();
    let ignores_missing = holders.is_none();
    let removed = blocking(&ctx, move |volumes| match volumes.inspect(&volume) {
        Err(missing @ VolumeError::NotFound { .. })
            if !ignores_missing && !volumes.has_host_path(&volume) =>
        {
            Err(missing)
        }
        _ => volumes.remove(&volume, force),
    });
    match (removed.await?, holders) {
        (Err(missing @ VolumeError::NotFound { .. }), Some(hosts)) => {
            let text =
                format!("{missing} on this node, but {name} is on {hosts}: run the command there");
            // With --force, clients take "not found" for success.
            Err(if force { ApiError::conflict(text) } else { ApiError::not_found(text) })
        }
        (removed, _) => Ok(removed.map(|()| no_content())?),
    }
}

/// The host names of the other nodes with this volume. Only a manager knows of any.
fn other_holders(ctx: &ApiContext, name: &str) -> Option<String> {
    let own = ctx.swarm.info().node_id;
    let hosts = ctx.read(|state| {
        let holders = state.nodes.values().filter(|node| node.id != own && node.has_volume(name));
        shoal_model::some_of(holders.map(|node| node.hostname()))
    });
    hosts.ok().flatten()
}

async fn prune(
    State(ctx): State<ApiContext>,
    Extension(version): Extension<ApiVersion>,
    params: Params,
) -> Answer {
    let filters = Filters::parse(params.get("filters"), &["all", "label", "label!"])?;
    let all = filters.flag("all")?.unwrap_or(version < PRUNES_ANONYMOUS);
    let listing = blocking(&ctx, Volumes::list).await?;
    let Unneeded { names, warning } = Unneeded::among_volumes(&ctx, &listing.volumes).await;
    let pruned = blocking(&ctx, move |volumes| {
        volumes.prune(|volume| {
            let label = |name: &str| volume.labels.get(name).map(String::as_str);
            (all || volume.labels.contains_key(ANONYMOUS_LABEL))
                && names.volumes.contains(&volume.name)
                && has_labels(&filters, volume)
                && !(filters.has("label!") && filters.labels("label!", label))
        })
    });
    let Pruned { removed, spared, bytes } = pruned.await??;
    ctx.events.publish(Event::pruned("volume", bytes));
    let mut response = json!({ "VolumesDeleted": removed, "SpaceReclaimed": bytes });
    if !spared.is_empty() {
        response["VolumesKept"] = json!(spared);
    }
    Ok(ok(with_warning(response, warning)))
}
