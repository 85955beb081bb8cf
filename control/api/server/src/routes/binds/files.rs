//! Compares a client's files with the cluster's, and passes on what the user decides about them.
use super::{find_node, node, read};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    limits::{Limits, forbidden},
    params::{self, Params},
    routes::{images::blocking, ok},
};
use axum::{
    Extension,
    body::Body,
    extract::State,
    http::{Uri, header::CONTENT_TYPE},
    response::IntoResponse as _,
};
use serde_json::json;
use shoal_files::{Budget, MergeSummary, REPOSITORY_LABEL, ROOT, Tree, scan};
use shoal_images::Reference;
use shoal_model::binds::FilesImage;
use shoal_roles::Scope;
use std::time::Duration;

/// The time for a node to read the files that a deployment changes.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(300);
/// The name never changes, so the next request cleans up after a crash.
const SNAPSHOT: &str = "project-files.preview";
/// Held while that snapshot is in use.
static SNAPSHOT_TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Asks the node that has a volume what a list of project files would change there, or tells it which
/// missing files to keep and which to delete.
pub(super) async fn seeded_volume(
    uri: Uri,
    State(ctx): State<ApiContext>,
    cluster: Extension<Cluster>,
    limits: Limits,
    params: Params,
    body: Body,
) -> Answer {
    let settles = uri.path().ends_with("/seed-settle");
    let path = if settles { node::SEED_SETTLE } else { node::SEED_PREVIEW };
    let route = format!("{path}?volume={}", own_volume(&ctx, &limits, &params)?);
    forward(&ctx, &cluster, &params, &route, params::bytes(body).await?).await
}

/// Asks a node which of a client's files differ from the ones at a host path.
pub(super) async fn path_preview(
    State(ctx): State<ApiContext>,
    cluster: Extension<Cluster>,
    limits: Limits,
    params: Params,
    body: Body,
) -> Answer {
    let path = shoal_common::clean_path(params.get("path").unwrap_or_default());
    let node = find_node(&ctx, params.get("node").unwrap_or_default())?;
    require(&ctx, &limits, &path, |scope| {
        let mut claims =
            node.volume_claims.iter().filter(|claim| scope.has_service_named(&claim.service));
        scope.has_data(&path)
            && claims.any(|claim| shoal_model::binds::is_within(&path, &claim.volume))
    })?;
    // A deployer's container may have replaced the path with a link.
    let request =
        node::PathPreview { path, follows_links: limits.0.is_none(), files: read(body).await? };
    forward(&ctx, &cluster, &params, node::PATH_PREVIEW, json!(request).to_string().into()).await
}

/// Lists the files of a deployed read-only path that a client lacks.
pub(super) async fn image_preview(
    State(ctx): State<ApiContext>,
    limits: Limits,
    params: Params,
    body: Body,
) -> Answer {
    let name = params.get("image").unwrap_or_default();
    let invalid = || ApiError::bad(format!("{name} is not an image of project files"));
    let files = FilesImage::parse(name).ok_or_else(invalid)?;
    let reference = Reference::parse(name).map_err(|_| invalid())?;
    require(&ctx, &limits, name, |scope| scope.has_image(&reference))?;
    let new: Tree = read(body).await?;
    let id = files.image_id();
    let image = blocking(&ctx, move |images| images.resolve(&id)).await?;
    if image.config_json["config"]["Labels"][REPOSITORY_LABEL] != files.repository {
        return Err(invalid());
    }
    let turn = SNAPSHOT_TURN.lock().await;
    let deployed = blocking(&ctx, move |images| {
        let _turn = turn;
        images.release(SNAPSHOT)?;
        let tree =
            scan(&images.prepare_files(&image, SNAPSHOT)?.join(ROOT), &mut Budget::default());
        images.release(SNAPSHOT)?;
        Ok(tree)
    });
    let deployed = deployed.await?.map_err(|error| ApiError::internal(error.to_string()))?;
    Ok(ok(json!(MergeSummary {
        lacking: deployed.files_lacking_in(&new),
        ..MergeSummary::default()
    })))
}

fn own_volume<'a>(
    ctx: &ApiContext,
    limits: &Limits,
    params: &'a Params,
) -> Result<&'a str, ApiError> {
    let volume = params.get("volume").unwrap_or_default();
    shoal_volumes::check_name(volume)?;
    if let Some(permit) = &limits.0 {
        let verdict = ctx.read(|state| Scope::new(state, permit).check_volume(volume))?;
        verdict.map_err(|why| forbidden(permit, why))?;
    }
    Ok(volume)
}

fn require(
    ctx: &ApiContext,
    limits: &Limits,
    name: &str,
    has: impl Fn(&Scope<'_>) -> bool,
) -> Result<(), ApiError> {
    match &limits.0 {
        Some(permit) if !ctx.read(|state| has(&Scope::new(state, permit)))? => {
            Err(forbidden(permit, format!("{name} does not belong to the token's stacks")))
        }
        _ => Ok(()),
    }
}

async fn forward(
    ctx: &ApiContext,
    cluster: &Cluster,
    params: &Params,
    route: &str,
    body: bytes::Bytes,
) -> Answer {
    let node = find_node(ctx, params.get("node").unwrap_or_default())?;
    let response = cluster.post_at(&node, route, body, PREVIEW_TIMEOUT).await?;
    Ok(([(CONTENT_TYPE, "application/json")], response).into_response())
}
