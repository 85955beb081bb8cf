//! Containers of several nodes in one list, and where each one is. Pure, but for reading a body.
use crate::{
    error::{Answer, ApiError},
    params::Params,
};
use axum::{
    Json,
    body::to_bytes,
    response::{IntoResponse, Response},
};
use form_urlencoded::Serializer;
use serde_json::{Map, Value, json};
pub(super) use shoal_labels::NODE as NODE_LABEL;
use shoal_model::Node;
use std::cmp::Reverse;

/// Parameters that nodes get as they are.
const PASSED: [&str; 5] = ["all", "size", "limit", "since", "before"];
/// Maximum description of a container, bytes.
const MAX_DESCRIPTION: usize = 16 << 20;

/// The query of a list.
pub(super) struct ListQuery {
    /// Names or ids of nodes in the filter `node`; empty: all nodes.
    nodes: Vec<String>,
    limit: Option<usize>,
    for_nodes: String,
}

impl ListQuery {
    pub(super) fn parse(params: &Params) -> Result<ListQuery, ApiError> {
        let mut query = Serializer::new(String::new());
        for key in PASSED {
            if let Some(value) = params.get(key) {
                query.append_pair(key, value);
            }
        }
        let mut nodes = Vec::new();
        if let Some(text) = params.get("filters") {
            // Filters that are no object are refused by the nodes.
            let parsed = serde_json::from_str::<Map<String, Value>>(text);
            let text = match parsed {
                Ok(mut filters) => {
                    nodes = filters.remove("node").map(values).unwrap_or_default();
                    Value::Object(filters).to_string()
                }
                Err(_) => text.to_owned(),
            };
            query.append_pair("filters", &text);
        }
        let limit = params.number::<i64>("limit")?.and_then(|limit| usize::try_from(limit).ok());
        let limit = limit.filter(|limit| *limit > 0);
        Ok(ListQuery { nodes, limit, for_nodes: query.finish() })
    }

    /// The query for each node.
    pub(super) fn for_nodes(&self) -> &str {
        &self.for_nodes
    }

    pub(super) fn includes(&self, node: &Node) -> bool {
        let named = |name: &String| *name == node.id || name == node.hostname();
        self.nodes.is_empty() || self.nodes.iter().any(named)
    }

    /// The response with the containers of all nodes, the newest first.
    pub(super) fn finish(&self, mut containers: Vec<Value>) -> Response {
        containers.sort_by_key(|container| Reverse(container["Created"].as_i64()));
        containers.truncate(self.limit.unwrap_or(usize::MAX));
        Json(Value::Array(containers)).into_response()
    }
}

/// The values of a filter, in both forms that clients send.
fn values(filter: Value) -> Vec<String> {
    match filter {
        Value::Object(values) => values.into_iter().map(|(value, _)| value).collect(),
        Value::Array(values) => {
            values.iter().filter_map(Value::as_str).map(str::to_owned).collect()
        }
        _ => Vec::new(),
    }
}

/// A container in a list, with its node in its names and labels. Published ports are at the node's
/// address.
pub(super) fn of(node: &Node, mut container: Value) -> Value {
    let mut items = |key: &str| match container.get_mut(key) {
        Some(Value::Array(items)) => std::mem::take(items),
        _ => Vec::new(),
    };
    let (mut names, mut ports) = (items("Names"), items("Ports"));
    for name in &mut names {
        let own = name.as_str().unwrap_or_default().trim_start_matches('/');
        *name = format!("/{}/{own}", node.hostname()).into();
    }
    for ip in ports.iter_mut().filter_map(|port| port.get_mut("IP")) {
        if matches!(ip.as_str(), Some("0.0.0.0" | "::")) {
            *ip = address(node).into();
        }
    }
    if let Value::Object(container) = &mut container {
        container.insert("Names".to_owned(), names.into());
        container.insert("Ports".to_owned(), ports.into());
        let labels = container.entry("Labels").or_insert(Value::Null);
        if labels.is_null() {
            *labels = json!({});
        }
        if let Value::Object(labels) = labels {
            labels.insert(NODE_LABEL.to_owned(), node.hostname().into());
        }
    }
    container
}

/// Adds the node to the description of a container.
pub(super) async fn with_node(response: Response, node: &Node) -> Answer {
    let body = to_bytes(response.into_body(), MAX_DESCRIPTION).await;
    let body = body.map_err(|e| ApiError::internal(e.to_string()))?;
    let mut container: Map<String, Value> =
        serde_json::from_slice(&body).map_err(|e| ApiError::internal(e.to_string()))?;
    let shown = json!({ "ID": node.id, "Name": node.hostname(), "IP": address(node) });
    container.insert("Node".to_owned(), shown);
    Ok(Json(container).into_response())
}

fn address(node: &Node) -> String {
    let known = node.description.as_ref().and_then(|description| description.control_addr);
    known.map_or_else(|| node.status.addr.clone(), |address| address.ip().to_string())
}
