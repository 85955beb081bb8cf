//! What a prune may remove: only what the cluster has just confirmed that no service needs.
use crate::context::ApiContext;
use serde_json::{Value, json};
use shoal_images::Image;
use shoal_model::Holdings;
use shoal_volumes::VolumeInfo;

#[derive(Default)]
pub(super) struct Unneeded {
    pub(super) names: Holdings,
    /// Why everything counts as needed. It is not an error, so that `system prune` continues with
    /// the build cache.
    pub(super) warning: Option<String>,
}

impl Unneeded {
    pub(super) async fn among_volumes(ctx: &ApiContext, volumes: &[VolumeInfo]) -> Unneeded {
        let unused = volumes.iter().filter(|volume| volume.containers == 0);
        let volumes = unused.map(|volume| volume.name.clone()).collect();
        Unneeded::find(ctx, Holdings { volumes, ..Holdings::default() }, "volumes").await
    }

    pub(super) async fn among_images(ctx: &ApiContext, images: &[Image]) -> Unneeded {
        let images = images.iter().flat_map(id_and_names).cloned().collect();
        Unneeded::find(ctx, Holdings { images, ..Holdings::default() }, "images").await
    }

    async fn find(ctx: &ApiContext, held: Holdings, kind: &str) -> Unneeded {
        if held == Holdings::default() {
            return Unneeded::default();
        }
        match ctx.swarm.find_unneeded(held).await {
            Ok(names) => Unneeded { names, warning: None },
            Err(error) => {
                let warning = format!(
                    "all {kind} count as in use, because this node cannot ask the leader which \
                     ones services need: {error}"
                );
                tracing::warn!("{warning}");
                Unneeded { warning: Some(warning), ..Unneeded::default() }
            }
        }
    }
}

pub(super) fn id_and_names(image: &Image) -> impl Iterator<Item = &String> {
    image.repo_tags.iter().chain(&image.repo_digests).chain([&image.id])
}

pub(super) fn with_warning(mut response: Value, warning: Option<String>) -> Value {
    if let Some(warning) = warning {
        response["Warnings"] = json!([warning]);
    }
    response
}
