//! The load balancers of all nodes: each has counters and flows of its own, and a connection is in
//! those of one node only. `top`, `flows` and the web page ask for all of them.
use super::{Cluster, NODE_HEADER, flows::FLOWS};
use crate::{
    api_version::split,
    error::{Answer, ApiError},
    params::Params,
    pass::pass,
};
use axum::{
    Json, Router,
    extract::{FromRequestParts, Request},
    response::IntoResponse,
};
use futures_util::future::join_all;
use serde_json::Value;
use shoal_model::{
    Node, NodeState,
    api::{Balancers, MissingNode, NodeResponses},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

const BALANCER: &str = "/shoal/balancer";
const BALANCERS: &str = "/shoal/balancers";
/// Why a node is not asked.
pub(super) const DOWN: &str = "it is down";
/// Time for a node's state where somebody watches. [`ROUND_TRIPS`] for its connection are added.
const SHORT_WAIT: Duration = Duration::from_secs(2);
const ROUND_TRIPS: u32 = 6;
/// Longest round trip that a node is believed, milliseconds.
const MAX_ROUND_TRIP_MS: u32 = 400;

impl Cluster {
    /// The API of this node. With `all=1`, the load balancers of all nodes answer.
    pub(crate) fn own_routes(self) -> Router {
        Router::new().fallback(move |request: Request| {
            let cluster = self.clone();
            async move { cluster.own(request).await.unwrap_or_else(IntoResponse::into_response) }
        })
    }

    /// Answers a request that is for this node, unless it names another or asks for all load balancers.
    pub(super) async fn own(&self, mut request: Request) -> Answer {
        if let Some(id) = request.headers_mut().remove(NODE_HEADER) {
            return self.at_node(id.to_str().unwrap_or_default(), request).await;
        }
        // For the handlers that ask other nodes.
        request.extensions_mut().insert(self.clone());
        let path = split(request.uri().path()).map_or(request.uri().path(), |(_, bare)| bare);
        if path == BALANCERS {
            let NodeResponses { nodes: balancers, missing } = self.all_in_time(BALANCER).await?;
            return Ok(Json(Balancers { balancers, missing }).into_response());
        }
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
                Ok(state) => {
                    all.push(state);
                    continue;
                }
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

    /// The nodes' answers to a `GET` by their ids, and the nodes that have not answered soon.
    pub(crate) async fn all_in_time(&self, path: &str) -> Result<NodeResponses<Value>, ApiError> {
        let nodes: Vec<Node> = self.ctx.read(|state| state.nodes.values().cloned().collect())?;
        let answers = join_all(nodes.iter().map(|node| self.one_in_time(node, path))).await;
        let mut all = NodeResponses { nodes: BTreeMap::new(), missing: Vec::new() };
        for (node, answer) in nodes.iter().zip(answers) {
            match answer {
                Ok(state) => drop(all.nodes.insert(node.id.clone(), state)),
                Err(reason) => {
                    all.missing.push(MissingNode { node: node.hostname().to_owned(), reason })
                }
            }
        }
        Ok(all)
    }

    /// One node's response, or why it is missing.
    pub(crate) async fn one_in_time(&self, node: &Node, path: &str) -> Result<Value, String> {
        if node.status.state == NodeState::Down {
            return Err(DOWN.to_owned());
        }
        let round_trip = node.description.as_ref().map_or(0, |said| said.round_trip_ms);
        let round_trip = Duration::from_millis(round_trip.min(MAX_ROUND_TRIP_MS).into());
        match timeout(SHORT_WAIT + round_trip * ROUND_TRIPS, self.ask(node, path)).await {
            Ok(answer) => answer.map_err(|error| error.message),
            Err(_) => Err("it has not responded in time".to_owned()),
        }
    }
}
