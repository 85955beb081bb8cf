//! Assignments while tasks start and stop, and the release of tasks that have to stop.
#![expect(clippy::unwrap_used, reason = "where a test cannot be set up it fails")]

use crate::support::*;
use shoal_manager::Manager;
use shoal_model::{NodeState, TaskState};
use shoal_rpc::{Resync, agent_message::Kind as ToManager};
use shoal_test_support::{PATIENCE, timing, until};
use std::time::Duration;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

/// The manager's own node and one more, which applies nothing while `applies` is false. Neither
/// stops a task before it is released.
async fn two_nodes(
    dir: &std::path::Path,
    applies: watch::Receiver<bool>,
) -> (Manager, Agent, Agent) {
    let manager = init(dir).await;
    let addr = manager.listening();
    let first = Behaviour { stops_early: false, ..Behaviour::default() };
    let first = Agent::with(addr, manager.certificate().clone(), first).await;
    let node = join(addr, &worker_token(&manager)).await.expect("the token is good");
    let second = Agent::with(addr, node, Behaviour { applies, stops_early: false }).await;
    wait_until(&manager, "two ready nodes", |s| {
        s.nodes.values().filter(|n| n.status.state == NodeState::Ready).count() == 2
    })
    .await;
    (manager, first, second)
}

async fn scale(manager: &Manager, id: &str, replicas: i64) {
    let (version, mut spec) =
        manager.store().read(|s| (s.services[id].meta.version, s.services[id].spec.clone()));
    spec.mode = service("", replicas, &[]).mode;
    manager.update_service(id, version, spec, false).await.unwrap();
}

/// Scales a service from two tasks to one and returns the task that has to stop.
async fn stop_one(manager: &Manager, id: &str) -> String {
    scale(manager, id, 1).await;
    let stopping = |s: &shoal_model::State| {
        let stopping = s.tasks.values().find(|t| t.desired > TaskState::Running);
        stopping.map(|t| t.id.clone())
    };
    wait_until(manager, "one is to stop", |s| stopping(s).is_some()).await;
    manager.store().read(stopping).unwrap()
}

async fn released(agents: [&Agent; 2], task: &str) {
    let begun = std::time::Instant::now();
    until("the task's release", || agents.iter().any(|a| a.released.borrow().contains(task))).await;
    timing::at_most(begun.elapsed(), Duration::from_secs(10), "the task's release");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_is_released_only_when_the_other_node_has_removed_it_as_a_backend() {
    let dir = tempfile::tempdir().unwrap();
    let (allow, applies) = watch::channel(true);
    let (manager, first, second) = two_nodes(dir.path(), applies).await;
    manager.create_network(overlay("app")).await.unwrap();
    let web = manager.create_service(service("web", 2, &["app"])).await.unwrap();
    wait_until(&manager, "two running", |s| running(s, &web).len() == 2).await;
    sleep(Duration::from_millis(300)).await; // both nodes apply the table
    allow.send_replace(false);
    let task = stop_one(&manager, &web).await;
    // Without another node to wait for, the release would arrive in this time.
    sleep(Duration::from_millis(700)).await;
    for agent in [&first, &second] {
        assert!(!agent.released.borrow().contains(&task), "the second node still balances to it");
    }
    allow.send_replace(true);
    released([&first, &second], &task).await;
    let own = manager.store().read(|s| s.tasks[&task].node_id.clone()).unwrap();
    let agent = [&first, &second].into_iter().find(|a| a.id() == own).unwrap();
    assert!(agent.released.borrow().contains(&task), "its own node gets the release");
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_goes_down_does_not_block_a_release() {
    let dir = tempfile::tempdir().unwrap();
    let (allow, applies) = watch::channel(true);
    let (manager, first, second) = two_nodes(dir.path(), applies).await;
    manager.create_network(overlay("app")).await.unwrap();
    let web = manager.create_service(service("web", 2, &["app"])).await.unwrap();
    wait_until(&manager, "two running", |s| running(s, &web).len() == 2).await;
    allow.send_replace(false);
    let id = second.id();
    let before = first.released.borrow().len();
    drop(second); // down after three missed heartbeats
    let task = manager
        .store()
        .read(|s| running(s, &web).into_iter().find(|t| t.node_id != Some(id.clone())).unwrap().id);
    // Every task is replaced, also the one on the first node.
    let (version, mut spec) =
        manager.store().read(|s| (s.services[&web].meta.version, s.services[&web].spec.clone()));
    spec.task_template.as_mut().unwrap().force_update = Some(1);
    spec.mode = service("", 1, &[]).mode;
    manager.update_service(&web, version, spec, false).await.unwrap();
    wait_until(&manager, "the node is down", |s| s.nodes[&id].status.state == NodeState::Down)
        .await;
    let mut released = first.released.clone();
    let contained = released.wait_for(|all| all.len() > before && all.contains(&task));
    timeout(PATIENCE, contained).await.expect("never released").unwrap();
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_come_as_differences_and_the_whole_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let (_allow, applies) = watch::channel(true);
    let (manager, first, _second) = two_nodes(dir.path(), applies).await;
    manager.create_network(overlay("app")).await.unwrap();
    let web = manager.create_service(service("web", 4, &["app"])).await.unwrap();
    wait_until(&manager, "four running", |s| running(s, &web).len() == 4).await;
    let mut assignment = first.assignment.clone();
    let all = assignment.wait_for(|a| {
        a.table.services.iter().any(|s| s.tasks.iter().filter(|t| t.serving).count() == 4)
    });
    let before = timeout(PATIENCE, all).await.unwrap().unwrap().clone();
    let (whole, parts) = *first.received.borrow();
    assert_eq!(whole, 1, "the first");
    assert!(parts >= 2, "{parts} differences");
    let resync = message(ToManager::Resync(Resync {}));
    first.to_manager.send(resync).await.unwrap();
    let mut received = first.received.clone();
    timeout(PATIENCE, received.wait_for(|(whole, _)| *whole == 2)).await.unwrap().unwrap();
    assert_eq!(first.assignment.borrow().table, before.table);
    manager.shutdown().await;
}
