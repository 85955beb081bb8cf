//! Pulling images, and looking them up at their registries.
use super::{
    auth,
    images::{self, blocking, reference},
    methods::{get, post},
    ok, progress,
};
use crate::{
    api_version::ApiVersion,
    context::ApiContext,
    error::{Answer, ApiError},
    lookup,
    params::{self, Params},
    server::ClientConnection,
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
    http::HeaderMap,
};
use serde_json::{Value, json};
use shoal_images::{Image, ImageError, Reference};
use shoal_model::{ErrorCode, docker};
use shoal_registry::{Platform, PullRequest};
use std::sync::Arc;

/// From this version on clients pin a service's image themselves.
const CLIENTS_PIN: ApiVersion = ApiVersion(1, 30);

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/images/create", post(create))
        .route("/distribution/{*rest}", get(distribution))
        .route("/shoal/image-ports/{*name}", get(exposed_ports))
}

/// Pulls an image, or imports one from the request's body.
async fn create(
    State(ctx): State<ApiContext>,
    client: Option<Extension<ClientConnection>>,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let Some(name) = params.get("fromImage") else {
        return images::import(&ctx, &params, client, body).await;
    };
    drop(params::buffer(body).await);
    let image = reference(name, params.get("tag"))?;
    let platform = params.get("platform").map(str::parse::<Platform>).transpose();
    let platform = platform.map_err(ApiError::bad)?;
    let credentials = auth::of_request(&headers);
    let request = PullRequest { image, platform, credentials };
    let puller = Arc::clone(&ctx.puller);
    progress::stream(|reporter| async move {
        puller.pull(&request, &|step| reporter.report(step)).await?;
        // The response ends only when the image is synced to the disk.
        puller.sync().await?;
        Ok::<Vec<Value>, ApiError>(Vec::new())
    })
    .await
}

/// Returns an image's digest, by which clients pin the image of a service. An image that was loaded
/// from an archive is answered from the local store: the nodes get that one, and the registry may
/// have another one by the same name.
async fn distribution(
    State(ctx): State<ApiContext>,
    Path(rest): Path<String>,
    headers: HeaderMap,
) -> Answer {
    let Some(name) = rest.strip_suffix("/json") else {
        return Err(ApiError::no_such_route());
    };
    let image = Reference::parse(name)?;
    if let Some(loaded) = loaded(&ctx, &image).await? {
        let digest = own_digest(&image, &loaded.repo_digests).ok_or_else(|| {
            ApiError::not_found(format!(
                "no manifest digest is known for {name}: it was loaded from an archive without one"
            ))
            .with_code(ErrorCode::NoImageDigest)
        })?;
        let platform = platform(&Platform::of_image(&loaded.config_json));
        return Ok(ok(json!({ "Descriptor": { "digest": digest }, "Platforms": [platform] })));
    }
    let credentials = auth::of_request(&headers);
    let found = ctx.puller.registries().inspect(&image, &credentials).await?;
    Ok(ok(json!({
        "Descriptor": {
            "mediaType": found.media_type,
            "digest": found.digest,
            "size": found.size,
        },
        "Platforms": found.platforms.iter().map(platform).collect::<Vec<_>>(),
    })))
}

/// The client appends the digest to the name. With that of another repository, the result would name no image.
fn own_digest<'a>(name: &Reference, repo_digests: &'a [String]) -> Option<&'a str> {
    let prefix = format!("{}@", name.familiar_repository());
    repo_digests.iter().find_map(|pinned| pinned.strip_prefix(&prefix))
}

/// Returns only the ports that an image exposes, for clients that may run it but neither inspect nor
/// pull it. With `registry`, an image that this node lacks is looked up there.
async fn exposed_ports(
    State(ctx): State<ApiContext>,
    Path(name): Path<String>,
    params: Params,
    headers: HeaderMap,
) -> Answer {
    let image = Reference::parse(&name)?;
    let config = match blocking(&ctx, move |images| Ok(images.resolve(&name))).await? {
        Err(ImageError::NotFound { .. }) if params.flag("registry") => {
            ctx.puller.registries().configuration(&image, &auth::of_request(&headers)).await?
        }
        local => local?.config_json,
    };
    let ports = config["config"]["ExposedPorts"].as_object().into_iter().flatten();
    Ok(ok(json!(Vec::from_iter(ports.map(|(port, _)| port)))))
}

fn platform(platform: &Platform) -> Value {
    let mut value = json!({ "architecture": platform.architecture, "os": platform.os });
    if !platform.variant.is_empty() {
        value["variant"] = platform.variant.as_str().into();
    }
    value
}

/// The local image of this name, if it was loaded from an archive.
async fn loaded(ctx: &ApiContext, name: &Reference) -> Result<Option<Image>, ApiError> {
    let name = name.clone();
    blocking(ctx, move |images| match images.resolve(&name.familiar()) {
        Ok(_) if images.is_pulled(&name) => Ok(None),
        Ok(image) => Ok(Some(image)),
        Err(ImageError::NotFound { .. }) => Ok(None),
        Err(e) => Err(e),
    })
    .await
}

/// Pins a service's image for clients that are too old to do it. As in Docker, an image that cannot
/// be pinned is left as it is.
pub(super) async fn pin(
    ctx: &ApiContext,
    version: ApiVersion,
    spec: &mut docker::ServiceSpec,
    headers: &HeaderMap,
) {
    if version >= CLIENTS_PIN {
        return;
    }
    let container = spec.task_template.as_mut().and_then(|task| task.container_spec.as_mut());
    let Some(image) = container.and_then(|container| container.image.as_mut()) else { return };
    let Ok(name) = Reference::parse(image) else { return };
    if name.digest.is_some() || !matches!(loaded(ctx, &name).await, Ok(None)) {
        return;
    }
    let credentials = auth::of_request(headers);
    match ctx.puller.registries().inspect(&name, &credentials).await {
        Ok(found) => *image = format!("{}@{}", name.familiar(), found.digest),
        Err(error) => tracing::warn!(image, %error, "the image's digest could not be pinned"),
    }
}

/// Docker's client sends a bare tag if its lookup has failed, which would replace all tasks while
/// no node can pull. This restores the digest and platforms of an unchanged tag, and returns a
/// warning. Without a failed lookup, a bare tag is what the user wants.
pub(super) async fn keep_digest(
    ctx: &ApiContext,
    service: &str,
    spec: &mut docker::ServiceSpec,
) -> Result<Option<String>, ApiError> {
    let image_of = |template: &docker::TaskSpec| template.container_spec.as_ref()?.image.clone();
    // The leader rejects a missing or invalid name.
    let name_of = |template: &docker::TaskSpec| Reference::parse(&image_of(template)?).ok();
    let Some(template) = &mut spec.task_template else { return Ok(None) };
    let Some(name) = name_of(template) else { return Ok(None) };
    let Some(cause) = ctx.puller.registries().recent_failure(&name) else { return Ok(None) };
    let before = ctx.read(|state| {
        lookup::service(state, service).map(|present| present.spec.task_template.clone())
    })??;
    let Some(before) = before else { return Ok(None) };
    let is_unchanged = name_of(&before).is_some_and(|pinned| {
        pinned.digest.is_some() && (pinned == name || Reference { digest: None, ..pinned } == name)
    });
    if !is_unchanged || loaded(ctx, &name).await?.is_some() {
        return Ok(None);
    }
    tracing::debug!(service, reason = cause, "an unchanged tag keeps its digest");
    template.container_spec.get_or_insert_default().image = image_of(&before);
    if let Some(platforms) = before.placement.and_then(|placement| placement.platforms) {
        template.placement.get_or_insert_default().platforms.get_or_insert(platforms);
    }
    let image = name.familiar();
    Ok(name.digest.is_none().then(|| {
        format!(
            "image {image} keeps its current digest, because the registry lookup failed: {cause}"
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_name_is_pinned_only_to_a_digest_of_its_own_repository() {
        let known = ["registry.test/web@sha256:1".to_owned(), "web@sha256:2".to_owned()];
        let digest = |name: &str| own_digest(&Reference::parse(name).unwrap(), &known);
        assert_eq!(digest("docker.io/library/web:1"), Some("sha256:2"));
        assert_eq!(digest("other:1"), None);
        assert_eq!(digest(&format!("sha256:{}", "a".repeat(64))), None);
    }
}
