//! Removes containers that do not run.
use super::{ok, views};
use crate::{
    context::ApiContext,
    convert::containers::{TASK_LABEL, is_active},
    error::{Answer, ApiError},
    events::{Event, now},
    filters::PruneFilter,
    params::Params,
};
use axum::{Extension, extract::State};
use serde_json::json;
use shoal_containers::ContainerState;
use shoal_model::Timestamp;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Held during a prune. An extension of every request.
#[derive(Clone, Default)]
pub(in crate::routes) struct Pruning(Arc<Mutex<()>>);

pub(super) async fn prune(
    State(ctx): State<ApiContext>,
    Extension(pruning): Extension<Pruning>,
    params: Params,
) -> Answer {
    let filter = PruneFilter::parse(params.get("filters"), now())?;
    let running = |_| ApiError::conflict("a prune operation is already running");
    let _alone = pruning.0.try_lock().map_err(running)?;
    let (mut deleted, mut reclaimed) = (Vec::new(), 0_u64);
    for container in views(&ctx, ctx.runtime.list()).await? {
        let created = container.info.created.timestamp_nanos_opt().unwrap_or(0);
        let labels = container.labels();
        let label = |name: &str| labels.get(name).copied();
        // A prepared task waits for its predecessor, or for its restart delay.
        let is_prepared =
            container.info.state == ContainerState::Created && label(TASK_LABEL).is_some();
        if is_prepared || is_active(&container.info) || !filter.selects(Timestamp(created), label) {
            continue;
        }
        let id = &container.info.id;
        // Only for the sum: a container whose size is unknown is removed, too.
        let written = ctx.runtime.sizes(id).await.map_or(0, |sizes| sizes.rw);
        match ctx.containers.remove(id, false, false).await {
            Ok(()) => {
                reclaimed += u64::try_from(written).unwrap_or(0);
                deleted.push(id.clone());
            }
            Err(e) => {
                // It may have been started or removed in the meantime.
                let error = ApiError::from(e);
                tracing::warn!(container = id, %error, "a container was not pruned");
            }
        }
    }
    ctx.events.publish(Event::pruned("container", reclaimed));
    let deleted = Some(deleted).filter(|deleted| !deleted.is_empty());
    Ok(ok(json!({ "ContainersDeleted": deleted, "SpaceReclaimed": reclaimed })))
}
