//! Images made on this node: `docker commit` and `docker import`.
use super::{blocking, changes, config, transfer};
use crate::{
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
    routes::{created, progress},
    server::ClientConnection,
};
use axum::{Extension, body::Body, extract::State};
use serde_json::json;
use shoal_common::spawn_to_end;
use shoal_containers::ContainerState;
use shoal_images::{Commit, Import, Reference};
use shoal_model::docker::ContainerConfig;
use shoal_registry::Platform;

/// Makes an image from a container.
pub(super) async fn commit(State(ctx): State<ApiContext>, params: Params, body: Body) -> Answer {
    // The command line sends `null`.
    let given: Option<ContainerConfig> = params::json(body).await?;
    let reference = params.get("container").unwrap_or_default();
    let container = ctx.runtime.inspect(reference)?;
    let name = name(&params)?;
    let image_id = container.image_id.clone();
    let image = blocking(&ctx, move |images| images.resolve_held(&image_id)).await?;
    let own = config::of_container(&container, &image.config_json["config"]);
    let created_by = own.cmd.clone().unwrap_or_default().join(" ");
    let given = given.filter(|given| *given != ContainerConfig::default());
    let mut config = given.unwrap_or_else(|| own.clone());
    changes::apply(&mut config, params.all("changes")).map_err(ApiError::bad)?;
    config::complete(&mut config, own);
    let text = |key: &str| params.get(key).unwrap_or_default().to_owned();
    let commit = Commit {
        container: container.id.clone(),
        parent: image.id,
        config: config::of_image(config),
        created_by,
        author: text("author"),
        comment: text("comment"),
        name: name.clone(),
    };
    let pause = params.get("pause").is_none() || params.flag("pause");
    let pause = pause && container.state == ContainerState::Running && !container.paused;
    // A paused container continues also if the client disconnects.
    let id = spawn_to_end(commit_paused(ctx.clone(), commit, pause)).await??;
    let name = name.as_ref().map(Reference::familiar).unwrap_or_default();
    let event = [("comment", text("comment")), ("imageID", id.clone()), ("imageRef", name)];
    let event = event.map(|(key, value)| (key.to_owned(), value));
    ctx.runtime.publish(&container.id, "commit", event.into());
    Ok(created(json!({ "Id": id })))
}

async fn commit_paused(ctx: ApiContext, commit: Commit, pause: bool) -> Result<String, ApiError> {
    let id = commit.container.clone();
    // As in Docker, a container that cannot be paused is committed while it runs.
    let paused = pause && ctx.runtime.pause(&id).await.is_ok();
    let committed = blocking(&ctx, move |images| images.commit_container(&commit)).await;
    if paused && let Err(error) = ctx.runtime.unpause(&id).await {
        tracing::warn!(container = id, %error, "a committed container cannot be continued");
    }
    committed
}

/// Makes an image from a file system in a tar, which is the request's body.
pub(in crate::routes) async fn import(
    ctx: &ApiContext,
    params: &Params,
    client: Option<Extension<ClientConnection>>,
    body: Body,
) -> Answer {
    let import = match import_options(params) {
        Ok(import) => import,
        Err(refusal) => {
            drop(params::buffer(body).await);
            return Err(refusal);
        }
    };
    let images = ctx.images.clone();
    let import =
        transfer::receive(body, client, move |layer, cancel| images.import(layer, &import, cancel));
    let id = import.await?;
    Ok(progress::lines(&[json!({ "status": id })]))
}

fn import_options(params: &Params) -> Result<Import, ApiError> {
    let source = params.get("fromSrc").ok_or_else(|| {
        ApiError::bad("one of fromImage (an image to pull) and fromSrc (`-`) must be given")
    })?;
    if source != "-" {
        return Err(ApiError::unsupported(
            "download the file and pass it to docker import: importing from a URL is",
        ));
    }
    let platform = params.get("platform").map(str::parse::<Platform>).transpose();
    let platform = platform.map_err(ApiError::bad)?;
    if let Some(other) = platform.as_ref().filter(|platform| platform.os != "linux") {
        return Err(ApiError::bad(format!("operating system is not supported: {}", other.os)));
    }
    let mut config = ContainerConfig::default();
    changes::apply(&mut config, params.all("changes")).map_err(ApiError::bad)?;
    let (architecture, variant) = platform.map(|p| (p.architecture, p.variant)).unwrap_or_default();
    let comment = params.get("message").unwrap_or("Imported from -").to_owned();
    let config = config::of_image(config);
    Ok(Import { config, architecture, variant, comment, name: name(params)? })
}

/// The name for a new image, from `repo` and `tag`.
fn name(params: &Params) -> Result<Option<Reference>, ApiError> {
    let Some(repo) = params.get("repo") else { return Ok(None) };
    let name = Reference::parse(repo)?;
    if name.digest.is_some() {
        return Err(ApiError::bad("cannot import digest reference"));
    }
    Ok(Some(match params.get("tag") {
        Some(tag) => Reference::parse(&format!("{}:{tag}", name.repository))?,
        None => name,
    }))
}
