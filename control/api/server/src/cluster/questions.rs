//! What handlers of a manager ask other nodes.
use super::{Cluster, forward::refusal};
use crate::{error::ApiError, params};
use axum::{
    body::Body,
    extract::Request,
    http::{StatusCode, header::CONTENT_TYPE},
};
use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::{Value, json};
use shoal_common::spawn_blocking;
use shoal_model::{Node, NodeState, TaskState};
use std::{collections::BTreeSet, time::Duration};

impl Cluster {
    /// The answer of the node with this host name to a `GET`.
    pub(crate) async fn get_at(&self, hostname: &str, path: &str) -> Result<Value, ApiError> {
        let nodes = self.nodes()?;
        let node = nodes.iter().find(|node| node.hostname() == hostname);
        let node = node.ok_or_else(|| ApiError::not_found(format!("no ready node {hostname}")))?;
        self.ask(node, path).await
    }

    /// Whether a service has tasks, and all of them run the image with this name. False if a node
    /// does not answer.
    pub(crate) async fn runs_image(&self, service: &str, image: &str) -> bool {
        let on = self.ctx.read(|state| {
            let wanted =
                state.tasks_of_service(service).filter(|t| t.desired <= TaskState::Running);
            let ids: BTreeSet<&String> = wanted.filter_map(|task| task.node_id.as_ref()).collect();
            ids.into_iter().filter_map(|id| state.nodes.get(id)).cloned().collect::<Vec<Node>>()
        });
        let on = on.unwrap_or_default();
        let filters = json!({ "label": [format!("com.docker.swarm.service.id={service}")] });
        let filters: String =
            form_urlencoded::byte_serialize(filters.to_string().as_bytes()).collect();
        let (list, inspect) =
            (&format!("/containers/json?filters={filters}"), &format!("/images/{image}/json"));
        // A node that got an image from another one may not know its digest.
        let own = self.ctx.images.clone();
        let name = image.to_owned();
        let own = spawn_blocking(move || own.resolve(&name).ok().map(|i| i.id)).await;
        let own = &own.ok().flatten();
        let runs = join_all(on.iter().map(|node| async move {
            let there = self.ask(node, inspect).await.unwrap_or_default();
            let id = there["Id"].as_str().or(own.as_deref())?;
            let containers = self.ask(node, list).await.ok()?;
            containers.as_array()?.iter().all(|one| one["ImageID"] == id).then_some(())
        }));
        !on.is_empty() && runs.await.iter().all(Option::is_some)
    }

    /// The answers of some nodes to a `GET`. Those that are down are not asked.
    #[shoal_common::boxed]
    pub async fn get_each(&self, nodes: &[Node], path: &str) -> Vec<Result<Value, ApiError>> {
        let answers = nodes.iter().map(|node| async move {
            if node.status.state == NodeState::Down {
                let text = format!("node {} is down", node.hostname());
                return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text));
            }
            self.ask(node, path).await
        });
        join_all(answers).await
    }

    /// `POST` without a body at some nodes, for work that has its own time limits.
    pub(crate) async fn post_each(&self, nodes: &[Node], path: &str) -> Vec<Result<(), ApiError>> {
        let posts = nodes.iter().map(|node| async move {
            let request = Request::post(path)
                .body(Body::empty())
                .map_err(|e| ApiError::bad(e.to_string()))?;
            let (head, body) = self.forward(node, request).await?.into_parts();
            let body = params::bytes(params::buffer(body).await).await?;
            if head.status.is_success() { Ok(()) } else { Err(refusal(&head, &body)) }
        });
        join_all(posts).await
    }

    /// `POST` with JSON at one node. Returns the body of its response.
    pub(crate) async fn post_at(
        &self,
        node: &Node,
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, ApiError> {
        let request =
            Request::post(path).header(CONTENT_TYPE, "application/json").body(body.into());
        self.send_to(node, request.map_err(|error| ApiError::bad(error.to_string()))?, limit).await
    }

    /// The body of one node's response to a request.
    pub(crate) async fn send_to(
        &self,
        node: &Node,
        request: Request,
        limit: Duration,
    ) -> Result<Bytes, ApiError> {
        let unavailable = |why: &str| {
            ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("node {} {why}", node.hostname()),
            )
        };
        if node.status.state == NodeState::Down {
            return Err(unavailable("is down"));
        }
        let exchange = async {
            let (head, body) = self.forward(node, request).await?.into_parts();
            let body = params::bytes(body).await?;
            if !head.status.is_success() {
                return Err(refusal(&head, &body));
            }
            Ok(body)
        };
        tokio::time::timeout(limit, exchange).await.map_err(|_| unavailable("does not respond"))?
    }
}
