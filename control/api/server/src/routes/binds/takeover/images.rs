//! Gives this node the images that a project runs, before it stops.
//!
//! The stack starts with the very same images. A newer database could convert its files, after which
//! the former container would not start again.
use super::engine::{EngineApi, escape};
use crate::{context::ApiContext, error::ApiError};
use axum::{body::Body, extract::Request};
use futures_util::TryStreamExt as _;
use serde_json::Value;
use shoal_bind_mounts::takeover::{ImageOrder, ProvidedImage};
use shoal_model::engines::Engine;
use std::io;
use tokio::io::AsyncBufReadExt as _;
use tokio_util::io::StreamReader;

pub(super) async fn provide(
    ctx: &ApiContext,
    order: &ImageOrder,
) -> Result<ProvidedImage, ApiError> {
    let own = EngineApi::of(ctx, Engine::Shoal).await?;
    let engine = EngineApi::of(ctx, order.engine).await?;
    let name = &order.name;
    let Some(mut image) = in_use(&engine, order).await? else {
        if let Some(present) = inspect(&own, name, name).await? {
            return Ok(present);
        }
        if let Some(built) = &order.built_as {
            return Err(ApiError::conflict(format!(
                "the project has no image {built}: add --build"
            )));
        }
        return pull(&own, order, name).await;
    };
    if let Some(digest) = image.digest.as_ref().filter(|_| order.prefers_registry) {
        let pinned = format!("{}@{digest}", repository(name));
        if inspect(&own, &pinned, name).await?.is_some() {
            return Ok(image);
        }
        match pull(&own, order, &pinned).await {
            Ok(pulled) => return Ok(pulled),
            Err(error) => tracing::debug!(image = pinned, ?error, "copying instead of pulling"),
        }
    }
    if inspect(&own, &image.id, name).await?.is_none() {
        image.id = copy(&engine, &own, &image.id).await?;
    }
    tag(&own, &image.id, name.split('@').next().unwrap_or(name)).await?;
    Ok(ProvidedImage { digest: None, ..image })
}

async fn in_use(engine: &EngineApi, order: &ImageOrder) -> Result<Option<ProvidedImage>, ApiError> {
    if engine.is_stopped() {
        return Ok(None);
    }
    if let Some(id) = &order.container
        && let Some(container) = engine.get(&format!("/containers/{}/json", escape(id))).await?
        && let Some(image_id) = container["Image"].as_str()
        && let Some(image) = inspect(engine, image_id, &order.name).await?
    {
        return Ok(Some(image));
    }
    inspect(engine, order.built_as.as_ref().unwrap_or(&order.name), &order.name).await
}

/// The digest is the one in the repository of `name`.
async fn inspect(
    api: &EngineApi,
    reference: &str,
    name: &str,
) -> Result<Option<ProvidedImage>, ApiError> {
    let Some(image) = api.get(&format!("/images/{}/json", escape(reference))).await? else {
        return Ok(None);
    };
    let prefix = format!("{}@", repository(name));
    let mut digests = image["RepoDigests"].as_array().into_iter().flatten();
    let digest =
        digests.find_map(|pinned| pinned.as_str()?.strip_prefix(&prefix)).map(str::to_owned);
    let declared = image["Config"]["Volumes"].as_object().into_iter().flatten();
    let volumes = declared.map(|(path, _)| shoal_common::clean_path(path)).collect();
    Ok(image["Id"].as_str().map(|id| ProvidedImage { id: id.to_owned(), digest, volumes }))
}

async fn pull(own: &EngineApi, order: &ImageOrder, name: &str) -> Result<ProvidedImage, ApiError> {
    let mut request = Request::post(format!("/images/create?fromImage={}", escape(name)));
    if let Some(login) = &order.login {
        request = request.header("x-registry-auth", login);
    }
    last_message(own.send(request, Body::empty()).await?).await?;
    let pulled = inspect(own, name, name).await?;
    pulled.ok_or_else(|| ApiError::conflict(format!("{name} was removed after its pull")))
}

/// Returns the id that the image has here. With containerd's store, Docker has another one.
async fn copy(docker: &EngineApi, own: &EngineApi, id: &str) -> Result<String, ApiError> {
    let archive = docker.send(Request::get(format!("/images/{id}/get")), Body::empty()).await?;
    let last =
        last_message(own.send(Request::post("/images/load?quiet=1"), archive).await?).await?;
    let loaded = last["stream"].as_str().and_then(|line| line.split_whitespace().last());
    loaded.map(str::to_owned).ok_or_else(|| ApiError::conflict("Docker has exported no image"))
}

async fn tag(own: &EngineApi, id: &str, name: &str) -> Result<(), ApiError> {
    let repository = repository(name);
    let tag = name[repository.len()..].trim_start_matches(':');
    let query = format!("repo={}&tag={}", escape(repository), escape(tag));
    own.post(&format!("/images/{id}/tag?{query}"), Value::Null).await
}

/// Reads a stream of progress messages, one of which may be an error.
async fn last_message(body: Body) -> Result<Value, ApiError> {
    let mut lines = StreamReader::new(body.into_data_stream().map_err(io::Error::other)).lines();
    let broken = |error: io::Error| ApiError::internal(error.to_string());
    let mut last = Value::Null;
    while let Some(line) = lines.next_line().await.map_err(broken)? {
        last = serde_json::from_str(&line).map_err(|error| broken(error.into()))?;
        if let Some(error) = last["error"].as_str() {
            return Err(ApiError::conflict(error));
        }
    }
    Ok(last)
}

/// A name without its tag and digest.
fn repository(name: &str) -> &str {
    let name = name.split('@').next().unwrap_or(name);
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(start, _)| start)
}
