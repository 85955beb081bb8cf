//! Recovery of managers: from expired certificates, from lost or failed stores, and from the loss
//! of the leader during a call.
#![expect(clippy::unwrap_used, reason = "where a test cannot be set up it fails")]

use crate::{
    managers::{Managers, at, manager_token, reachable, set_role},
    support::*,
};
use shoal_identity::{NodeCertificate, NodeKey, RootCa, Trust, client_config, connect};
use shoal_manager::{InitRequest, Manager, ManagerConfig};
use shoal_model::{Availability, ErrorKind, NodeState, State, Timestamp, docker};
use shoal_rpc::{IssueRequest, LeaveRequest, certificates_client::CertificatesClient};
use shoal_test_support::{timing, until, until_some};
use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::watch,
    time::{sleep, timeout},
};
use tonic::{Code, Status};

const HOUR: Duration = Duration::from_secs(3_600);

/// An expired certificate of the same root for the manager's node.
fn expired_certificate(manager: &Manager) -> NodeCertificate {
    let long_ago = Timestamp(now().0 - 100 * 24 * 3_600 * 1_000_000_000);
    certificate_from(manager, &manager.certificate(), long_ago, HOUR)
}

/// A certificate for the node of `present`, signed by the manager's root.
fn certificate_from(
    manager: &Manager,
    present: &NodeCertificate,
    from: Timestamp,
    lifetime: Duration,
) -> NodeCertificate {
    let (certificate, key) = manager.store().read(|state| {
        let cluster = state.cluster.as_ref().unwrap();
        (cluster.root_certificate.clone(), cluster.root_key.clone())
    });
    let root = RootCa::from_pem(&certificate, &key).unwrap();
    let (key, who) = (NodeKey::create().unwrap(), present.identity());
    let csr = key.csr_pem().unwrap();
    let pem = root.sign_node(&csr, &who.node_id, who.role, &who.cluster_id, from, lifetime);
    NodeCertificate::new(key, &pem.unwrap(), present.trust().clone()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_whose_certificates_have_ended_come_back_by_themselves() {
    let mut managers = Managers::start(3).await;
    let web = managers.all[0].control().create_service(service("web", 0, &[])).await.unwrap();
    let mut off: Vec<(SocketAddr, NodeCertificate)> = Vec::new();
    for manager in managers.all.drain(..) {
        off.push((manager.listening(), expired_certificate(&manager)));
        manager.shutdown().await;
    }
    for (dir, (addr, certificate)) in managers.dirs.iter().zip(&off) {
        let manager = Manager::restart(at(dir.path(), *addr), certificate.clone()).await.unwrap();
        managers.all.push(manager);
    }
    sleep(Duration::from_secs(2)).await;
    assert!(
        managers.all.iter().all(|m| m.leader().is_none()),
        "no manager accepts the others' certificates"
    );
    for manager in &managers.all {
        let renewed = manager.renew_expired_certificate().await.unwrap();
        assert_eq!(renewed.identity(), manager.certificate().identity());
        assert!(renewed.validity()[1] > now());
        manager.set_certificate(renewed).unwrap();
    }
    until_some("a leader", || managers.all[0].leader()).await;
    managers.all[0].control().catch_up().await.unwrap();
    assert!(managers.all[0].store().read(|s| s.services.contains_key(&web)));
    managers.all[1].control().create_service(service("next", 0, &[])).await.unwrap();

    // After `--force-new-cluster` with an expired certificate the manager accepts its own node.
    for manager in managers.all.drain(..) {
        manager.shutdown().await;
    }
    let config = at(managers.dirs[0].path(), off[0].0);
    let forced = Manager::force_new_cluster(config, off[0].1.clone()).await.unwrap();
    forced.set_certificate(forced.renew_expired_certificate().await.unwrap()).unwrap();
    let agent = Agent::start(forced.listening(), forced.certificate()).await;
    wait_until(&forced, "its node is there", |s| {
        s.nodes[&agent.id()].status.state == NodeState::Ready
    })
    .await;
    forced.shutdown().await;
}

/// Asks for the next certificate with this one.
async fn ask(addr: SocketAddr, present: &NodeCertificate) -> Result<NodeCertificate, Status> {
    let tls = client_config(present.trust(), Some(present)).unwrap();
    let mut client = CertificatesClient::new(connect(addr, tls).await.unwrap());
    let key = NodeKey::create().unwrap();
    let request = IssueRequest { csr: key.csr_pem().unwrap(), ..Default::default() };
    let reply = client.issue(request).await?.into_inner();
    let trust = Trust::from_pem(&reply.root).unwrap();
    Ok(NodeCertificate::new(key, &reply.certificate, trust).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_whose_certificate_has_expired_renews_it_and_comes_back() {
    let managers = Managers::start(2).await;
    let [first, second] = &managers.all[..] else { panic!() };
    let worker = join(first.listening(), &worker_token(first)).await.unwrap();
    let id = worker.identity().node_id.clone();
    // The session must begin before the certificate expires.
    let expiring = certificate_from(first, &worker, now(), Duration::from_secs(8));
    let agent = Agent::start(first.listening(), expiring.clone()).await;
    wait_until(first, "it is there", |s| s.nodes[&id].status.state == NodeState::Ready).await;
    drop(agent);
    let expired = expiring.validity()[1].after(Duration::from_millis(1_500));
    until("the certificate expires", || now() > expired).await;
    // A session that begins while the node is being marked as down is ended, and the agent of these
    // tests does not connect again.
    wait_until(first, "it is down", |s| s.nodes[&id].status.state == NodeState::Down).await;

    let mut client = dispatcher(first.listening(), &expiring).await;
    let refused = client.leave(LeaveRequest {}).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    // An old disk of the node is of no use.
    let old = certificate_from(first, &worker, Timestamp(now().0 - 3_700_000_000_000), HOUR / 2);
    for manager in [first, second] {
        let refused = ask(manager.listening(), &old).await.unwrap_err();
        assert!(refused.message().contains("has had a newer one"), "{refused}");
    }
    ask(first.listening(), &expiring).await.unwrap();
    let renewed = ask(second.listening(), &expiring).await.unwrap();
    assert_eq!(renewed.identity(), worker.identity());
    let [since, end] = renewed.validity();
    assert!(end > now());
    let back = Agent::start(first.listening(), renewed).await;
    let reported = |s: &State| s.nodes[&id].tls.as_ref().and_then(|tls| tls.since) == Some(since);
    wait_until(first, "it is back", reported).await;
    let refused = ask(first.listening(), &expiring).await.unwrap_err();
    assert!(refused.message().contains("has had a newer one"), "{refused}");
    drop(back);
    first.control().remove_node(&id, true).await.unwrap();
    let refused = ask(second.listening(), &expiring).await.unwrap_err();
    assert!(refused.message().contains("is not in this swarm any more"), "{refused}");
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_demoted_manager_does_not_renew_its_own_certificate() {
    let managers = Managers::start(2).await;
    let [first, second] = &managers.all[..] else { panic!() };
    second.renew_expired_certificate().await.expect("it is a manager");
    let id = second.node_id().to_owned();
    set_role(first, &id, docker::NodeSpecRoleEnum::WORKER).await.unwrap();
    // The manager's own state counts.
    wait_until(second, "it has applied the demotion", |s| {
        s.nodes[&id].role == shoal_model::Role::Worker
    })
    .await;
    let refused = second.renew_expired_certificate().await.unwrap_err().to_string();
    assert!(refused.contains("no longer a manager"), "{refused}");
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_lost_its_store_gets_all_of_it_again_and_only_then_its_vote() {
    let mut managers = Managers::start(3).await;
    let web = managers.all[0].control().create_service(service("web", 0, &[])).await.unwrap();
    let lost = managers.all.pop().unwrap();
    let (addr, certificate) = (lost.listening(), lost.certificate());
    lost.shutdown().await;
    let dir = managers.dirs[2].path();
    std::fs::remove_dir_all(dir.join("raft")).unwrap();
    let leader = &managers.all[0];
    let store = leader.store().clone();
    let voters = move || store.members().iter().filter(|m| m.voter).count();
    // The time without a vote is too short to poll for. But the log has to pass this proxy in it.
    let (count, (report, fewest)) = (voters.clone(), watch::channel(voters()));
    let on_data = move || report.send_modify(|fewest| *fewest = count().min(*fewest));
    let config = ManagerConfig { advertise: addr, ..reachable(dir) };
    let _proxy = proxy(addr, config.listen, on_data).await;
    let known = [managers.all[1].listening()];
    let back = Manager::join(config, certificate, &known).await.unwrap();
    assert_eq!(*fewest.borrow(), 2, "its vote does not count meanwhile");
    assert_eq!(voters(), 3);
    assert!(back.store().read(|s| s.services.contains_key(&web)));
    assert!(leader.failure().is_none(), "{:?}", leader.failure());
    back.control().create_service(service("next", 0, &[])).await.unwrap();
    managers.all.push(back);
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_has_failed_is_shown_as_unreachable_and_starts_again() {
    let mut managers = Managers::start(3).await;
    let failing = managers.all.pop().unwrap();
    let [first, second] = &managers.all[..] else { panic!() };
    let agent = Agent::start(first.listening(), failing.certificate()).await;
    let id = agent.id();
    // Its server still answers, but not its store.
    failing.store().clone().shutdown().await;
    wait_until(first, "the status shows it", |s| {
        let status = &s.nodes[&id].status;
        status.state == NodeState::Ready && status.message.contains("manager does not respond")
    })
    .await;
    let needed = second.node_id();
    let refused = set_role(first, needed, docker::NodeSpecRoleEnum::WORKER).await;
    let refused = refused.unwrap_err();
    assert_eq!(refused.kind, ErrorKind::FailedPrecondition);
    assert!(refused.message.contains("would result in a loss of quorum"), "{refused}");

    let config = at(managers.dirs[2].path(), failing.listening());
    let again = failing.restart_failed(config).await.unwrap();
    wait_until(first, "it is back", |s| s.nodes[&id].status.message.is_empty()).await;
    again.control().create_service(service("web", 0, &[])).await.unwrap();
    managers.all.push(again);
    managers.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_join_releases_port_and_store() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let manager = Manager::init(reachable(dirs[0].path()), InitRequest::default()).await.unwrap();
    let certificate = manager.certificate();
    manager.shutdown().await;
    let config = reachable(dirs[1].path());
    let unused = [reachable(dirs[1].path()).listen];
    let joining = Manager::join(config.clone(), certificate.clone(), &unused);
    timeout(Duration::from_secs(1), joining).await.map(drop).expect_err("no manager answers there");
    let forced = Manager::force_new_cluster(config, certificate).await.err().unwrap();
    assert!(forced.is_missing_store(), "{forced}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_to_a_failing_leader_is_done_once_or_reported_as_unconfirmed() {
    let mut managers = Managers::start(3).await;
    let leader = managers.take_leader().await;
    let other = managers.all[0].control();
    let writing = async {
        let mut made = Vec::new();
        for number in 0..60 {
            let name = format!("web{number}");
            match other.create_service(service(&name, 0, &[])).await {
                Ok(id) => made.push((name, id)),
                Err(refusal) => {
                    assert_eq!(refusal.kind, ErrorKind::Unconfirmed, "{refusal}");
                    assert!(refusal.message.contains("may or may not have been made"), "{refusal}");
                }
            }
        }
        made
    };
    let dying = async {
        sleep(Duration::from_millis(50)).await;
        leader.store().clone().shutdown().await;
    };
    let (made, ()) = tokio::join!(writing, dying);
    other.catch_up().await.unwrap();
    managers.all[0].store().read(|state| {
        for (name, id) in &made {
            assert_eq!(state.service_named(name).map(|s| &s.id), Some(id));
        }
    });
    assert!(made.len() >= 59, "{}", made.len());
    leader.shutdown().await;
    managers.end().await;
}

/// A proxy to another address. It holds all data back while the sender has the value `true`, and
/// calls `on_data` before it passes any on.
async fn proxy(
    listen: SocketAddr,
    target: SocketAddr,
    on_data: impl Fn() + Clone + Send + 'static,
) -> (SocketAddr, watch::Sender<bool>) {
    async fn forward_data(
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        mut held: watch::Receiver<bool>,
        on_data: impl Fn(),
    ) {
        let mut chunk = vec![0; 16 << 10];
        while let Ok(read @ 1..) = from.read(&mut chunk).await {
            let goes_on = held.wait_for(|held| !held).await.is_ok();
            on_data();
            if !goes_on || to.write_all(&chunk[..read]).await.is_err() {
                return;
            }
        }
    }
    let listener = TcpListener::bind(listen).await.unwrap();
    let (addr, (hold, held)) = (listener.local_addr().unwrap(), watch::channel(false));
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(target).await else { continue };
            let ((from, back), (answers, to)) = (near.into_split(), far.into_split());
            tokio::spawn(forward_data(from, to, held.clone(), on_data.clone()));
            tokio::spawn(forward_data(answers, back, held.clone(), on_data.clone()));
        }
    });
    (addr, hold)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_does_not_wait_for_a_lost_leader_once_another_leads() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let direct = reachable(dirs[0].path());
    let (advertise, hold) = proxy(loopback(), direct.listen, || ()).await;
    let config = ManagerConfig { advertise, ..direct };
    let leader = Manager::init(config, InitRequest::default()).await.unwrap();
    let mut others = Vec::new();
    for dir in &dirs[1..] {
        let certificate = join(leader.listening(), &manager_token(&leader)).await.unwrap();
        let known = [leader.listening()];
        others.push(Manager::join(reachable(dir.path()), certificate, &known).await.unwrap());
    }
    let control = others[0].control();
    control.create_service(service("before", 0, &[])).await.unwrap();

    hold.send_replace(true);
    let writing = tokio::spawn(async move { control.create_service(service("web", 0, &[])).await });
    sleep(Duration::from_millis(100)).await;
    leader.store().clone().shutdown().await;
    let lost = leader.node_id().to_owned();
    until_some("another leader", || others[0].leader().filter(|leader| *leader != lost)).await;
    let elected = Instant::now();
    let web = writing.await.unwrap().unwrap();
    timing::at_most(elected.elapsed(), Duration::from_secs(1), "the write after the election");
    others[0].control().catch_up().await.unwrap();
    assert!(others[0].store().read(|s| s.services.contains_key(&web)));
    hold.send_replace(false);
    for manager in others.into_iter().chain([leader]) {
        manager.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_manager_can_start_drained() {
    let dir = tempfile::tempdir().unwrap();
    let request = InitRequest { availability: Availability::Drain, ..Default::default() };
    let manager = Manager::init(reachable(dir.path()), request).await.unwrap();
    let agent = Agent::start(manager.listening(), manager.certificate()).await;
    wait_until(&manager, "it is there", |s| s.nodes[&agent.id()].status.state == NodeState::Ready)
        .await;
    let availability = manager.store().read(|s| s.nodes[&agent.id()].availability);
    assert_eq!(availability, Availability::Drain);
    manager.shutdown().await;
}
