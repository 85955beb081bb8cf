//! Sends requests to other nodes.
use super::{Cluster, NodeAnswer, split};
use crate::{
    error::{Answer, ApiError},
    pass::pass,
};
use axum::{
    body::{Body, Bytes, to_bytes},
    extract::Request,
    http::{Extensions, HeaderValue, Response, StatusCode, Version, header, response::Parts},
};
use hyper::upgrade;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use shoal_common::{http1, spawn};
use shoal_model::{ERROR_HEADER, Node, ReceivedError};
use std::{fmt::Display, time::Duration};
use tokio::{io::copy_bidirectional, time::timeout};

/// Time for a node's answer to a question that all nodes get.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// Maximum answer to such a question, bytes: a list of some ten thousand containers.
const MAX_ANSWER: usize = 64 << 20;

impl Cluster {
    /// `GET` at a node, for an answer in JSON.
    pub(super) async fn ask(&self, node: &Node, path: &str) -> NodeAnswer {
        in_time(node, self.json(node, path)).await
    }

    /// `GET` at a node. The response has begun, and may be a stream.
    pub(super) async fn open(&self, node: &Node, path: &str) -> Answer {
        let request = Request::get(path).body(Body::empty());
        let request = request.map_err(|e| ApiError::bad(e.to_string()))?;
        in_time(node, self.forward(node, request)).await
    }

    /// `GET` at a node, even one that counts as down. A larger or slower response is an error.
    #[shoal_common::boxed]
    pub async fn get_limited(
        &self,
        node: &Node,
        path: &str,
        max_bytes: usize,
        limit: Duration,
    ) -> Result<Response<Bytes>, ApiError> {
        let request = Request::get(path).body(Body::empty());
        let request = request.map_err(|e| ApiError::bad(e.to_string()))?;
        let exchange = async {
            let (parts, body) = self.forward(node, request).await?.into_parts();
            let body = to_bytes(body, max_bytes).await.map_err(|e| failure(node, e))?;
            Ok::<_, ApiError>(Response::from_parts(parts, body))
        };
        let response = timeout(limit, exchange).await;
        response.map_err(|_| failure(node, format!("nothing within {} s", limit.as_secs())))?
    }

    async fn json(&self, node: &Node, path: &str) -> NodeAnswer {
        let response = self.open(node, path).await?;
        let (head, body) = response.into_parts();
        let body = to_bytes(body, MAX_ANSWER).await.map_err(|e| failure(node, e))?;
        if head.status != StatusCode::OK {
            return Err(refusal(&head, &body));
        }
        serde_json::from_slice(&body).map_err(|e| failure(node, e))
    }

    /// Sends a request to a node, and returns its response. A hijacked connection is passed on.
    pub(crate) async fn forward(&self, node: &Node, mut request: Request) -> Answer {
        if node.id == self.ctx.swarm.info().node_id {
            return Ok(pass(self.own.clone(), request).await);
        }
        let connection = if is_bulk(request.uri().path()) {
            self.nodes.connect_for_bulk(node).await
        } else {
            self.nodes.connect(node).await
        };
        let connection = connection.map_err(|e| failure(node, e))?;
        let client = upgrade::on(&mut request);
        *request.extensions_mut() = Extensions::new();
        *request.version_mut() = Version::HTTP_11;
        request.headers_mut().entry(header::HOST).or_insert(HeaderValue::from_static("node"));
        let mut sender = http1::open::<_, Body>(connection).await.map_err(|e| failure(node, e))?;
        let mut response = sender.send_request(request).await.map_err(|e| failure(node, e))?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let server = upgrade::on(&mut response);
            spawn(async move {
                if let (Ok(client), Ok(server)) = tokio::join!(client, server) {
                    let (mut client, mut server) = (TokioIo::new(client), TokioIo::new(server));
                    // Fails if either side has left, which is the end of the other one as well.
                    let _ = copy_bidirectional(&mut client, &mut server).await;
                }
            });
        } else {
            response.headers_mut().remove(header::CONNECTION);
            response.headers_mut().remove(header::TRANSFER_ENCODING);
        }
        Ok(response.map(Body::new))
    }
}

/// The error in another node's response.
pub(super) fn refusal(head: &Parts, body: &[u8]) -> ApiError {
    let body = serde_json::from_slice::<Value>(body).unwrap_or_default();
    let message = body["message"].as_str().unwrap_or(head.status.as_str());
    let received = ReceivedError {
        status: head.status.as_u16(),
        stated_code: head.headers.get(ERROR_HEADER).and_then(|code| code.to_str().ok()),
        message,
    };
    ApiError::new(head.status, message).with_code(received.code())
}

/// Whether a request carries a volume or images, as in a backup or a restore.
fn is_bulk(path: &str) -> bool {
    let path = split(path).map_or(path, |(_, bare)| bare);
    path == "/images/get" || path.starts_with("/shoal/volumes/") && path.ends_with("/archive")
}

/// Waits for a node at most [`TIME_LIMIT`].
async fn in_time<T>(
    node: &Node,
    answer: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    match timeout(TIME_LIMIT, answer).await {
        Ok(answer) => answer,
        Err(_) => Err(failure(node, format!("nothing within {} s", TIME_LIMIT.as_secs()))),
    }
}

fn failure(node: &Node, reason: impl Display) -> ApiError {
    let text = format!("node {} does not respond: {reason}", node.hostname());
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_archives_of_volumes_and_images_are_bulk() {
        for path in
            ["/shoal/volumes/a/archive", "/v1.47/shoal/volumes/a/set/archive", "/images/get"]
        {
            assert!(is_bulk(path), "{path}");
        }
        for path in ["/shoal/volumes/a/set", "/containers/a/archive", "/exec/a/start"] {
            assert!(!is_bulk(path), "{path}");
        }
    }
}
