//! The load balancers of all nodes: each has counters and flows of its own, and a connection is in
//! those of one node only. The web page asks for all of them.
use super::{Cluster, refusal};
use crate::{api_version::split, error::Answer, params::Params, pass::pass};
use axum::{
    Json, Router,
    extract::{FromRequestParts, Request},
    http::StatusCode,
    response::IntoResponse,
};
use form_urlencoded::Serializer;
use serde_json::Value;

const BALANCER: &str = "/shoal/balancer";
const FLOWS: &str = "/shoal/flows";
/// Parameters of flows that other nodes get as they are.
const PASSED: [&str; 5] = ["service", "verdict", "port", "protocol", "sample"];

impl Cluster {
    /// The API of this node. With `all=1`, the load balancers of all nodes answer.
    pub(crate) fn own_routes(self) -> Router {
        Router::new().fallback(move |request: Request| {
            let cluster = self.clone();
            async move { cluster.own(request).await.unwrap_or_else(IntoResponse::into_response) }
        })
    }

    /// Answers a request that is for this node, unless it asks for all load balancers.
    pub(super) async fn own(&self, mut request: Request) -> Answer {
        // For the handlers that ask other nodes.
        request.extensions_mut().insert(self.clone());
        let path = split(request.uri().path()).map_or(request.uri().path(), |(_, bare)| bare);
        let (is_balancer, is_flows) = (path == BALANCER, path == FLOWS);
        if !is_balancer && !is_flows {
            return Ok(pass(self.own.clone(), request).await);
        }
        let (mut parts, body) = request.into_parts();
        let params = Params::from_request_parts(&mut parts, &()).await?;
        let request = Request::from_parts(parts, body);
        match params.flag("all") {
            false => Ok(pass(self.own.clone(), request).await),
            true if is_balancer => self.balancers().await,
            true => self.flows(&params, request).await,
        }
    }

    /// A list of the nodes' states. Nodes that do not answer are left out.
    async fn balancers(&self) -> Answer {
        let nodes = self.nodes()?;
        let (mut all, mut failure) = (Vec::new(), None);
        for (node, answer) in nodes.iter().zip(self.ask_all(&nodes, BALANCER).await) {
            let error = match answer {
                Ok((StatusCode::OK, state)) => {
                    all.push(state);
                    continue;
                }
                Ok((status, body)) => refusal(status, &body),
                Err(error) => error,
            };
            tracing::debug!(node = node.hostname(), %error, "a node's load balancer is missing");
            failure = Some(error);
        }
        match failure {
            Some(failure) if all.is_empty() => Err(failure),
            _ => Ok(Json(Value::Array(all)).into_response()),
        }
    }

    /// The flows of all nodes in one stream.
    async fn flows(&self, params: &Params, request: Request) -> Answer {
        let path = flows_path(params);
        let response = pass(self.own.clone(), request).await;
        match response.status() {
            StatusCode::OK => Ok(self.with_other_nodes(response, &path, Some(path.clone())).await),
            _ => Ok(response),
        }
    }
}

/// The request for the flows of one node.
fn flows_path(params: &Params) -> String {
    let mut query = Serializer::new(String::new());
    for key in PASSED {
        if let Some(value) = params.get(key) {
            query.append_pair(key, value);
        }
    }
    format!("{FLOWS}?{}", query.finish())
}
