//! The flows of all nodes in one stream.
//!
//! One task for each client copies this node's flows and owns a task for each other node, so that no node
//! waits for another. They end when the client has left, or this node is no manager any more.
use super::{Cluster, balancer::DOWN, events::copy_lines};
use crate::{error::Answer, params::Params, pass::pass};
use axum::{
    body::{Body, Bytes},
    extract::Request,
    http::StatusCode,
    response::Response,
};
use form_urlencoded::Serializer;
use futures_util::stream::unfold;
use serde_json::{Value, json};
use shoal_common::{boxed, spawn};
use shoal_model::{Node, NodeState, api::FlowOrigin};
use std::{collections::BTreeSet, convert::Infallible, time::Duration};
use tokio::{sync::mpsc, task::JoinSet, time::sleep};

pub(super) const FLOWS: &str = "/shoal/flows";
/// Parameters of flows that other nodes get as they are.
const PASSED: [&str; 5] = ["service", "verdict", "port", "protocol", "sample"];
/// Flows of all nodes that wait for the client. Then the nodes wait, and count what they lose.
const MAX_QUEUED: usize = 256;
/// Pause between looks at the nodes, and before a node is asked again.
const PAUSE: Duration = Duration::from_secs(1);

type Sender = mpsc::Sender<Result<Bytes, axum::Error>>;

impl Cluster {
    /// A node that is no manager answers with its own flows.
    pub(super) async fn flows(&self, params: &Params, request: Request) -> Answer {
        let response = pass(self.own.clone(), request).await;
        if response.status() != StatusCode::OK || self.ctx.read(|_| ()).is_err() {
            return Ok(response);
        }
        let (lines, received) = mpsc::channel(MAX_QUEUED);
        let (head, own) = response.into_parts();
        spawn(self.clone().follow_all(own, path(params), lines));
        let stream = unfold(received, |mut received| async move {
            received.recv().await.map(|line| (line, received))
        });
        Ok(Response::from_parts(head, Body::from_stream(stream)))
    }

    async fn follow_all(self, own: Body, path: String, lines: Sender) {
        let (mut tasks, name, to) =
            (JoinSet::new(), self.ctx.daemon.hostname.clone(), lines.clone());
        tasks.spawn(boxed(
            async move { drop(copy_lines(own, &to, |line| seen_at(line, &name)).await) },
        ));
        let mut followed = BTreeSet::from([self.ctx.swarm.info().node_id]);
        while let Ok(ids) = self.ctx.read(|state| state.nodes.keys().cloned().collect::<Vec<_>>()) {
            for id in ids.into_iter().filter(|id| followed.insert(id.clone())) {
                tasks.spawn(boxed(self.clone().follow(id, path.clone(), lines.clone())));
            }
            tokio::select! {
                () = sleep(PAUSE) => {}
                () = lines.closed() => return,
            }
        }
    }

    /// Copies a node's flows while it is a member. A line says when they begin to be missing, and one when
    /// they are back.
    async fn follow(self, id: String, path: String, lines: Sender) {
        let mut is_missing = false;
        while let Some(node) = self.node(&id) {
            let say = async |reason: &str| {
                let node = Some(node.hostname().to_owned());
                let mut line = json!(FlowOrigin { node, missing: Some(reason.to_owned()) });
                // Clients that know only lines about lost flows take it for one.
                line["Lost"] = 0.into();
                // Fails if the client has left.
                let _ = lines.send(Ok(format!("{line}\n").into())).await;
            };
            let copied = async {
                let response = self.open(&node, &path).await.map_err(|error| error.message)?;
                if response.status() != StatusCode::OK {
                    return Err(format!("it responds with {}", response.status()));
                }
                if std::mem::take(&mut is_missing) {
                    say("").await;
                }
                copy_lines(response.into_body(), &lines, |line| seen_at(line, node.hostname()))
                    .await;
                Err::<Infallible, _>("its stream has ended".to_owned())
            };
            let reason = tokio::select! {
                biased;
                () = self.until_down(&id) => DOWN.to_owned(),
                Err(reason) = copied => reason,
            };
            if !std::mem::replace(&mut is_missing, true) {
                say(&reason).await;
            }
            sleep(PAUSE).await;
        }
    }

    /// A host that has lost its power does not end its connections.
    async fn until_down(&self, id: &str) {
        let is_up = |node: &Node| node.status.state != NodeState::Down;
        while self.ctx.read(|state| state.nodes.get(id).is_some_and(is_up)).unwrap_or(false) {
            sleep(PAUSE).await;
        }
    }

    fn node(&self, id: &str) -> Option<Node> {
        self.ctx.read(|state| state.nodes.get(id).cloned()).ok()?
    }
}

/// Adds the node to a line, which is an object in JSON.
fn seen_at(line: &[u8], node: &str) -> Bytes {
    match line.strip_suffix(b"}\n") {
        Some(open) => {
            [open, format!(",\"Node\":{}}}\n", Value::from(node)).as_bytes()].concat().into()
        }
        None => Bytes::copy_from_slice(line),
    }
}

/// The request for the flows of one node.
fn path(params: &Params) -> String {
    let mut query = Serializer::new(String::new());
    for key in PASSED {
        if let Some(value) = params.get(key) {
            query.append_pair(key, value);
        }
    }
    format!("{FLOWS}?{}", query.finish())
}
