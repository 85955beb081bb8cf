//! Gets the images that a build needs: from this node, from another one, or from their registries.
use crate::{backend::LocalState, context::ApiContext, error::ApiError, routes::images::blocking};
use shoal_build::Base;
use shoal_image_sharing::{ProvideError, Wanted};
use shoal_images::{Image, ImageError, Reference};
use shoal_registry::{Credentials, Platform, Progress, PullRequest};

/// Returns the image in this node's store. `credentials` is awaited only if the image has to be fetched.
pub(super) async fn provide(
    ctx: &ApiContext,
    base: &Base,
    pulls: bool,
    credentials: impl Future<Output = Result<Credentials, ApiError>>,
    report: Progress<'_>,
) -> Result<Image, ApiError> {
    let platform = base.platform.as_deref().map(str::parse::<Platform>).transpose();
    let platform = platform.map_err(ApiError::bad)?;
    let suits = |image: &Image| {
        platform.as_ref().is_none_or(|it| it.takes(&Platform::of_image(&image.config_json)))
    };
    let here = find(ctx, &base.name).await?;
    if let Some(image) = here.as_ref().filter(|image| suits(image) && !pulls) {
        return Ok(image.clone());
    }
    let image = Reference::parse(&base.name)?;
    let credentials = credentials.await?;
    let wanted = Wanted { name: image.clone(), image: None };
    let pull = PullRequest { image, platform: platform.clone(), credentials };
    let pull = async { ctx.puller.pull(&pull, report).await.map(drop) };
    // Nodes give each other only images for their own architecture.
    let asks_nodes = !pulls
        && platform.as_ref().is_none_or(|platform| *platform == Platform::host())
        && ctx.swarm.info().local_state != LocalState::Inactive;
    let provided = match asks_nodes {
        true => ctx.exchange.provide(&wanted, pull).await,
        false => pull.await.map_err(ProvideError::Pull),
    };
    let mismatch = |image: &Image| {
        let (has, wants) = (Platform::of_image(&image.config_json), base.platform.as_deref());
        format!("image {} is for {has}, not for {}", base.name, wants.unwrap_or_default())
    };
    match (provided, here.filter(|image| !suits(image))) {
        (Ok(()), _) => {}
        (Err(ProvideError::Store(error)), _) => return Err(error.into()),
        (Err(ProvideError::Pull(error)), None) => return Err(error.into()),
        (Err(ProvideError::Pull(error)), Some(other)) => {
            return Err(ApiError::bad(format!("{} on this node: {error}", mismatch(&other))));
        }
    }
    match find(ctx, &base.name).await? {
        Some(image) if suits(&image) => Ok(image),
        Some(other) => Err(ApiError::bad(mismatch(&other))),
        None => Err(ImageError::NotFound { reference: base.name.clone() }.into()),
    }
}

async fn find(ctx: &ApiContext, name: &str) -> Result<Option<Image>, ApiError> {
    let name = name.to_owned();
    blocking(ctx, move |images| match images.resolve(&name) {
        Err(ImageError::NotFound { .. }) => Ok(None),
        found => found.map(Some),
    })
    .await
}
