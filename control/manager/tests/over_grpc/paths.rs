//! How the leader makes nodes probe their paths.

use crate::support::*;
use shoal_model::NodeState;
use shoal_rpc::{PathReport, manager_message::Kind};
use std::time::Duration;
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;

/// The node listens nowhere, like one that managers cannot reach.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_session_is_asked_in_it() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    let addr = manager.listening();
    let node = join(addr, &worker_token(&manager)).await.unwrap();
    let (id, absent) = (node.identity().node_id.clone(), manager.certificate());
    let mut client = dispatcher(addr, &node).await;
    let (to_manager, outgoing) = mpsc::channel(1);
    to_manager.send(hello(node.identity())).await.unwrap();
    let mut session = client.session(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    let mut next = async || {
        let message = timeout(Duration::from_secs(20), session.message()).await.unwrap();
        message.unwrap().unwrap().kind.unwrap()
    };
    while !matches!(next().await, Kind::Assignment(_)) {}
    wait_until(&manager, "ready", |s| s.nodes[&id].status.state == NodeState::Ready).await;

    let control = manager.control();
    let probing = tokio::spawn(async move { control.probe_paths().await });
    let asked = loop {
        if let Kind::ProbePaths(asked) = next().await {
            break asked;
        }
    };
    let overlay = br#"{"Node":"alpha","MTU":1420,"Peers":[]}"#.to_vec();
    client.report_paths(PathReport { id: asked.id, overlay, error: String::new() }).await.unwrap();
    let paths = probing.await.unwrap().unwrap();
    assert_eq!((paths[&id].node.as_str(), paths[&id].mtu), ("alpha", 1_420));
    let absent = &absent.identity().node_id;
    assert_eq!(paths[absent].error, format!("node {absent} is not available"));
    manager.shutdown().await;
}
