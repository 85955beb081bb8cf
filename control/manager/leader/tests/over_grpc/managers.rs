//! Several managers: one state, one leader, and the loss of it.
#![expect(clippy::unwrap_used, reason = "where a test cannot be set up it fails")]

use crate::support::*;
use futures_util::future::join_all;
use shoal_identity::{NodeCertificate, client_config, connect, connect_within, raft_client_config};
use shoal_manager::{InitRequest, Manager, ManagerConfig};
use shoal_model::{ControlError, ErrorKind, NodeState, Role, Rotations, docker};
use shoal_rpc::{
    ManagersInfo, ManagersListRequest, RaftAppend, RaftRequest, managers_client::ManagersClient,
    raft_append_reply::Answer, raft_client::RaftClient,
};
use shoal_test_support::{PATIENCE, timing, until, until_some, wait_for_async};
use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::Path,
    sync::atomic::{AtomicU8, Ordering},
    time::{Duration, Instant},
};
use tempfile::TempDir;
use tokio::{
    io::copy_bidirectional,
    net::TcpStream,
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

/// A manager that listens on, and advertises, a free port. It has a loopback address of its own, so
/// that no other socket gets the port before the manager starts, or while it restarts.
pub(crate) fn reachable(dir: &Path) -> ManagerConfig {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let own = Ipv4Addr::new(127, 1, std::process::id() as u8, NEXT.fetch_add(1, Ordering::Relaxed));
    let free = TcpListener::bind((own, 0)).unwrap().local_addr().unwrap();
    at(dir, free)
}

pub(crate) fn at(dir: &Path, addr: SocketAddr) -> ManagerConfig {
    let state_dir = dir.to_owned();
    ManagerConfig {
        state_dir,
        listen: addr,
        advertise: addr,
        unlock_key: None,
        routes: Default::default(),
        dialer: Default::default(),
        relay: Default::default(),
        api_host: String::new(),
        features: Vec::new(),
    }
}

pub(crate) fn manager_token(manager: &Manager) -> String {
    manager.store().read(|s| s.cluster.as_ref().unwrap().join_tokens.manager.clone())
}

/// Managers with their directories. The first one made the cluster.
pub(crate) struct Managers {
    pub(crate) dirs: Vec<TempDir>,
    pub(crate) all: Vec<Manager>,
}

impl Managers {
    pub(crate) async fn start(count: usize) -> Managers {
        let dirs: Vec<TempDir> = (0..count).map(|_| tempfile::tempdir().unwrap()).collect();
        let first = Manager::init(reachable(dirs[0].path()), InitRequest::default()).await.unwrap();
        let mut all = vec![first];
        for dir in &dirs[1..] {
            let addr = all[0].listening();
            let certificate = join(addr, &manager_token(&all[0])).await.unwrap();
            assert_eq!(certificate.identity().role, Role::Manager);
            // Through the manager that joined last: any manager accepts new ones.
            let known = [all[all.len() - 1].listening()];
            all.push(Manager::join(reachable(dir.path()), certificate, &known).await.unwrap());
        }
        Managers { dirs, all }
    }

    /// Removes the leader from the list and returns it.
    pub(crate) async fn take_leader(&mut self) -> Manager {
        let index = until_some("a leader", || {
            let leader = self.all[0].leader()?;
            self.all.iter().position(|m| m.node_id() == leader)
        });
        let index = index.await;
        self.dirs.swap(0, index);
        self.all.swap_remove(index)
    }

    pub(crate) async fn end(self) {
        for manager in self.all {
            manager.shutdown().await;
        }
    }
}

fn role(role: docker::NodeSpecRoleEnum) -> docker::NodeSpec {
    docker::NodeSpec { role: Some(role), ..Default::default() }
}

fn version(manager: &Manager, node: &str) -> u64 {
    manager.store().read(|s| s.nodes[node].meta.version)
}

/// Changes a node's role through `manager`. Tries again if the version is out of date, because the
/// leader updates the node's address and status at any time.
pub(crate) async fn set_role(
    manager: &Manager,
    node: &str,
    wanted: docker::NodeSpecRoleEnum,
) -> Result<String, ControlError> {
    wait_until(manager, "the node", |s| s.nodes.contains_key(node)).await;
    let control = manager.control();
    let spec = role(wanted);
    wait_for_async("an update with the current version", async || {
        match control.update_node(node, version(manager, node), spec.clone()).await {
            Err(error) if error.is_out_of_sequence() => None,
            result => Some(result),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_managers_answer_and_read_each_other_s_changes() {
    let managers = Managers::start(3).await;
    let [first, second, third] = &managers.all[..] else { panic!() };
    let web = second.control().create_service(service("web", 0, &[])).await.unwrap();
    for manager in [first, third] {
        manager.control().catch_up().await.unwrap();
        assert!(manager.store().read(|s| s.services.contains_key(&web)), "at once");
    }
    // Forwarded refusals keep their kind and text.
    let taken = third.control().create_service(service("web", 0, &[])).await.unwrap_err();
    assert_eq!(taken.kind, ErrorKind::AlreadyExists);
    assert!(taken.message.contains("service web already exists"), "{taken}");
    let gone = third.control().remove_network("none").await.unwrap_err();
    assert_eq!((gone.kind, gone.message.as_str()), (ErrorKind::NotFound, "network none not found"));
    second.control().remove_service(&web).await.unwrap();
    // A worker may join through any manager, and gets the list of all.
    let worker = join(third.listening(), &worker_token(first)).await.unwrap();
    let tls = client_config(worker.trust(), Some(&worker)).unwrap();
    let channel = connect(second.listening(), tls).await.unwrap();
    let list =
        ManagersClient::new(channel).list(ManagersListRequest {}).await.unwrap().into_inner();
    assert_eq!(list.leader, first.node_id());
    let mut addrs: Vec<SocketAddr> =
        list.managers.iter().map(|m| m.addr.parse().unwrap()).collect();
    let mut expected: Vec<SocketAddr> = managers.all.iter().map(Manager::listening).collect();
    addrs.sort_unstable();
    expected.sort_unstable();
    assert_eq!(addrs, expected);
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_manager_leads_soon_after_the_leader_stops_and_no_node_is_down() {
    let mut managers = Managers::start(3).await;
    let leader = managers.take_leader().await;
    let worker = join(leader.listening(), &worker_token(&leader)).await.unwrap();
    let agent = Agent::start(leader.listening(), worker).await;
    let others: Vec<NodeCertificate> = managers.all.iter().map(Manager::certificate).collect();
    let mut agents = Vec::new();
    for node in &others {
        agents.push(Agent::start(leader.listening(), node.clone()).await);
    }
    let web = leader.control().create_service(service("web", 2, &[])).await.unwrap();
    wait_until(&leader, "two running", |s| running(s, &web).len() == 2).await;

    // A follower sends agents to the leader.
    let mut client = dispatcher(managers.all[0].listening(), &agent.node).await;
    let refused = client.session(tokio_stream::empty()).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    let managers_info = <ManagersInfo as prost::Message>::decode(refused.details()).unwrap();
    assert_eq!(managers_info.leader, leader.node_id());

    let old = leader.node_id().to_owned();
    let begun = Instant::now();
    leader.shutdown().await;
    let next = managers.all[0].control().create_service(service("next", 0, &[])).await.unwrap();
    timing::at_most(
        begun.elapsed(),
        Duration::from_secs(8),
        "the first write after the leader stops",
    );
    let leader = managers.take_leader().await;
    assert_ne!(leader.node_id(), old);
    assert!(
        leader.store().read(|s| s.services.contains_key(&next) && s.services.contains_key(&web))
    );

    // The agents reconnect in time.
    let mut back = Vec::new();
    for agent in agents.iter().chain([&agent]) {
        back.push(Agent::start(leader.listening(), agent.node.clone()).await);
    }
    sleep(Duration::from_secs(1)).await;
    let down = leader.store().read(|s| {
        let down = s.nodes.values().filter(|n| n.status.state == NodeState::Down);
        down.map(|n| n.id.clone()).collect::<Vec<_>>()
    });
    assert!(down.iter().all(|id| *id == old), "{down:?}");
    assert_eq!(leader.store().read(|s| running(s, &web).len()), 2, "nothing was restarted");
    // Only the old leader's node counts as unresponsive without that time.
    wait_until(&leader, "the old leader is down", |s| {
        s.nodes[&old].status.state == NodeState::Down
    })
    .await;
    leader.shutdown().await;
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_message_repeats_the_previous_one_on_a_stream_of_entries() {
    let managers = Managers::start(2).await;
    let [first, second] = &managers.all[..] else { panic!() };
    let tls = raft_client_config(&second.certificate(), first.node_id()).unwrap();
    let channel = connect_within(PATIENCE, None, first.listening(), tls).await.unwrap();
    // The store rejects an unknown protocol version, and quotes it.
    let messages = [RaftAppend { body: vec![77] }, RaftAppend { body: Vec::new() }];
    let response = RaftClient::new(channel).appends(tokio_stream::iter(messages)).await.unwrap();
    assert!(response.metadata().contains_key("shoal-repeats"));
    let mut stream = response.into_inner();
    for _ in 0..2 {
        let answer = stream.message().await.unwrap().unwrap().answer.unwrap();
        assert!(matches!(&answer, Answer::Refused(why) if why.contains("(77)")), "{answer:?}");
    }
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demotion_takes_the_vote_first_and_never_the_last_or_the_deciding_one() {
    let managers = Managers::start(3).await;
    let [first, second, third] = &managers.all[..] else { panic!() };
    let id = third.node_id().to_owned();
    let refused = first.control().remove_node(&id, true).await.unwrap_err();
    assert!(refused.message.contains("must be demoted to worker before removal"), "{refused}");
    // It has an open stream of log entries, which the leader reads.
    let tls = raft_client_config(&third.certificate(), first.node_id()).unwrap();
    let channel = connect(first.listening(), tls).await.unwrap();
    let (entries, waiting) = mpsc::channel(1);
    let stream = RaftClient::new(channel).appends(ReceiverStream::new(waiting)).await.unwrap();
    let mut stream = stream.into_inner();
    entries.send(RaftAppend { body: Vec::new() }).await.unwrap();
    let answer = stream.message().await.unwrap().unwrap().answer.unwrap();
    assert!(matches!(&answer, Answer::Refused(why) if why.contains("append")), "{answer:?}");

    set_role(second, &id, docker::NodeSpecRoleEnum::WORKER).await.unwrap();
    let members = || first.store().members().iter().map(|m| m.node_id.clone()).collect::<Vec<_>>();
    until("the demotion", || !members().contains(&id)).await;
    wait_until(first, "its address is gone", |s| s.nodes[&id].manager_addr.is_none()).await;

    // Its certificate still has the role manager, but the managers refuse it.
    let tls = raft_client_config(&third.certificate(), first.node_id()).unwrap();
    let channel = connect(first.listening(), tls).await.unwrap();
    let vote = RaftRequest { kind: "vote".to_owned(), body: Vec::new() };
    let refused = RaftClient::new(channel).call(vote).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    entries.send(RaftAppend { body: Vec::new() }).await.unwrap();
    let refused = stream.message().await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");

    // It is promoted again and then stops. The second manager may not be demoted then.
    set_role(first, &id, docker::NodeSpecRoleEnum::MANAGER).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let known = [second.listening()];
    let again = Manager::join(reachable(dir.path()), third.certificate(), &known).await.unwrap();
    assert_eq!(members().len(), 3);
    again.shutdown().await;
    let missed = || first.store().members().into_iter().find(|m| m.node_id == id && !m.reachable);
    until_some("an unreachable manager", missed).await;
    let second_id = second.node_id();
    let refused = set_role(first, second_id, docker::NodeSpecRoleEnum::WORKER).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::FailedPrecondition);
    assert!(
        refused
            .message
            .contains("can't remove member from the raft: this would result in a loss of quorum"),
        "{refused}"
    );
    set_role(first, &id, docker::NodeSpecRoleEnum::WORKER).await.unwrap();
    until("two managers", || members().len() == 2).await;
    // The list has two members before that change is committed, and Raft makes one change at a time.
    wait_until(first, "the demotion is whole", |s| s.nodes[&id].manager_addr.is_none()).await;
    // A manager that leaves gives its vote back, also as the leader.
    eprintln!("retired: {:?}", first.control().retire().await);
    until("one manager", || second.store().members().len() == 1).await;
    until("it leads", || second.leader().is_some_and(|leader| leader == second_id)).await;
    let last = set_role(second, second_id, docker::NodeSpecRoleEnum::WORKER).await;
    let last = last.unwrap_err();
    assert!(last.message.ends_with("attempting to demote the last manager of the swarm"), "{last}");
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_whose_vote_counts_already_does_not_give_up_its_join() {
    let mut managers = Managers::start(2).await;
    let last = managers.all.pop().unwrap();
    let (config, certificate) = (at(managers.dirs[1].path(), last.listening()), last.certificate());
    last.shutdown().await;
    // As if the leader's answer had been lost.
    let Err(error) = Manager::join(config.clone(), certificate.clone(), &[]).await else {
        panic!()
    };
    assert!(error.is_unfinished(), "{error}");
    let known = [managers.all[0].listening()];
    managers.all.push(Manager::join(config, certificate, &known).await.unwrap());
    wait_for_write(&managers.all[0], "both").await;
    managers.end().await;
}

/// Returns an address that leads to `to`, except that its first connection gets no response.
async fn forward_all_but_the_first(to: SocketAddr) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let _unanswered = listener.accept().await.unwrap();
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                copy_bidirectional(&mut client, &mut TcpStream::connect(to).await?).await
            });
        }
    });
    addr
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_joins_although_the_first_connection_to_it_times_out() {
    let mut managers = Managers::start(1).await;
    let known = [managers.all[0].listening()];
    let certificate = join(known[0], &manager_token(&managers.all[0])).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut config = reachable(dir.path());
    config.advertise = forward_all_but_the_first(config.listen).await;
    managers.all.push(Manager::join(config, certificate, &known).await.unwrap());
    wait_for_write(&managers.all[1], "both").await;
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_advertises_a_closed_port_is_rejected() {
    let managers = Managers::start(1).await;
    let known = [managers.all[0].listening()];
    let certificate = join(known[0], &manager_token(&managers.all[0])).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut config = reachable(dir.path());
    config.advertise = reachable(dir.path()).listen;
    let error = Manager::join(config, certificate, &known).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("choose another --advertise-addr"), "{error}");
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_managers_that_are_demoted_at_once_one_stays() {
    let managers = Managers::start(3).await;
    let first = &managers.all[0];
    let demotions = managers.all.iter().map(|manager| async move {
        let (id, demote) = (manager.node_id(), role(docker::NodeSpecRoleEnum::WORKER));
        first.control().update_node(id, version(first, id), demote).await
    });
    let answers = join_all(demotions).await;
    assert!(answers.iter().any(Result::is_err), "{answers:?}");
    let stays = |manager: &Manager| {
        manager.store().read(|state| state.nodes[manager.node_id()].role == Role::Manager)
    };
    assert!(managers.all.iter().any(stays));
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_nothing_is_read_or_written_until_it_is_back_or_forced() {
    let mut managers = Managers::start(3).await;
    let web = managers.all[0].control().create_service(service("web", 0, &[])).await.unwrap();
    let mut away = Vec::new();
    for _ in 0..2 {
        let manager = managers.all.pop().unwrap();
        away.push((manager.listening(), manager.certificate()));
        manager.shutdown().await;
    }
    let alone = &managers.all[0];
    let begun = Instant::now();
    let control = alone.control();
    let (write, read) =
        tokio::join!(control.create_service(service("lost", 0, &[])), control.catch_up());
    let write = write.unwrap_err();
    for refused in [&write, &read.unwrap_err()] {
        assert_eq!(refused.kind, ErrorKind::Unavailable);
        assert!(refused.message.contains("The swarm does not have a leader."), "{refused}");
    }
    timing::at_most(begun.elapsed(), Duration::from_secs(15), "rejecting calls without a quorum");

    // One comes back: two of three are enough.
    let (addr, certificate) = away.pop().unwrap();
    let dir = &managers.dirs[1];
    let config = at(dir.path(), addr);
    let back = Manager::restart(config, certificate).await.unwrap();
    let next = wait_for_write(alone, "next").await;
    back.control().catch_up().await.unwrap();
    assert!(back.store().read(|s| s.services.contains_key(&web) && s.services.contains_key(&next)));
    let is_made = back.store().read(|s| s.service_named("lost").is_some());
    assert!(!is_made || write.message.contains("may or may not have been made"), "{write}");

    // Both others are lost for good.
    back.shutdown().await;
    let (addr, certificate) = (alone.listening(), alone.certificate());
    managers.all.pop().unwrap().shutdown().await;
    let dir = &managers.dirs[0];
    let config = at(dir.path(), addr);
    let forced = Manager::force_new_cluster(config, certificate).await.unwrap();
    assert!(forced.store().read(|s| s.services.contains_key(&web)));
    forced.control().create_service(service("alone", 0, &[])).await.unwrap();
    let roles = forced.store().read(|s| {
        s.nodes
            .values()
            .filter(|n| n.role == Role::Manager)
            .map(|n| n.id.clone())
            .collect::<Vec<_>>()
    });
    assert_eq!(roles, [forced.node_id()]);
    forced.shutdown().await;
}

async fn wait_for_write(manager: &Manager, name: &str) -> String {
    let write = async {
        loop {
            if let Ok(id) = manager.control().create_service(service(name, 0, &[])).await {
                return id;
            }
        }
    };
    timeout(PATIENCE, write).await.expect("no write was accepted")
}

/// Changes the cluster's specification, and its unlock key if `unlock_key`. Returns the present
/// key.
async fn respecify(
    manager: &Manager,
    unlock_key: bool,
    edit: impl FnOnce(&mut docker::SwarmSpec),
) -> String {
    let (version, mut spec) = manager.store().read(|s| {
        let cluster = s.cluster.as_ref().unwrap();
        (cluster.meta.version, cluster.spec.clone())
    });
    edit(&mut spec);
    let rotate = Rotations { unlock_key, ..Rotations::default() };
    manager.control().update_swarm(version, spec, rotate).await.unwrap();
    manager.control().catch_up().await.unwrap();
    manager.unlock_key().unwrap().unwrap()
}

/// Whether a manager's store has a snapshot.
fn has_snapshot(dir: &TempDir) -> bool {
    let files = std::fs::read_dir(dir.path().join("raft")).unwrap();
    files.flatten().any(|file| file.file_name().to_string_lossy().starts_with("snapshot-"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_manager_uses_no_earlier_unlock_key() {
    let mut managers = Managers::start(3).await;
    let first = &managers.all[0];
    // Each manager has the old key in a snapshot, and the new one only in its log.
    let old = respecify(first, false, |spec| {
        spec.raft.get_or_insert_default().snapshot_interval = Some(1);
        spec.encryption_config.get_or_insert_default().auto_lock_managers = Some(true);
    })
    .await;
    let mut seen = (0, Instant::now());
    until("a snapshot on each manager", || {
        let version = first.store().read(|s| s.version);
        if version != seen.0 {
            seen = (version, Instant::now());
        }
        let quiet = seen.1.elapsed() > Duration::from_millis(500);
        quiet && managers.dirs.iter().all(has_snapshot)
    })
    .await;
    let new = respecify(first, true, |spec| {
        spec.raft.get_or_insert_default().snapshot_interval = Some(1_000_000);
    })
    .await;
    assert_ne!(old, new);
    let mut away = Vec::new();
    for manager in managers.all.drain(..) {
        away.push((manager.listening(), manager.certificate()));
        manager.shutdown().await;
    }
    let restart = |index: usize| {
        let (addr, certificate) = away[index].clone();
        Manager::restart(at(managers.dirs[index].path(), addr), certificate)
    };
    let alone = restart(1).await.unwrap();
    assert_eq!(alone.unlock_key(), Some(Some(old.clone())), "the state in its snapshot");
    let refused = alone.changed_unlock_key(Some(&new)).await.unwrap_err().to_string();
    assert!(refused.contains("The swarm does not have a leader."), "{refused}");
    // With a second manager there is a leader, and the state becomes current.
    let other = restart(2).await.unwrap();
    wait_for_write(&alone, "next").await;
    assert_eq!(alone.changed_unlock_key(Some(&new)).await.unwrap(), None);
    assert_eq!(alone.changed_unlock_key(Some(&old)).await.unwrap(), Some(Some(new.clone())));
    assert_eq!(other.changed_unlock_key(None).await.unwrap(), Some(Some(new)));
    for manager in [alone, other] {
        manager.shutdown().await;
    }
}
