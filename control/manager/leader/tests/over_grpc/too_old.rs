//! Nodes that have missed a release.
use crate::support::*;
use shoal_identity::NodeCertificate;
use shoal_manager::Manager;
use shoal_model::{NodeDescription, NodeState, ProtocolLevel};
use shoal_rpc::{Hello, ManagerMessage, agent_message::Kind as ToManager};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

/// Asks for a session at this level, and returns the leader's first response.
async fn ask(
    manager: &Manager,
    node: &NodeCertificate,
    level: ProtocolLevel,
    kind: fn(Hello) -> ToManager,
) -> Result<Option<ManagerMessage>, Status> {
    let Some(ToManager::Hello(mut hello)) = hello(node.identity()).kind else { unreachable!() };
    let description: NodeDescription = serde_json::from_slice(&hello.description).expect("JSON");
    hello.description =
        serde_json::to_vec(&NodeDescription { level, ..description }).expect("JSON");
    let (to_manager, outgoing) = mpsc::channel(1);
    to_manager.send(message(kind(hello))).await.expect("the channel has room");
    let mut client = dispatcher(manager.listening(), node).await;
    client.session(ReceiverStream::new(outgoing)).await?.into_inner().message().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_too_old_is_told_so_and_keeps_its_task_until_it_is_upgraded() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    let node = join(manager.listening(), &worker_token(&manager)).await.unwrap();
    let id = node.identity().node_id.clone();
    let agent = Agent::start(manager.listening(), node.clone()).await;
    let web = manager.control().create_service(service("web", 1, &[])).await.unwrap();
    wait_until(&manager, "the task runs", |state| running(state, &web).len() == 1).await;
    let tasks = || manager.store().read(|state| running(state, &web));
    let before = tasks();
    drop(agent);

    for kind in [ToManager::Hello, ToManager::Follow] {
        let refusal = ask(&manager, &node, ProtocolLevel::new(6), kind).await.unwrap_err();
        assert_eq!(refusal.code(), Code::FailedPrecondition, "{refusal}");
        assert!(refusal.message().contains("install 0.7.0, then 0.8.0"), "{refusal}");
    }
    let refused = manager.store().read(|state| state.nodes[&id].clone());
    assert_eq!(refused.status.state, NodeState::Down);
    assert!(refused.grace.is_some_and(|grace| grace.announced), "{refused:?}");
    assert_eq!(tasks(), before);

    ask(&manager, &node, ProtocolLevel::PREVIOUS, ToManager::Hello).await.unwrap().unwrap();
    let level = manager.store().read(|state| state.nodes[&id].description.clone().unwrap().level);
    assert_eq!(level, ProtocolLevel::PREVIOUS);
    assert_eq!(tasks(), before);
}
