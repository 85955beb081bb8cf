//! Images that no registry has: the layers that this node lacks, and copies on other managers. Not part
//! of Docker's API.
use super::{
    done,
    images::blocking,
    methods::{get, post},
    ok,
};
use crate::{
    cluster::{Cluster, NodeApis},
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
};
use axum::{
    Extension, Router,
    body::Body,
    extract::{Path, State},
};
use serde_json::json;
use shoal_images::{ImageError, Reference};
use shoal_model::{ControlError, ErrorKind, Node, NodeState, api::ImageCopies};
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// With two more managers, each majority of up to five has a copy.
const COPIES: usize = 2;
/// The leader learns of a new image a moment after its node has it.
const ATTEMPTS: u32 = 50;
const PAUSE: Duration = Duration::from_millis(100);
const FETCHES: &str = "/shoal/image-fetches";

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/layers/missing", post(missing))
        .route("/shoal/image-copies/{*name}", post(copy))
        .route("/shoal/image-presence/{*name}", get(is_present))
        .route(&format!("{FETCHES}/{{*name}}"), post(fetch))
}

/// Takes and returns lists of diff ids. An archive for `POST /images/load` may leave out the others.
async fn missing(State(ctx): State<ApiContext>, body: Body) -> Answer {
    let mut layers: Vec<String> = params::json(body).await?;
    let lacking = blocking(&ctx, move |images| {
        layers.retain(|layer| !images.has_layer(layer));
        Ok(layers)
    });
    Ok(ok(json!(lacking.await?)))
}

/// Whether this node, or another one that responds, has an image.
async fn is_present(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    Path(name): Path<String>,
) -> Answer {
    // The name becomes part of a path.
    Reference::parse(&name)?;
    let path = format!("/images/{name}/json");
    let is_here = blocking(&ctx, move |images| Ok(images.resolve(&name).is_ok())).await?;
    let Some(cluster) = cluster.filter(|_| !is_here) else { return Ok(ok(json!(is_here))) };
    let nodes = ctx.read(|state| Vec::from_iter(state.nodes.values().cloned()))?;
    let responses = cluster.get_each(&nodes, &path).await;
    Ok(ok(json!(responses.iter().any(Result::is_ok))))
}

async fn copy(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    Path(name): Path<String>,
) -> Answer {
    let name = Reference::parse(&name)?.familiar();
    let wanted = name.clone();
    let id = blocking(&ctx, move |images| images.resolve(&wanted)).await?.id;
    let membership = ctx.swarm.info();
    let Some(Extension(cluster)) = cluster.filter(|_| !membership.node_id.is_empty()) else {
        return Ok(ok(json!(ImageCopies { nodes: Vec::new(), warnings: Vec::new() })));
    };
    let is_other =
        |node: &&Node| node.id != membership.node_id && node.status.state == NodeState::Ready;
    let others =
        ctx.read(|state| Vec::from_iter(state.managers().filter(is_other).take(COPIES).cloned()))?;
    let (mut nodes, mut warnings) = (Vec::new(), Vec::new());
    let results = cluster.post_each(&others, &format!("{FETCHES}/{name}?id={id}")).await;
    for (node, result) in others.iter().map(Node::hostname).zip(results) {
        match result {
            Ok(()) => nodes.push(node.to_owned()),
            Err(error) => warnings.push(format!("{node}: {error}")),
        }
    }
    Ok(ok(json!(ImageCopies { nodes, warnings })))
}

/// Makes another node fetch an image from the nodes that have it.
///
/// # Errors
/// If the node is unreachable, or cannot get or store the image.
#[shoal_common::boxed]
pub async fn request_image_copy(
    ctx: ApiContext,
    nodes: Arc<dyn NodeApis>,
    node: Node,
    name: Reference,
) -> Result<(), ControlError> {
    let cluster = Cluster::new(ctx, nodes, Router::new());
    let results = cluster.post_each(&[node], &format!("{FETCHES}/{}", name.stored())).await;
    let result: Result<(), ApiError> = results.into_iter().collect();
    result.map_err(|error| ControlError::new(ErrorKind::Unavailable, error.to_string()))
}

/// With `id`, the name stands for that image afterwards.
async fn fetch(State(ctx): State<ApiContext>, Path(name): Path<String>, params: Params) -> Answer {
    let (name, id) = (Reference::parse(&name)?, params.get("id").map(str::to_owned));
    let (familiar, local) = (name.familiar(), id.clone().unwrap_or_else(|| name.familiar()));
    let sought = local.clone();
    let mut is_here = blocking(&ctx, move |images| Ok(images.resolve(&sought).is_ok())).await?;
    for attempt in 0..if id.is_some() { ATTEMPTS } else { 1 } {
        if !is_here {
            sleep(PAUSE * attempt.min(1)).await;
            is_here = ctx.image_source.fetch(name.clone(), id.clone()).await?;
        }
    }
    if !is_here {
        return Err(ApiError::from(ImageError::NotFound { reference: familiar }));
    }
    let named = blocking(&ctx, move |images| {
        id.map_or(Ok(()), |_| images.tag(&local, &familiar))?;
        // The copy is promised to outlast a power cut.
        images.sync()
    });
    named.await.map(|()| done())
}
