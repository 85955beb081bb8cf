//! How the leader makes nodes probe their paths.

use crate::support::*;
use shoal_common::boxed;
use shoal_model::{NodeDescription, NodeState, Overlay};
use shoal_node_server::{KnownManagers, NodePaths, PeerServer, paths_server};
use shoal_rpc::{Description, Heartbeat, PathReport, agent_message, manager_message::Kind};
use shoal_test_support::PATIENCE;
use std::sync::Arc;
use tokio::{
    net::TcpSocket,
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;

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
    send_heartbeats(to_manager);
    let mut session = client.session(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    let mut next = async || {
        let message = timeout(PATIENCE, session.message()).await.unwrap();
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
    let overlay = br#"{"Node":"alpha","PublicKey":"key","MTU":1420,"Peers":[]}"#.to_vec();
    client
        .report_paths(PathReport { id: asked.id, overlay, ..PathReport::default() })
        .await
        .unwrap();
    let paths = probing.await.unwrap().unwrap();
    assert_eq!((paths[&id].node.as_str(), paths[&id].mtu), ("alpha", 1_420));
    let absent = &absent.identity().node_id;
    assert_eq!(paths[absent].error, format!("node {absent} is not available"));
    manager.shutdown().await;
}

/// A node that knows one manager, by its id.
struct Prober(String);

impl KnownManagers for Prober {
    fn is_manager(&self, node_id: &str) -> bool {
        self.0 == node_id
    }
}

#[boxed]
impl NodePaths for Prober {
    async fn probe(&self) -> Result<Overlay, String> {
        Ok(Overlay { mtu: 1_380, ..Overlay::default() })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_session_is_asked_at_its_server() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    let node = join(manager.listening(), &worker_token(&manager)).await.unwrap();
    let agent = Agent::start(manager.listening(), node.clone()).await;
    let id = agent.id();
    // A bound socket that does not listen keeps other tests from being given the port.
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.set_reuseaddr(true).unwrap();
    reserved.bind(loopback()).unwrap();
    let addr = reserved.local_addr().unwrap();
    let description = NodeDescription { control_addr: Some(addr), ..Default::default() };
    let json = serde_json::to_vec(&description).unwrap();
    let described = message(agent_message::Kind::Description(Description { json }));
    agent.to_manager.send(described).await.unwrap();
    wait_until(&manager, "the node's address", |s| {
        s.nodes[&id].description.as_ref().is_some_and(|d| d.control_addr == Some(addr))
    })
    .await;
    drop(agent);
    wait_until(&manager, "down", |s| s.nodes[&id].status.state == NodeState::Down).await;
    let report = async || manager.probe_paths().await.unwrap().remove(&id).unwrap();
    let error = report().await.error;
    let expected = format!("node {id} is not available: cannot connect to {addr}: ");
    assert!(error.starts_with(&expected), "{error}");

    let prober = Prober(manager.certificate().identity().node_id.clone());
    let (served, mut served_at) = watch::channel(None);
    let server = PeerServer::new(Routes::new(paths_server(Arc::new(prober))), served);
    let certificate = watch::Sender::new(Arc::new(node));
    let serving =
        tokio::spawn(server.serve(addr, addr, Default::default(), certificate.subscribe()));
    timeout(PATIENCE, served_at.wait_for(Option::is_some)).await.unwrap().unwrap();
    assert_eq!(report().await, Overlay { mtu: 1_380, ..Overlay::default() });
    serving.abort();
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_told_that_it_does_not_answer_a_peer() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    let addr = manager.listening();
    let caller = Agent::start(addr, join(addr, &worker_token(&manager)).await.unwrap()).await;
    let idle = join(addr, &worker_token(&manager)).await.unwrap();
    let mut client = dispatcher(addr, &idle).await;
    let (to_manager, outgoing) = mpsc::channel(1);
    to_manager.send(hello(idle.identity())).await.unwrap();
    send_heartbeats(to_manager);
    let mut session = client.session(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    let mut next = async || {
        let message = timeout(PATIENCE, session.message()).await.unwrap();
        message.unwrap().unwrap().kind.unwrap()
    };
    while !matches!(next().await, Kind::Assignment(_)) {}

    let silent_peers = vec![idle.identity().node_id.clone()];
    let heartbeat = Heartbeat { silent_peers, ..Heartbeat::default() };
    caller.to_manager.send(message(agent_message::Kind::Heartbeat(heartbeat))).await.unwrap();
    let expected = [caller.id(), manager.node_id().to_owned()];
    while !matches!(next().await, Kind::CheckTunnels(asked) if asked.nodes == expected) {}
}
