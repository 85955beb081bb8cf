//! One endpoint for the containers of all nodes, as the first Docker Swarm had.
//!
//! A manager forwards requests about a container or an exec to its node, over a connection to that
//! node's API. The list of containers is put together from the lists of all nodes, which are asked
//! at the same time, and the stream of events from their streams. Creating a container is refused.
//! All other requests are for the manager itself.
mod balancer;
mod containers;
mod events;
mod flows;
mod forward;
mod questions;
mod reference;
mod target;

use crate::{
    api_version::split,
    context::ApiContext,
    error::{Answer, ApiError},
    params::{self, Params},
};
use axum::{
    Router,
    extract::{FromRequestParts, Request},
    http::StatusCode,
    response::IntoResponse,
};
use containers::ListQuery;
use futures_util::future::join_all;
use reference::Match;
use serde_json::Value;
use shoal_common::boxed;
use shoal_model::{ControlError, Node, NodeState};
use std::{collections::BTreeMap, sync::Arc};
use target::{Object, Target};
use tokio::io::DuplexStream;

/// Has the id of the node whose container or exec a request is about. The path stays Docker's, so that
/// the rules of authorization plugins apply to it.
pub(crate) const NODE_HEADER: &str = "shoal-node";

/// Shoal's own routes that may have that header.
const OF_ONE_NODE: &[&str] =
    &["/shoal/volumes/", "/shoal/guests", "/shoal/ended-logs/", "/images/get"];

/// Connections to the API of the cluster's other nodes.
#[boxed]
pub trait NodeApis: Send + Sync + 'static {
    /// Connects to the API of a node, which expects HTTP/1.1.
    async fn connect(&self, node: &Node) -> Result<DuplexStream, ControlError>;

    /// The same for a large transfer, which may yield to other traffic.
    async fn connect_for_bulk(&self, node: &Node) -> Result<DuplexStream, ControlError>;
}

/// A node's answer in JSON, or why there is none.
type NodeAnswer = Result<Value, ApiError>;

/// The endpoint.
#[derive(Clone)]
pub struct Cluster {
    ctx: ApiContext,
    nodes: Arc<dyn NodeApis>,
    /// The API of this node.
    own: Router,
}

impl Cluster {
    pub(crate) fn new(ctx: ApiContext, nodes: Arc<dyn NodeApis>, own: Router) -> Cluster {
        Cluster { ctx, nodes, own }
    }

    pub(crate) fn routes(self) -> Router {
        Router::new().fallback(move |request: Request| {
            let cluster = self.clone();
            async move { cluster.answer(request).await.unwrap_or_else(IntoResponse::into_response) }
        })
    }

    async fn answer(&self, request: Request) -> Answer {
        // Only requests about containers need the cluster's state, which workers do not have.
        let target = Target::of(request.method(), request.uri().path(), &|_| false);
        if target == Target::Own || request.headers().contains_key(NODE_HEADER) {
            return self.own(request).await;
        }
        let nodes = self.nodes()?;
        let is_node = |name: &str| nodes.iter().any(|node| node.hostname() == name);
        let target = Target::of(request.method(), request.uri().path(), &is_node);
        match target {
            Target::Own => self.own(request).await,
            Target::List => self.list(&nodes, request).await,
            Target::Create => {
                // A client that is still writing would see a broken connection.
                drop(params::buffer(request.into_body()).await);
                Err(ApiError::unsupported(
                    "create a service, or connect to one node: creating a container at the \
                     endpoint of all nodes is",
                ))
            }
            Target::Events => self.events(request).await,
            Target::Object(object) => match self.find(&nodes, &object).await {
                Ok(node) => {
                    let inspects = object.is_inspected_by(&request);
                    let response = self.forward(node, object.at_its_node(request)?).await?;
                    match inspects && response.status() == StatusCode::OK {
                        true => containers::with_node(response, node).await,
                        false => Ok(response),
                    }
                }
                Err(refusal) => {
                    // A client that is still writing would see a broken connection.
                    drop(params::buffer(request.into_body()).await);
                    Err(refusal)
                }
            },
        }
    }

    /// Passes a request about a container or an exec on to the node with this id.
    async fn at_node(&self, id: &str, request: Request) -> Answer {
        let target = Target::of(request.method(), request.uri().path(), &|_| false);
        let path = split(request.uri().path()).map_or(request.uri().path(), |(_, bare)| bare);
        let is_of_node = OF_ONE_NODE.iter().any(|prefix| path.starts_with(prefix));
        let refusal = match self.ctx.read(|state| state.nodes.get(id).cloned()) {
            _ if !is_of_node && !matches!(target, Target::Object(_)) => {
                ApiError::bad("the header Shoal-Node is for requests about a container or an exec")
            }
            Ok(Some(node)) if node.status.state == NodeState::Ready => {
                return self.forward(&node, request).await;
            }
            Ok(Some(node)) => {
                let text = format!("node {} is down", node.hostname());
                ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text)
            }
            Ok(None) => ApiError::not_found(format!("node {id} not found")),
            Err(error) => error.into(),
        };
        // A client that is still writing would see a broken connection.
        drop(params::buffer(request.into_body()).await);
        Err(refusal)
    }

    /// The nodes that send heartbeats.
    fn nodes(&self) -> Result<Vec<Node>, ApiError> {
        Ok(self.ctx.read(|state| {
            let nodes = state.nodes.values();
            nodes.filter(|node| node.status.state == NodeState::Ready).cloned().collect()
        })?)
    }

    /// The node that has a container or exec.
    async fn find<'a>(&self, nodes: &'a [Node], object: &Object) -> Result<&'a Node, ApiError> {
        if let Some(name) = &object.node {
            let named = nodes.iter().find(|node| node.hostname() == name);
            return named.ok_or_else(|| ApiError::not_found(format!("node {name} not found")));
        }
        let mut matches = BTreeMap::<Match, Vec<&Node>>::new();
        let mut failure = None;
        for (node, answer) in nodes.iter().zip(self.ask_all(nodes, &object.inspection).await) {
            match answer {
                Ok(found) => {
                    matches.entry(Match::of(&object.reference, &found)).or_default().push(node);
                }
                Err(error) if error.status == StatusCode::NOT_FOUND => {}
                Err(error) => failure = Some(error),
            }
        }
        let having = matches.into_values().next().unwrap_or_default();
        match (&having[..], failure) {
            ([node], _) => Ok(*node),
            ([], None) => Err(ApiError::not_found(object.missing())),
            // It may be on the node that has not answered.
            ([], Some(failure)) => Err(failure),
            (several, _) => {
                let names: Vec<&str> = several.iter().map(|node| node.hostname()).collect();
                let (reference, names) = (&object.reference, names.join(", "));
                let text = format!("{reference} is on several nodes ({names}): name it NODE/NAME");
                Err(ApiError::bad(text))
            }
        }
    }

    /// `GET` at all nodes. The answers are in the nodes' order.
    async fn ask_all(&self, nodes: &[Node], path: &str) -> Vec<NodeAnswer> {
        join_all(nodes.iter().map(|node| self.ask(node, path))).await
    }

    /// The containers of all nodes. Nodes that do not answer are left out.
    async fn list(&self, nodes: &[Node], request: Request) -> Answer {
        let (mut parts, _) = request.into_parts();
        let params = Params::from_request_parts(&mut parts, &()).await?;
        let query = ListQuery::parse(&params)?;
        let asked: Vec<Node> = nodes.iter().filter(|node| query.includes(node)).cloned().collect();
        let path = format!("{}?{}", parts.uri.path(), query.for_nodes());
        let mut all = Vec::new();
        for (node, answer) in asked.iter().zip(self.ask_all(&asked, &path).await) {
            let error = match answer {
                Ok(Value::Array(found)) => {
                    all.extend(found.into_iter().map(|container| containers::of(node, container)));
                    continue;
                }
                // All nodes refuse an invalid filter.
                Err(error) if error.status == StatusCode::BAD_REQUEST => return Err(error),
                Ok(_) => ApiError::internal("the response is not a list"),
                Err(error) => error,
            };
            tracing::warn!(node = node.hostname(), %error, "a node's containers are missing from the list");
        }
        Ok(query.finish(all))
    }
}
