//! Creating, joining, changing and leaving a cluster.
use super::{
    done, labels,
    methods::{get, post},
    ok,
};
use crate::{
    context::ApiContext,
    convert,
    error::{Answer, ApiError},
    params::{self, Params},
};
use axum::{
    Router,
    body::Body,
    extract::State,
    http::{StatusCode, header},
    response::IntoResponse,
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::json;
use shoal_labels::Place;
use shoal_model::{
    Availability, ControlCall, ControlError, ErrorKind, Rotations,
    api::FormatSetting,
    borrowed_labels,
    docker::{self, NodeSpecAvailabilityEnum as AvailabilityEnum},
};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/swarm", get(inspect))
        .route("/swarm/init", post(init))
        .route("/swarm/join", post(join))
        .route("/swarm/leave", post(leave))
        .route("/swarm/update", post(update))
        .route("/swarm/unlockkey", get(unlock_key))
        .route("/swarm/unlock", post(unlock))
        .route("/shoal/format", get(data_format))
        .route("/shoal/backup", post(backup).get(backup_by_get))
}

/// Fields that clients send and that Docker's published models lack.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ExtraFields {
    availability: Option<docker::NodeSpecAvailabilityEnum>,
    auto_lock_managers: Option<bool>,
}

/// Reads a body, and the fields that its model lacks.
async fn request<T: DeserializeOwned>(body: Body) -> Result<(T, Availability, bool), ApiError> {
    let body = params::bytes(body).await?;
    let extra: ExtraFields = params::read(&body)?.value;
    let availability = match extra.availability {
        None | Some(AvailabilityEnum::EMPTY | AvailabilityEnum::ACTIVE) => Availability::Active,
        Some(AvailabilityEnum::PAUSE) => Availability::Pause,
        Some(AvailabilityEnum::DRAIN) => Availability::Drain,
    };
    let locked = extra.auto_lock_managers.unwrap_or(false);
    Ok((params::read(&body)?.value, availability, locked))
}

async fn inspect(State(ctx): State<ApiContext>) -> Answer {
    let cluster = ctx.read(|state| state.cluster.as_ref().map(convert::swarm::swarm))?;
    cluster.map(ok).ok_or_else(no_cluster)
}

fn no_cluster() -> ApiError {
    let text = "the cluster's state is not available yet; try again";
    ControlError::new(ErrorKind::Unavailable, text).into()
}

async fn init(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let (mut request, availability, locked): (docker::SwarmInitRequest, _, _) =
        request(body).await?;
    if let Some(spec) = &request.spec {
        check(spec)?;
        labels::checked(Place::Cluster, &borrowed_labels(spec.labels.as_ref()), &[])?;
    }
    if locked {
        let spec = request.spec.get_or_insert_default();
        spec.encryption_config.get_or_insert_default().auto_lock_managers = Some(true);
    }
    Ok(ok(json!(ctx.swarm.init(request, availability).await?)))
}

async fn join(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let (request, availability, _): (docker::SwarmJoinRequest, _, _) = request(body).await?;
    ctx.swarm.join(request, availability).await?;
    Ok(done())
}

async fn leave(State(ctx): State<ApiContext>, params: Params) -> Answer {
    ctx.swarm.leave(params.flag("force")).await?;
    ctx.containers.leave_cluster().await?;
    Ok(done())
}

async fn update(State(ctx): State<ApiContext>, params: Params, body: Body) -> Answer {
    let version = params.version("swarm")?;
    let spec: docker::SwarmSpec = params::json(body).await?;
    check(&spec)?;
    let rotate = Rotations {
        worker_token: params.flag("rotateWorkerToken"),
        manager_token: params.flag("rotateManagerToken"),
        unlock_key: params.flag("rotateManagerUnlockKey"),
    };
    let before = ctx.read(|state| {
        shoal_labels::check(
            Place::Cluster,
            &borrowed_labels(state.cluster.as_ref().and_then(|one| one.spec.labels.as_ref())),
        )
    })?;
    let warnings =
        labels::checked(Place::Cluster, &borrowed_labels(spec.labels.as_ref()), &before)?;
    let spec = Box::new(spec);
    ctx.swarm.call(ControlCall::UpdateSwarm { version, spec, rotate }).await?;
    Ok(labels::warned(done(), &warnings))
}

fn is_set(text: &Option<String>) -> bool {
    text.as_ref().is_some_and(|text| !text.is_empty())
}

/// Refuses settings that are invalid, or that this version does not support.
fn check(spec: &docker::SwarmSpec) -> Result<(), ApiError> {
    shoal_model::TrustedSubnets::of(spec).map_err(|error| ApiError::bad(error.to_string()))?;
    let log_driver = spec.task_defaults.as_ref().and_then(|d| d.log_driver.as_ref());
    if log_driver.is_some_and(|d| is_set(&d.name)) {
        return Err(ApiError::unsupported("a default log driver (TaskDefaults.LogDriver) is"));
    }
    Ok(())
}

/// The key that unlocks managers; empty without autolock.
async fn unlock_key(State(ctx): State<ApiContext>) -> Answer {
    let key = ctx.read(|state| state.cluster.as_ref().and_then(|c| c.unlock_key.clone()))?;
    Ok(ok(json!({ "UnlockKey": key.unwrap_or_default() })))
}

async fn unlock(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let request: docker::SwarmUnlockRequest = params::json(body).await?;
    ctx.swarm.unlock(request.unlock_key.as_deref().unwrap_or_default()).await?;
    Ok(done())
}

/// The data format of the cluster's state. Not part of Docker's API.
async fn data_format(State(ctx): State<ApiContext>) -> Answer {
    let format = ctx.read(|state| state.format().into())?;
    Ok(ok(json!(FormatSetting { format })))
}

/// A backup of the cluster's state, in Shoal's own format. Not part of Docker's API.
async fn backup(State(ctx): State<ApiContext>) -> Answer {
    let content = ctx.swarm.backup().await?;
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], content).into_response())
}

/// For scripts that download a backup. A plugin's policy may allow every `GET` to those who may only
/// look, and a backup has all secrets.
async fn backup_by_get(State(ctx): State<ApiContext>) -> Answer {
    if !ctx.authorization.plugins().is_empty() {
        let text = "with an authorization plugin, a backup must be requested by POST";
        return Err(ApiError::new(StatusCode::FORBIDDEN, text));
    }
    backup(State(ctx)).await
}
