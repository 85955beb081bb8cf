//! Events of all nodes in one stream.
//!
//! This manager has the events of the cluster, and each node those of its own objects. One task per
//! client follows the nodes, and one task per node copies its events. They end when the client has
//! left.
use super::{Cluster, containers::NODE_LABEL};
use crate::{error::Answer, events::EventFilter, params::Params, pass::pass};
use axum::{
    body::{Body, Bytes},
    extract::{FromRequestParts, Request},
    http::StatusCode,
    response::Response,
};
use bytes::BytesMut;
use form_urlencoded::Serializer;
use futures_util::{StreamExt, future::join_all, stream::unfold};
use serde_json::{Map, Value, json};
use shoal_common::spawn;
use shoal_model::Node;
use std::{collections::BTreeMap, time::Duration};
use tokio::{sync::mpsc, task::JoinHandle, time::sleep};

/// Events of all nodes that wait for the client. Then the nodes wait, too.
const MAX_QUEUED: usize = 256;
/// Interval at which nodes are searched that have joined or returned.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Sender = mpsc::Sender<Result<Bytes, axum::Error>>;

impl Cluster {
    pub(super) async fn events(&self, request: Request) -> Answer {
        let (mut parts, body) = request.into_parts();
        let params = Params::from_request_parts(&mut parts, &()).await?;
        let path = parts.uri.path().to_owned();
        let response = pass(self.own.clone(), Request::from_parts(parts, body)).await;
        if response.status() != StatusCode::OK
            || !EventFilter::new(params.get("filters"), None, None)?.includes_local()
        {
            return Ok(response);
        }
        let first = format!("{path}?{}", query(&params, &["since", "until"]));
        let later =
            params.get("until").is_none().then(|| format!("{path}?{}", query(&params, &[])));
        Ok(self.with_other_nodes(response, &first, later).await)
    }

    /// Adds the lines of the other nodes to a stream of this node's: the answers to the path
    /// `first`, and to `later` at nodes that join or return.
    async fn with_other_nodes(
        &self,
        response: Response,
        first: &str,
        later: Option<String>,
    ) -> Response {
        let (events, received) = mpsc::channel(MAX_QUEUED);
        let mut follower = Follower { cluster: self.clone(), events, tasks: BTreeMap::new() };
        // Clients act when the response begins, and want the events of what they do.
        follower.follow(first).await;
        let (head, own) = response.into_parts();
        let (name, events) = (self.ctx.daemon.hostname.clone(), follower.events.clone());
        spawn(async move {
            if let Some(error) = copy(&name, own, &events).await {
                // Fails if the client has left.
                let _ = events.send(Err(error)).await;
            }
        });
        if let Some(later) = later {
            spawn(follower.run(later));
        }
        let stream = unfold(received, |mut received| async move {
            received.recv().await.map(|event| (event, received))
        });
        Response::from_parts(head, Body::from_stream(stream))
    }

    fn other_nodes(&self) -> Vec<Node> {
        let own = self.ctx.swarm.info().node_id;
        // Fails if this node is not a manager any more. Then no further nodes are followed.
        let nodes = self.nodes().unwrap_or_default();
        nodes.into_iter().filter(|node| node.id != own).collect()
    }
}

/// Follows the other nodes for one client.
struct Follower {
    cluster: Cluster,
    events: Sender,
    /// The tasks that copy events, by node id.
    tasks: BTreeMap<String, JoinHandle<()>>,
}

impl Follower {
    /// Requests the events of all nodes that are not followed yet. Nodes that do not answer are left
    /// out.
    async fn follow(&mut self, path: &str) {
        self.tasks.retain(|_, task| !task.is_finished());
        let mut nodes = self.cluster.other_nodes();
        nodes.retain(|node| !self.tasks.contains_key(&node.id));
        let answers = join_all(nodes.iter().map(|node| self.cluster.open(node, path))).await;
        for (node, answer) in nodes.iter().zip(answers) {
            let name = node.hostname().to_owned();
            match answer {
                Ok(response) if response.status() == StatusCode::OK => {
                    let events = self.events.clone();
                    let copied =
                        async move { drop(copy(&name, response.into_body(), &events).await) };
                    self.tasks.insert(node.id.clone(), spawn(copied));
                }
                Ok(response) => {
                    tracing::debug!(node = name, status = %response.status(), "no events of a node");
                }
                Err(error) => tracing::debug!(node = name, %error, "no events of a node"),
            }
        }
    }

    /// Follows nodes that join or return, until the client has left.
    async fn run(mut self, path: String) {
        loop {
            tokio::select! {
                () = sleep(CHECK_INTERVAL) => {}
                () = self.events.closed() => return,
            }
            self.follow(&path).await;
        }
    }
}

/// Copies a node's events until the client has left, or the node. Returns the node's error.
async fn copy(node: &str, from: Body, to: &Sender) -> Option<axum::Error> {
    copy_lines(from, to, |line| with_node(line, node)).await
}

/// The same for any lines, which `change` makes the client's.
pub(super) async fn copy_lines(
    from: Body,
    to: &Sender,
    change: impl Fn(&[u8]) -> Bytes,
) -> Option<axum::Error> {
    let (mut from, mut rest) = (from.into_data_stream(), BytesMut::new());
    loop {
        let received = tokio::select! {
            received = from.next() => received?,
            () = to.closed() => return None,
        };
        match received {
            Ok(bytes) => rest.extend_from_slice(&bytes),
            Err(error) => return Some(error),
        }
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            let line = rest.split_to(end + 1);
            if to.send(Ok(change(&line))).await.is_err() {
                return None;
            }
        }
    }
}

/// Adds the node to the attributes of an event of its own objects.
fn with_node(line: &[u8], node: &str) -> Bytes {
    let Ok(mut event) = serde_json::from_slice::<Value>(line) else {
        return Bytes::copy_from_slice(line);
    };
    if event["scope"] == "local" {
        event["Actor"]["Attributes"][NODE_LABEL] = node.into();
    }
    Bytes::from(format!("{event}\n"))
}

/// The query for other nodes, with some of the client's parameters.
fn query(params: &Params, keys: &[&str]) -> String {
    let mut query = Serializer::new(String::new());
    for key in keys {
        if let Some(value) = params.get(key) {
            query.append_pair(key, value);
        }
    }
    query.append_pair("filters", &local(params.get("filters").unwrap_or("{}")));
    query.finish()
}

/// Restricts filters to the events of a node's own objects. Keeps the form in which the client has
/// sent them.
fn local(filters: &str) -> String {
    let mut filters: Map<String, Value> = serde_json::from_str(filters).unwrap_or_default();
    let are_lists = filters.values().any(Value::is_array);
    let scope = if are_lists { json!(["local"]) } else { json!({ "local": true }) };
    filters.insert("scope".to_owned(), scope);
    Value::Object(filters).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_nodes_are_asked_for_their_own_events_only() {
        for (given, asked) in [
            ("{}", json!({ "scope": { "local": true } })),
            (
                r#"{"scope":{"local":true,"swarm":true},"type":{"container":true}}"#,
                json!({ "scope": { "local": true }, "type": { "container": true } }),
            ),
            (r#"{"event":["die"]}"#, json!({ "scope": ["local"], "event": ["die"] })),
        ] {
            assert_eq!(serde_json::from_str::<Value>(&local(given)).unwrap(), asked);
            assert!(EventFilter::new(Some(&local(given)), None, None).is_ok());
        }
    }

    #[tokio::test]
    async fn events_are_copied_line_by_line_and_name_their_node() {
        let event = |scope: &str| json!({ "scope": scope, "Actor": { "Attributes": {} } });
        let sent = format!("{}\n{}\n", event("local"), event("swarm"));
        let pieces: Vec<_> =
            sent.as_bytes().chunks(7).map(|b| Ok::<_, axum::Error>(b.to_vec())).collect();
        let body = Body::from_stream(futures_util::stream::iter(pieces));
        let (sender, mut received) = mpsc::channel(2);
        assert!(copy("beta", body, &sender).await.is_none());
        let mut next =
            || -> Value { serde_json::from_slice(&received.try_recv().unwrap().unwrap()).unwrap() };
        assert_eq!(next()["Actor"]["Attributes"], json!({ "shoal.node": "beta" }));
        assert_eq!(next()["Actor"]["Attributes"], json!({}));
    }
}
