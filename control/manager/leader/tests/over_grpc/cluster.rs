//! A cluster from `swarm init` to its restart.

use crate::support::*;
use shoal_manager::Manager;
use shoal_model::{
    AttachmentRequest, ContainerAttachment, NetAddresses, Network, NodeState, TaskState,
    UpdateState, docker,
};
use shoal_rpc::{AttachRequest, FindNetworkRequest, LeaveRequest};
use shoal_test_support::{PATIENCE, until};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{sleep, timeout};

/// The manager, its own node's agent and two more.
async fn three_nodes(dir: &std::path::Path) -> (Manager, Vec<Agent>) {
    let manager = init(dir).await;
    let addr = manager.listening();
    let mut agents = vec![Agent::start(addr, manager.certificate().clone()).await];
    for _ in 0..2 {
        let node = join(addr, &worker_token(&manager)).await.expect("the token is good");
        agents.push(Agent::start(addr, node).await);
    }
    wait_until(&manager, "three ready nodes", |s| {
        s.nodes.values().filter(|n| n.status.state == NodeState::Ready).count() == 3
    })
    .await;
    (manager, agents)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_is_deployed_scaled_healed_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, agents) = three_nodes(dir.path()).await;
    let network = manager.create_network(overlay("app")).await.unwrap();
    let web = manager.create_service(service("web", 3, &["app"])).await.unwrap();
    wait_until(&manager, "three running", |s| running(s, &web).len() == 3).await;
    let tasks = manager.store().read(|s| running(s, &web));
    assert_eq!(tasks.iter().map(|t| &t.node_id).collect::<BTreeSet<_>>().len(), 3, "one a node");

    // Each node gets its own task, and the addresses of all three.
    for agent in &agents {
        let mut assignment = agent.assignment.clone();
        let complete = assignment.wait_for(|a| {
            a.table.services.iter().any(|s| s.tasks.iter().filter(|t| t.serving).count() == 3)
        });
        let table = timeout(PATIENCE, complete).await.unwrap().unwrap().clone();
        assert_eq!(table.tasks.len(), 1);
        assert_eq!(table.tasks[0].service_name, "web");
        assert_eq!(table.tasks[0].networks[0].id, network);
        assert_eq!(table.table.peers.len(), 2);
        assert_eq!(table.table.peers[0].allowed_ips.len(), 2);
        let web = &table.table.services[0];
        assert_eq!(web.vips.len(), 1);
        let addresses: BTreeSet<_> = web.tasks.iter().map(|t| t.networks[0].v4).collect();
        assert_eq!(addresses.len(), 3);
        assert!(!addresses.contains(&web.vips[0].v4));
    }

    // Scaling does not touch what runs.
    let scale = |replicas| {
        let (version, mut spec) = manager
            .store()
            .read(|s| (s.services[&web].meta.version, s.services[&web].spec.clone()));
        spec.mode = service("", replicas, &[]).mode;
        manager.update_service(&web, version, spec, false)
    };
    scale(5).await.unwrap();
    wait_until(&manager, "five running", |s| running(s, &web).len() == 5).await;
    let ids =
        |tasks: &[shoal_model::Task]| tasks.iter().map(|t| t.id.clone()).collect::<BTreeSet<_>>();
    assert!(ids(&tasks).is_subset(&ids(&manager.store().read(|s| running(s, &web)))));

    // A task fails; another one takes its slot after the restart delay.
    let dead = tasks[0].clone();
    let agent = agents.iter().find(|a| Some(a.id()) == dead.node_id).unwrap();
    let begun = std::time::Instant::now();
    agent.to_manager.send(report(&dead.id, TaskState::Failed, "killed")).await.unwrap();
    wait_until(&manager, "the failure is recorded", |s| {
        s.tasks[&dead.id].status.state == TaskState::Failed
    })
    .await;
    wait_until(&manager, "a replacement runs", |s| {
        running(s, &web).iter().any(|t| t.slot == dead.slot && t.id != dead.id)
    })
    .await;
    assert!(begun.elapsed() > Duration::from_millis(100), "not before the delay");

    scale(2).await.unwrap();
    wait_until(&manager, "two left", |s| {
        s.tasks.values().filter(|t| !t.status.state.is_terminal()).count() == 2
    })
    .await;
    manager.remove_service(&web).await.unwrap();
    wait_until(&manager, "no task left", |s| s.tasks.is_empty()).await;
    manager.remove_network(&network).await.unwrap();
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_return_to_the_earlier_deployment_keeps_the_tasks_that_it_still_has() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, _agents) = three_nodes(dir.path()).await;
    let mut first = service("web", 3, &[]);
    // Each update replaces one task, and waits an hour with the next.
    first.update_config = Some(docker::ServiceSpecUpdateConfig {
        parallelism: Some(1),
        delay: Some(3_600_000_000_000),
        ..Default::default()
    });
    let web = manager.create_service(first.clone()).await.unwrap();
    let of_first = |s: &shoal_model::State| {
        let tasks = running(s, &web);
        let old = tasks.iter().filter(|t| t.spec_version == 1).map(|t| t.id.clone());
        (tasks.len(), old.collect::<BTreeSet<_>>())
    };
    let deploy = |image: &str| {
        let mut spec = first.clone();
        spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap().image =
            Some(image.to_owned());
        let version = manager.store().read(|s| s.services[&web].meta.version);
        manager.update_service(&web, version, spec, false)
    };
    wait_until(&manager, "three running", |s| of_first(s).1.len() == 3).await;
    // The second attempt is no other specification, and goes on.
    for left in [2, 1] {
        deploy("wrong").await.unwrap();
        wait_until(&manager, "one more replaced", |s| {
            let (all, old) = of_first(s);
            (all, old.len()) == (3, left)
        })
        .await;
    }
    let kept = manager.store().read(|s| of_first(s).1);
    deploy("busybox").await.unwrap();
    wait_until(&manager, "one restored", |s| {
        let (all, present) = of_first(s);
        (all, present.len()) == (3, 2) && present.is_superset(&kept)
    })
    .await;
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_progress_of_an_update_does_not_refuse_the_next_one() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, _agents) = three_nodes(dir.path()).await;
    let mut spec = service("web", 1, &[]);
    // Long enough for this test to read the service before the update is complete.
    let monitor = Some(1_000_000_000);
    spec.update_config = Some(docker::ServiceSpecUpdateConfig { monitor, ..Default::default() });
    let web = manager.create_service(spec.clone()).await.unwrap();
    wait_until(&manager, "it runs", |s| running(s, &web).len() == 1).await;
    let version = || manager.store().read(|s| s.services[&web].meta.version);
    spec.task_template.as_mut().unwrap().force_update = Some(1);
    let first = version();
    manager.update_service(&web, first, spec.clone(), false).await.unwrap();
    let read = version();
    wait_until(&manager, "the update is complete", |s| {
        let status = s.services[&web].update_status.as_ref();
        status.is_some_and(|update| update.state == UpdateState::Completed)
    })
    .await;
    assert!(version() > read);
    spec.task_template.as_mut().unwrap().force_update = Some(2);
    // What was read before another specification is out of date.
    let refused = manager.update_service(&web, first, spec.clone(), false).await.unwrap_err();
    assert!(refused.message.ends_with("update out of sequence"), "{refused}");
    manager.update_service(&web, read, spec.clone(), false).await.unwrap();
    let refused = manager.update_service(&web, read, spec, false).await.unwrap_err();
    assert!(refused.message.ends_with("update out of sequence"), "{refused}");
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_of_an_unresponsive_node_move_and_a_removed_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, mut agents) = three_nodes(dir.path()).await;
    let web = manager.create_service(service("web", 3, &[])).await.unwrap();
    wait_until(&manager, "three running", |s| running(s, &web).len() == 3).await;
    let unresponsive = agents.pop().unwrap();
    let (id, certificate) = (unresponsive.id(), unresponsive.node.clone());
    drop(unresponsive);
    wait_until(&manager, "down", |s| s.nodes[&id].status.state == NodeState::Down).await;
    assert_eq!(manager.store().read(|s| s.nodes[&id].status.message.clone()), "heartbeat failure");
    wait_until(&manager, "moved", |s| {
        let elsewhere = running(s, &web).into_iter().filter(|t| t.node_id.as_ref() != Some(&id));
        elsewhere.count() == 3
    })
    .await;

    // It returns, and stops the tasks that have moved.
    let back = Agent::start(manager.listening(), certificate.clone()).await;
    wait_until(&manager, "ready again", |s| s.nodes[&id].status.state == NodeState::Ready).await;
    wait_until(&manager, "its old task stopped", |s| {
        s.tasks_of_node(&id).all(|t| t.status.state == TaskState::Shutdown)
    })
    .await;

    // It leaves, and is removed.
    dispatcher(manager.listening(), &back.node).await.leave(LeaveRequest {}).await.unwrap();
    wait_until(&manager, "left", |s| s.nodes[&id].status.message == "the node left the swarm")
        .await;
    manager.remove_node(&id, false).await.unwrap();
    let mut client = dispatcher(manager.listening(), &certificate).await;
    let refused = client.session(tokio_stream::empty()).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::NotFound);
    assert!(refused.message().contains("is not in this swarm any more"), "{refused}");

    // The session of a connected node ends with its removal.
    let other = &agents[1];
    let refused = manager.remove_node(&other.id(), false).await.unwrap_err();
    assert!(refused.message.ends_with("is not down and can't be removed"), "{refused}");
    manager.remove_node(&other.id(), true).await.unwrap();
    let mut ended = other.ended.clone();
    let status = timeout(PATIENCE, ended.wait_for(Option::is_some)).await;
    assert_eq!(status.unwrap().unwrap().as_ref().unwrap().code(), tonic::Code::NotFound);
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_containers_connect_to_attachable_networks() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, agents) = three_nodes(dir.path()).await;
    let closed = manager.create_network(overlay("closed")).await.unwrap();
    let attachable =
        docker::NetworkCreateRequest { attachable: Some(true), ..overlay("attachable") };
    let open = manager.create_network(attachable).await.unwrap();
    let mut client = dispatcher(manager.listening(), &agents[1].node).await;
    let name = FindNetworkRequest { name: "attachable".to_owned() };
    let found = client.find_network(name).await.unwrap().into_inner().network;
    assert_eq!(serde_json::from_slice::<Network>(&found).unwrap().id, open);
    let name = FindNetworkRequest { name: "other".to_owned() };
    assert_eq!(client.find_network(name).await.unwrap().into_inner().network, [0; 0]);

    let request = |id: char, network: &str, address: Option<NetAddresses>| {
        let v4 = address.map(|at| at.v4);
        let request = AttachmentRequest { network_id: network.to_owned(), v4, aliases: vec![] };
        let container = ContainerAttachment {
            container: id.to_string().repeat(64),
            name: format!("db-{id}"),
            requests: vec![request],
            ..ContainerAttachment::default()
        };
        AttachRequest { container: serde_json::to_vec(&container).unwrap() }
    };
    let refused = client.attach(request('a', &closed, None)).await.unwrap_err();
    assert_eq!(refused.message(), "network closed not manually attachable");
    let given = client.attach(request('a', &open, None)).await.unwrap().into_inner().networks;
    let given: Vec<NetAddresses> = serde_json::from_slice(&given).unwrap();
    assert_eq!(given[0].network_id, open);
    let same = request('b', &open, Some(given[0].clone()));
    let refused = client.attach(same).await.unwrap_err();
    assert_eq!(refused.message(), "Address already in use");
    let connected = || {
        let of = |s: &shoal_model::State| s.nodes[&agents[1].id()].attachments.len();
        manager.store().read(of)
    };
    assert_eq!(connected(), 1, "a refused container leaves nothing");
    let refused = manager.remove_network(&open).await.unwrap_err();
    assert!(
        refused.message.contains("is in use by container db-a, which is attached to "),
        "{refused}"
    );
    let container = ContainerAttachment { container: "a".repeat(64), ..Default::default() };
    let container = serde_json::to_vec(&container).unwrap();
    client.attach(AttachRequest { container }).await.unwrap();
    assert_eq!(connected(), 0);
    manager.remove_network(&open).await.unwrap();
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_in_an_unknown_state_is_removed_without_force() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    // It has a certificate, but has not connected yet.
    let node = join(manager.listening(), &worker_token(&manager)).await.unwrap();
    let id = &node.identity().node_id;
    assert_eq!(manager.store().read(|s| s.nodes[id].status.state), NodeState::Unknown);
    manager.remove_node(id, false).await.unwrap();
    assert!(manager.store().read(|s| !s.nodes.contains_key(id)));
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_manager_keeps_everything_and_the_agents_come_back() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, agents) = three_nodes(dir.path()).await;
    manager.create_network(overlay("app")).await.unwrap();
    let web = manager.create_service(service("web", 3, &["app"])).await.unwrap();
    wait_until(&manager, "three running", |s| running(s, &web).len() == 3).await;
    sleep(Duration::from_millis(200)).await; // until the last changes are stored
    let before = manager.store().read(|s| s.clone());
    let (addr, own) = (manager.listening(), manager.certificate().clone());
    manager.shutdown().await;
    for agent in &agents {
        let mut ended = agent.ended.clone();
        timeout(PATIENCE, ended.wait_for(Option::is_some)).await.unwrap().unwrap();
    }

    let manager = Manager::restart(config(dir.path(), addr), own).await.unwrap();
    let after = manager.store().read(|s| s.clone());
    assert_eq!(before.tasks, after.tasks);
    assert_eq!(before.services, after.services);
    assert_eq!(before.networks, after.networks);
    assert!(after.nodes.values().all(|n| n.status.state == NodeState::Unknown));
    let mut returned = Vec::new();
    for agent in agents.iter().take(2) {
        returned.push(Agent::start(addr, agent.node.clone()).await);
    }
    wait_until(&manager, "two ready", |s| {
        s.nodes.values().filter(|n| n.status.state == NodeState::Ready).count() == 2
    })
    .await;
    assert_eq!(manager.store().read(|s| running(s, &web).len()), 3, "nothing is restarted");
    // The third does not return: it is down only after the time to reconnect.
    let lost = agents[2].id();
    assert_eq!(manager.store().read(|s| s.nodes[&lost].status.state), NodeState::Unknown);
    wait_until(&manager, "the third is down", |s| s.nodes[&lost].status.state == NodeState::Down)
        .await;
    wait_until(&manager, "its task is elsewhere", |s| {
        running(s, &web).iter().filter(|t| t.node_id.as_ref() != Some(&lost)).count() == 3
    })
    .await;
    manager.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_newest_session_of_a_node_wins_and_reports_what_it_has_applied() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    let own = manager.certificate().clone();
    let first = Agent::start(manager.listening(), own.clone()).await;
    wait_until(&manager, "ready", |s| s.nodes.values().all(|n| n.status.state == NodeState::Ready))
        .await;
    let mut acks = first.heartbeat_acks.clone();
    let answered = timeout(PATIENCE, acks.wait_for(|count| *count >= 3)).await;
    answered.expect("heartbeats are answered").unwrap();
    let second = Agent::start(manager.listening(), own).await;
    let mut ended = first.ended.clone();
    let status = timeout(PATIENCE, ended.wait_for(Option::is_some)).await;
    assert_eq!(status.unwrap().unwrap().as_ref().unwrap().code(), tonic::Code::Aborted);
    let web = manager.create_service(service("web", 1, &[])).await.unwrap();
    wait_until(&manager, "running", |s| running(s, &web).len() == 1).await;
    let newest = |a: &Agent| a.assignment.borrow().generation;
    until("the newest assignment is applied", || {
        newest(&second) != 0 && manager.applied().get(&second.id()) == Some(&newest(&second))
    })
    .await;
    manager.shutdown().await;
}
