//! Adds to the previews what the state does not know: the images that tags refer to, and that tasks
//! run.
use crate::{cluster::Cluster, context::ApiContext, error::ApiError};
use futures_util::{StreamExt as _, stream};
use shoal_model::{
    ControlCall,
    previews::{ImageInUse, Preview, Replaces},
};
use std::collections::BTreeMap;

/// Services whose nodes are asked at the same time.
const PARALLEL_QUESTIONS: usize = 8;

/// A preview that comes from the state alone.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) name: String,
    /// `None` for a new service.
    pub(super) service_id: Option<String>,
    pub(super) image: String,
    pub(super) preview: Preview,
    /// If the image only gains a digest: what is replaced if the tasks already run that image.
    pub(super) replaces_without_digest: Option<Replaces>,
}

/// The previews by the services' names.
pub(super) async fn complete(
    ctx: &ApiContext,
    cluster: Option<&Cluster>,
    mut drafts: Vec<Draft>,
) -> Result<BTreeMap<String, Preview>, ApiError> {
    let loaded = loaded_images(ctx, &drafts).await?;
    let mut questions = Vec::new();
    for (draft, id) in drafts.iter_mut().zip(loaded) {
        draft.preview.loaded_image = id;
        questions.extend(cluster.map(|cluster| draft.ask_nodes(cluster)));
    }
    stream::iter(questions).buffer_unordered(PARALLEL_QUESTIONS).collect::<()>().await;
    Ok(drafts.into_iter().map(|draft| (draft.name, draft.preview)).collect())
}

async fn loaded_images(
    ctx: &ApiContext,
    drafts: &[Draft],
) -> Result<Vec<Option<String>>, ApiError> {
    let images = Vec::from_iter(drafts.iter().map(|draft| ImageInUse {
        name: draft.image.clone(),
        running: draft.preview.running_image.clone(),
    }));
    let ids = ctx.swarm.call(ControlCall::FindLoadedImages(images)).await?;
    serde_json::from_str(&ids).map_err(|error| ApiError::internal(error.to_string()))
}

impl Draft {
    async fn ask_nodes(&mut self, cluster: &Cluster) {
        let Some(service) = &self.service_id else { return };
        if let Some(replaces) = self.replaces_without_digest
            && cluster.runs_image(service, &self.image).await
        {
            self.preview.replaces = replaces;
        }
        // The service is older than the managers' copy of its image.
        if let (None, Some(loaded)) = (&self.preview.running_image, &self.preview.loaded_image)
            && cluster.runs_image(service, loaded).await
        {
            self.preview.running_image = Some(loaded.clone());
        }
    }
}
