//! What tasks use: those of this node, and those of a service on all nodes. Not part of Docker's API.
use super::{methods::get, ok};
use crate::{
    cluster::Cluster,
    context::ApiContext,
    error::{Answer, ApiError},
    params::Params,
    task_usage::task_usage,
};
use axum::{
    Extension, Router,
    extract::{Path, State},
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) fn routes() -> Router<ApiContext> {
    Router::new()
        .route("/shoal/usage", get(of_node))
        .route("/shoal/usage/{service}", get(of_service))
}

async fn of_node(State(ctx): State<ApiContext>, params: Params) -> Answer {
    Ok(ok(json!(task_usage(&ctx.runtime, params.get("service")).await)))
}

/// By the ids of its tasks. Those on nodes that do not answer have only their restarts.
async fn of_service(
    State(ctx): State<ApiContext>,
    cluster: Option<Extension<Cluster>>,
    Path(name): Path<String>,
) -> Answer {
    let (mut tasks, mut nodes) = (BTreeMap::new(), BTreeMap::new());
    let id = ctx.read(|state| {
        let service = state.service_named(&name).or_else(|| state.services.get(&name))?;
        for task in state.tasks_of_service(&service.id) {
            tasks.insert(task.id.clone(), json!({ "Restarts": task.restarts }));
            if let Some(node) = task.node_id.as_ref().and_then(|id| state.nodes.get(id)) {
                nodes.entry(node.id.clone()).or_insert_with(|| node.clone());
            }
        }
        Some(service.id.clone())
    })?;
    let id = id.ok_or_else(|| ApiError::not_found(format!("service {name} not found")))?;
    if let Some(cluster) = cluster {
        let (nodes, path) =
            (Vec::from_iter(nodes.into_values()), format!("/shoal/usage?service={id}"));
        for usage in cluster
            .get_each(&nodes, &path)
            .await
            .iter()
            .flatten()
            .filter_map(Value::as_array)
            .flatten()
        {
            if let Some(task) = usage["ID"].as_str().and_then(|id| tasks.get_mut(id)) {
                task["Usage"] = usage.clone();
            }
        }
    }
    Ok(ok(json!(tasks)))
}
