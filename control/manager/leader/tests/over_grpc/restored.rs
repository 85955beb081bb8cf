//! Managers whose state was restored from a backup, and nodes that remember a newer one.
use crate::support::*;
use shoal_manager::{Manager, Restore};
use shoal_model::{NodeState, State};
use shoal_rpc::{Applied, agent_message::Kind as ToManager, manager_message::Kind as FromManager};
use shoal_test_support::{PATIENCE, until};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_remembers_a_newer_state_gets_generations_it_accepts() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    let node = join(manager.listening(), &worker_token(&manager)).await.unwrap();
    let newest = 17_255;
    let (to_manager, outgoing) = mpsc::channel(64);
    let mut first = hello(node.identity());
    let Some(ToManager::Hello(hello)) = &mut first.kind else { panic!("no hello") };
    hello.generation = newest;
    to_manager.send(first).await.unwrap();
    // This generation is from before the restore.
    let applied = |generation| message(ToManager::Applied(Applied { generation }));
    to_manager.send(applied(newest)).await.unwrap();
    send_heartbeats(to_manager.clone());
    let mut client = dispatcher(manager.listening(), &node).await;
    let mut incoming = client.session(ReceiverStream::new(outgoing)).await.unwrap().into_inner();
    let assignment = async {
        loop {
            if let Some(FromManager::Assignment(part)) =
                incoming.message().await.unwrap().unwrap().kind
            {
                return part;
            }
        }
    };
    let received = timeout(PATIENCE, assignment).await.expect("the node gets no assignment");
    assert!(received.whole && received.generation > newest, "{}", received.generation);
    let id = &node.identity().node_id;
    assert_eq!(manager.applied().get(id).copied().unwrap_or_default(), 0);
    to_manager.send(applied(received.generation)).await.unwrap();
    until("the applied generation is recorded", || {
        manager.applied().get(id).is_some_and(|at| *at > 0)
    })
    .await;
    let (version, ready) =
        manager.store().read(|s| (s.version, s.nodes[id].status.state == NodeState::Ready));
    assert!(ready && manager.applied()[id] <= version);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_is_restored_in_another_directory_from_a_backup_made_while_it_ran() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let manager = init(old.path()).await;
    let token = worker_token(&manager);
    let node = join(manager.listening(), &token).await.unwrap();
    let web = manager.control().create_service(service("web", 0, &[])).await.unwrap();
    let backup = manager.backup().await.unwrap();
    manager.control().create_service(service("later", 0, &[])).await.unwrap();
    let id = manager.node_id().to_owned();
    manager.shutdown().await;

    assert!(!Restore::is_locked(&backup).unwrap());
    let restore = Restore::read(&backup, None).unwrap();
    assert_eq!((restore.node_id(), restore.other_managers().len()), (id.as_str(), 0));
    let certificate = restore.certificate(None).await.unwrap();
    let config = config(new.path(), loopback());
    restore.write(&new.path().join("raft"), config.advertise).await.unwrap();
    let restored = Manager::restart(config, certificate).await.unwrap();
    let names = restored.store().read(|state| {
        state.services.values().map(|service| service.name().to_owned()).collect::<Vec<_>>()
    });
    assert_eq!(names, ["web"]);
    assert!(restored.store().read(|state| state.services.contains_key(&web)));
    // Nodes of the cluster are known by their certificates, and new ones join with the same token.
    let agent = Agent::start(restored.listening(), node).await;
    let ready = |state: &State| state.nodes[&agent.id()].status.state == NodeState::Ready;
    wait_until(&restored, "the worker is back", ready).await;
    join(restored.listening(), &token).await.unwrap();
    restored.shutdown().await;
}
