//! TLS and gRPC on loopback: accepted and refused connections.

use crate::common::{DAY, TestCluster, before, now};
use shoal_common::boxed;
use shoal_identity::{
    IdentityError, Members, MembershipStatus, NodeCertificate, Peer, RaftListener, client_config,
    connect, connect_within, fetch_clock_offset, fetch_root, peer_config, raft_client_config,
    serve, server_config,
};
use shoal_model::{Role, Timestamp};
use shoal_rpc::{
    AgentMessage, AttachReply, AttachRequest, FindNetworkReply, FindNetworkRequest, HealthReport,
    HealthReportAck, Holdings, IssueReply, IssueRequest, LeaveReply, LeaveRequest, LogAck,
    LogBatch, LogLine, ManagerMessage, PathReport, PathReportAck, RootReply, RootRequest,
    certificates_client::CertificatesClient,
    certificates_server::{Certificates, CertificatesServer},
    dispatcher_client::DispatcherClient,
    dispatcher_server::{Dispatcher, DispatcherServer},
};
use shoal_test_support::{PATIENCE, patiently, timing};
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{oneshot, watch},
    task::{JoinHandle, JoinSet},
};
use tonic::{Code, Request, Response, Status, Streaming, service::Routes, transport::Channel};

/// Answers `Root` and `Leave`; keeps `Session` open, and reads only the first message of
/// `PublishLogs`.
struct Manager {
    root: String,
}

#[boxed]
impl Certificates for Manager {
    async fn root(&self, _: Request<RootRequest>) -> Result<Response<RootReply>, Status> {
        // Its clock is behind by a long time.
        Ok(Response::new(RootReply { certificate: self.root.clone(), time: 1, data_path_port: 0 }))
    }

    async fn issue(&self, request: Request<IssueRequest>) -> Result<Response<IssueReply>, Status> {
        let peer = Peer::of(&request)?;
        let once = peer.expired.as_ref().map(|e| format!("once {}", e.node_id));
        let node_id = peer.identity.as_ref().map(|i| i.node_id.clone()).or(once);
        let node_id = node_id.unwrap_or_default();
        Ok(Response::new(IssueReply { node_id, ..IssueReply::default() }))
    }
}

#[boxed]
impl Dispatcher for Manager {
    type SessionStream = tokio_stream::Pending<Result<ManagerMessage, Status>>;
    type WatchBansStream = tokio_stream::Pending<Result<shoal_rpc::BanPart, Status>>;

    async fn session(
        &self,
        _: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        Ok(Response::new(tokio_stream::pending()))
    }

    async fn publish_logs(
        &self,
        request: Request<Streaming<LogBatch>>,
    ) -> Result<Response<LogAck>, Status> {
        let mut batches = request.into_inner();
        batches.message().await?;
        std::future::pending::<()>().await;
        drop(batches);
        Ok(Response::new(LogAck {}))
    }

    async fn report_paths(
        &self,
        _: Request<PathReport>,
    ) -> Result<Response<PathReportAck>, Status> {
        Ok(Response::new(PathReportAck {}))
    }

    async fn report_health(
        &self,
        _: Request<HealthReport>,
    ) -> Result<Response<HealthReportAck>, Status> {
        Ok(Response::new(HealthReportAck::default()))
    }

    async fn leave(&self, request: Request<LeaveRequest>) -> Result<Response<LeaveReply>, Status> {
        let peer = Peer::of(&request)?;
        assert!(peer.addr.ip().is_loopback());
        // The reply is empty; the identity comes back as metadata.
        let mut response = Response::new(LeaveReply {});
        response.metadata_mut().insert("node", peer.node()?.node_id.parse().unwrap());
        Ok(response)
    }

    async fn announce(
        &self,
        _: Request<shoal_rpc::Announcement>,
    ) -> Result<Response<shoal_rpc::AnnouncementAck>, Status> {
        Err(Status::unimplemented("no test calls it"))
    }

    async fn attach(&self, _: Request<AttachRequest>) -> Result<Response<AttachReply>, Status> {
        Ok(Response::new(AttachReply::default()))
    }

    async fn find_network(
        &self,
        _: Request<FindNetworkRequest>,
    ) -> Result<Response<FindNetworkReply>, Status> {
        Ok(Response::new(FindNetworkReply::default()))
    }

    async fn find_unneeded(&self, _: Request<Holdings>) -> Result<Response<Holdings>, Status> {
        Ok(Response::new(Holdings::default()))
    }

    async fn report_containers(
        &self,
        _: Request<shoal_rpc::ContainerReport>,
    ) -> Result<Response<shoal_rpc::ContainerReportAck>, Status> {
        Ok(Response::new(shoal_rpc::ContainerReportAck {}))
    }

    async fn change_bans(
        &self,
        _: Request<shoal_rpc::ChangeBansRequest>,
    ) -> Result<Response<shoal_rpc::ChangeBansReply>, Status> {
        Err(Status::unimplemented("no test calls it"))
    }

    async fn request_call_back(
        &self,
        _: Request<shoal_rpc::CallBackRequest>,
    ) -> Result<Response<shoal_rpc::CallBackTicket>, Status> {
        Err(Status::unimplemented("not needed"))
    }

    async fn report_traffic(
        &self,
        _: Request<Streaming<shoal_rpc::TrafficReport>>,
    ) -> Result<Response<shoal_rpc::TrafficAck>, Status> {
        Err(Status::unimplemented("no test calls it"))
    }

    async fn follow_http(
        &self,
        _: Request<shoal_rpc::FollowHttpRequest>,
    ) -> Result<Response<shoal_rpc::HttpEntries>, Status> {
        Err(Status::unimplemented("no test calls it"))
    }

    async fn watch_bans(
        &self,
        _: Request<shoal_rpc::WatchBansRequest>,
    ) -> Result<Response<Self::WatchBansStream>, Status> {
        Err(Status::unimplemented("no test calls it"))
    }
}

/// Every node is a member, except the named one.
#[derive(Clone, Default)]
struct AllBut(Arc<Mutex<String>>);

impl Members for AllBut {
    fn membership_status(&self, node_id: &str) -> MembershipStatus {
        match *self.0.lock().unwrap() == node_id {
            true => MembershipStatus::Removed,
            false => MembershipStatus::Unknown,
        }
    }

    fn connect_timeout(&self) -> Duration {
        Duration::from_secs(2)
    }
}

struct Server {
    addr: SocketAddr,
    removed: AllBut,
    tls: watch::Sender<Arc<rustls::ServerConfig>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), IdentityError>>,
}

async fn start(node: &NodeCertificate) -> Server {
    start_with(node, None).await
}

async fn start_with(node: &NodeCertificate, raft: Option<RaftListener>) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let root = node.trust().pem().to_owned();
    let routes = Routes::new(CertificatesServer::new(Manager { root: root.clone() }))
        .add_service(DispatcherServer::new(Manager { root }));
    let (tls, newest) = watch::channel(server_config(node).unwrap());
    let (stop, stopped) = oneshot::channel();
    let removed = AllBut::default();
    let task =
        tokio::spawn(serve(listener, newest, routes, raft, Arc::new(removed.clone()), async {
            let _ = stopped.await;
        }));
    Server { addr, removed, tls, stop, task }
}

async fn dial(
    server: &Server,
    cluster: &TestCluster,
    node: Option<&NodeCertificate>,
) -> Result<Channel, IdentityError> {
    let trust = cluster.ca.certificate().clone().into();
    connect(server.addr, client_config(&trust, node).unwrap()).await
}

async fn leave(channel: Channel) -> Result<String, Status> {
    let reply = DispatcherClient::new(channel).leave(LeaveRequest {}).await?;
    Ok(reply.metadata().get("node").unwrap().to_str().unwrap().to_owned())
}

#[tokio::test]
async fn without_a_certificate_only_the_certificates_service_answers() {
    let cluster = TestCluster::new();
    let server = start(&cluster.node(Role::Manager)).await;
    let channel = dial(&server, &cluster, None).await.unwrap();
    let reply = CertificatesClient::new(channel.clone()).root(RootRequest {}).await.unwrap();
    assert_eq!(reply.into_inner().certificate, cluster.ca.certificate().pem());
    CertificatesClient::new(channel.clone()).issue(IssueRequest::default()).await.unwrap();
    let status = leave(channel.clone()).await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated);
    assert!(status.message().contains("join the swarm first"), "{status}");
    let mut dispatcher = DispatcherClient::new(channel);
    let session = dispatcher.session(tokio_stream::iter([AgentMessage::default()]));
    assert_eq!(session.await.unwrap_err().code(), Code::Unauthenticated);
}

#[tokio::test]
async fn nodes_are_known_by_their_certificates() {
    let cluster = TestCluster::new();
    let server = start(&cluster.node(Role::Manager)).await;
    for role in [Role::Worker, Role::Manager] {
        let node = cluster.node(role);
        let channel = dial(&server, &cluster, Some(&node)).await.unwrap();
        assert_eq!(leave(channel.clone()).await.unwrap(), node.identity().node_id);
        let issue = CertificatesClient::new(channel).issue(IssueRequest::default()).await.unwrap();
        assert_eq!(issue.into_inner().node_id, node.identity().node_id);
    }
}

#[tokio::test]
async fn a_node_that_is_removed_is_refused_on_the_connection_it_has() {
    let cluster = TestCluster::new();
    let server = start(&cluster.node(Role::Manager)).await;
    let node = cluster.node(Role::Worker);
    let channel = dial(&server, &cluster, Some(&node)).await.unwrap();
    leave(channel.clone()).await.unwrap();
    server.removed.0.lock().unwrap().clone_from(&node.identity().node_id);
    let status = leave(channel).await.unwrap_err();
    assert_eq!(status.code(), Code::NotFound);
    assert!(status.message().contains("is not in this swarm any more"), "{status}");
}

#[tokio::test]
async fn a_renewed_certificate_is_shown_to_new_connections_and_a_peer_must_be_the_one_meant() {
    let cluster = TestCluster::new();
    let (first, second) = (cluster.node(Role::Manager), cluster.node(Role::Manager));
    let server = start(&first).await;
    let own = cluster.node(Role::Manager);
    let to = async |peer: &NodeCertificate| {
        let tls = peer_config(&own, &peer.identity().node_id).unwrap();
        connect(server.addr, tls).await.map(drop).map_err(|e| e.to_string())
    };
    to(&first).await.unwrap();
    let refused = to(&second).await.unwrap_err();
    assert!(refused.contains(&format!("it is node {}'s", first.identity().node_id)), "{refused}");
    server.tls.send_replace(server_config(&second).unwrap());
    to(&second).await.unwrap();
    to(&first).await.unwrap_err();
}

#[tokio::test]
async fn an_unknown_method_is_denied_even_to_managers() {
    let cluster = TestCluster::new();
    let server = start(&cluster.node(Role::Manager)).await;
    let channel = dial(&server, &cluster, Some(&cluster.node(Role::Manager))).await.unwrap();
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.unwrap();
    let status = grpc
        .unary::<_, RootReply, _>(
            Request::new(RootRequest {}),
            "/shoal.v1.Certificates/Other".parse().unwrap(),
            tonic_prost::ProstCodec::<RootRequest, RootReply>::default(),
        )
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
    assert!(status.message().contains("no such method"), "{status}");
}

/// Calls as `client` and expects a refusal; the server closes the connection.
async fn refused(server: &Server, cluster: &TestCluster, client: &NodeCertificate) {
    let called = match dial(server, cluster, Some(client)).await {
        // With TLS 1.3 the client may believe the handshake done before it is refused.
        Ok(channel) => leave(channel).await.map_err(|status| status.code()),
        Err(_) => Err(Code::Unavailable),
    };
    assert!(matches!(called, Err(Code::Unavailable | Code::Unknown)), "{called:?}");
}

#[tokio::test]
async fn a_certificate_from_the_future_is_accepted_but_none_of_another_root() {
    let (cluster, other) = (TestCluster::new(), TestCluster::new());
    let server = start(&cluster.node(Role::Manager)).await;
    refused(&server, &cluster, &other.node(Role::Manager)).await;
    let future = cluster.node_at(Role::Worker, now().after(DAY));
    leave(dial(&server, &cluster, Some(&future)).await.unwrap()).await.unwrap();
    refused(&server, &cluster, &other.node_at(Role::Worker, now().after(DAY))).await;
    // The server still works.
    let node = cluster.node(Role::Worker);
    leave(dial(&server, &cluster, Some(&node)).await.unwrap()).await.unwrap();
}

#[tokio::test]
async fn with_an_expired_certificate_a_node_may_renew_it_and_nothing_else() {
    let cluster = TestCluster::new();
    let runtime = tokio::runtime::Handle::current();
    let root = String::new();
    let routes = Routes::new(DispatcherServer::new(Manager { root }));
    let node = cluster.node(Role::Manager);
    let server = start_with(&node, Some(RaftListener { runtime, routes })).await;
    for role in [Role::Worker, Role::Manager] {
        let expired = cluster.node_at(role, before(now(), 91 * DAY));
        let channel = dial(&server, &cluster, Some(&expired)).await.unwrap();
        let issue = CertificatesClient::new(channel.clone()).issue(IssueRequest::default()).await;
        // The test's manager answers by the caller: this one is no member, but a former node.
        assert_eq!(issue.unwrap().into_inner().node_id, format!("once {}", id_of(&expired)));
        let refused = leave(channel).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated);
        assert!(refused.message().contains("certificate has expired"), "{refused}");
        let connection =
            connect(server.addr, raft_client_config(&expired, id_of(&node)).unwrap()).await;
        assert!(connection.is_err(), "an expired certificate was accepted for Raft");
    }
    let (foreign, long_ago) = (TestCluster::new(), before(now(), 91 * DAY));
    refused(&server, &cluster, &foreign.node_at(Role::Worker, long_ago)).await;
}

fn id_of(node: &NodeCertificate) -> &str {
    &node.identity().node_id
}

/// The reason why a client refuses a server.
async fn distrust(server: &NodeCertificate, client: &TestCluster) -> String {
    let server = start(server).await;
    dial(&server, client, None).await.expect_err("must not be trusted").to_string()
}

#[tokio::test]
async fn clients_trust_only_managers_of_their_root() {
    let (cluster, other) = (TestCluster::new(), TestCluster::new());
    let worker = distrust(&cluster.node(Role::Worker), &cluster).await;
    assert!(worker.contains("it is a worker's"), "{worker}");
    assert!(worker.contains("cannot connect to the manager at 127.0.0.1:"), "{worker}");
    let foreign = distrust(&other.node(Role::Manager), &cluster).await;
    assert!(foreign.contains("invalid peer certificate"), "{foreign}");
    let expired = cluster.node_at(Role::Manager, before(now(), 91 * DAY));
    let expired = distrust(&expired, &cluster).await;
    assert!(expired.contains("expired"), "{expired}");
}

#[tokio::test]
async fn a_root_is_trusted_before_its_start_but_not_after_its_end() {
    let old = TestCluster::made_at(before(now(), 20 * 365 * DAY + DAY));
    // Its managers can still make certificates that are valid by themselves.
    let manager = old.node(Role::Manager);
    let reason = distrust(&manager, &old).await;
    assert!(reason.contains("root certificate is not valid: it has expired"), "{reason}");
    let early = TestCluster::made_at(now().after(DAY));
    let server = start(&early.node_at(Role::Manager, now())).await;
    dial(&server, &early, None).await.unwrap();
}

#[tokio::test]
async fn a_root_with_another_digest_is_not_believed() {
    let (cluster, other) = (TestCluster::new(), TestCluster::new());
    let server = start(&cluster.node(Role::Manager)).await;
    let root = fetch_root(server.addr, cluster.ca.digest()).await.unwrap();
    let ahead = fetch_clock_offset(server.addr).await.unwrap();
    assert!(ahead > 1_000_000, "{ahead}");
    assert_eq!(&root, cluster.ca.certificate());
    let error = fetch_root(server.addr, other.ca.digest()).await.unwrap_err();
    assert!(matches!(error, IdentityError::WrongRoot { .. }));
    let text = error.to_string();
    assert!(text.contains("remote CA does not match fingerprint"), "{text}");
    assert!(text.contains(&other.ca.digest().to_string()), "{text}");
}

#[tokio::test]
async fn a_client_that_sends_nothing_or_no_tls_does_not_delay_others() {
    let cluster = TestCluster::new();
    let server = start(&cluster.node(Role::Manager)).await;
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(TcpStream::connect(server.addr).await.unwrap());
    }
    let mut plain = TcpStream::connect(server.addr).await.unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    let begun = Instant::now();
    let node = cluster.node(Role::Worker);
    leave(dial(&server, &cluster, Some(&node)).await.unwrap()).await.unwrap();
    timing::at_most(begun.elapsed(), Duration::from_secs(3), "a call beside idle clients");
    let mut answer = Vec::new();
    let _ = plain.read_to_end(&mut answer).await;
    assert!(!answer.starts_with(b"HTTP"), "nothing is spoken without TLS");
}

#[tokio::test]
async fn unread_streams_block_no_other_call_on_their_connection() {
    let cluster = TestCluster::new();
    let server = start(&cluster.node(Role::Manager)).await;
    let channel = dial(&server, &cluster, Some(&cluster.node(Role::Worker))).await.unwrap();
    let line = LogLine { line: vec![b'x'; 16 << 10], ..LogLine::default() };
    let batch = LogBatch { subscription: String::new(), lines: vec![line] };
    let mut logs = JoinSet::new();
    for _ in 0..200 {
        let (mut client, batch) = (DispatcherClient::new(channel.clone()), batch.clone());
        logs.spawn(async move {
            client.publish_logs(tokio_stream::iter(std::iter::repeat(batch))).await
        });
    }
    // Until all windows are full.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let left = tokio::time::timeout(PATIENCE, leave(channel)).await;
    left.expect("the call waited behind logs").unwrap();
    assert!(logs.try_join_next().is_none(), "else they were read, and the test shows nothing");
}

fn anonymous(cluster: &TestCluster) -> Arc<rustls::ClientConfig> {
    client_config(&cluster.ca.certificate().clone().into(), None).unwrap()
}

/// Moves the clock forward. It runs normally otherwise, because the sockets are real.
async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::sleep(time).await;
    tokio::time::resume();
}

#[tokio::test]
async fn an_open_port_without_a_handshake_is_late_and_a_closed_one_is_not() {
    let tls = anonymous(&TestCluster::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let client = tokio::spawn(connect_within(PATIENCE, None, addr, tls.clone()));
    let (tcp, _) = listener.accept().await.unwrap();
    tcp.peek(&mut [0]).await.unwrap();
    skip(PATIENCE * 2).await;
    assert!(matches!(client.await.unwrap(), Err(IdentityError::Late { .. })));
    drop(listener);
    assert!(matches!(connect(addr, tls).await, Err(IdentityError::Connect { .. })));
}

#[tokio::test]
async fn a_handshake_that_makes_progress_outlasts_its_timeout() {
    let cluster = TestCluster::new();
    let tls = server_config(&cluster.node(Role::Manager)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let limit = Duration::from_secs(3_600);
    let client = tokio::spawn(connect_within(limit, None, addr, anonymous(&cluster)));
    let (tcp, _) = listener.accept().await.unwrap();
    tcp.peek(&mut [0]).await.unwrap();
    skip(limit * 3 / 4).await;
    let mut stream = tokio_rustls::TlsAcceptor::from(tls).accept(tcp).await.unwrap();
    skip(limit * 3 / 4).await;
    let empty_settings_frame = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    stream.write_all(&empty_settings_frame).await.unwrap();
    client.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_server_signs_nothing_for_a_client_that_has_given_up() {
    let cluster = TestCluster::new();
    let server = start(&cluster.node(Role::Manager)).await;
    // These calls block, so the server runs only after the client has closed its side.
    let mut tcp = std::net::TcpStream::connect(server.addr).unwrap();
    let client = rustls::ClientConnection::new(anonymous(&cluster), server.addr.ip().into());
    client.unwrap().write_tls(&mut tcp).unwrap();
    tcp.shutdown(std::net::Shutdown::Write).unwrap();
    tcp.set_nonblocking(true).unwrap();
    let received = TcpStream::from_std(tcp).unwrap().read_to_end(&mut Vec::new()).await;
    assert_eq!(received.unwrap(), 0);
}

#[tokio::test]
async fn an_unreachable_manager_is_reported_with_its_address() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    drop(listener);
    let error = fetch_root(addr, TestCluster::new().ca.digest()).await.unwrap_err().to_string();
    assert!(error.contains(&addr.to_string()) && error.contains("refused"), "{error}");
}

#[tokio::test]
async fn shutdown_ends_within_its_grace_even_with_a_session_open() {
    let cluster = TestCluster::new();
    let server = start(&cluster.node(Role::Manager)).await;
    let channel = dial(&server, &cluster, Some(&cluster.node(Role::Worker))).await.unwrap();
    let session = DispatcherClient::new(channel)
        .session(tokio_stream::pending::<AgentMessage>())
        .await
        .unwrap();
    let begun = Instant::now();
    server.stop.send(()).unwrap();
    patiently("the shutdown", server.task).await.unwrap().unwrap();
    timing::at_most(begun.elapsed(), Duration::from_secs(4), "the shutdown");
    drop(session);
    assert!(TcpStream::connect(server.addr).await.is_err(), "the port is closed");
}

#[test]
fn raft_calls_are_answered_while_all_others_wait() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (cluster, raft) = (TestCluster::new(), tokio::runtime::Runtime::new().unwrap());
    let manager = cluster.node(Role::Manager);
    let routes = Routes::new(DispatcherServer::new(Manager { root: String::new() }));
    let raft_listener = RaftListener { runtime: raft.handle().clone(), routes };
    // The server's own runtime has one thread, which this test blocks.
    let (block, block_requested) = oneshot::channel::<()>();
    let (blocked, is_blocked) = oneshot::channel::<()>();
    let (unblock, unblocked) = std::sync::mpsc::channel::<()>();
    let (finish, finished) = oneshot::channel::<()>();
    let (address, addr) = std::sync::mpsc::channel();
    let server = {
        let manager = manager.clone();
        std::thread::spawn(move || {
            runtime().block_on(async {
                let server = start_with(&manager, Some(raft_listener)).await;
                address.send(server.addr).unwrap();
                block_requested.await.unwrap();
                blocked.send(()).unwrap();
                unblocked.recv().unwrap();
                finished.await.unwrap();
                server.stop.send(()).unwrap();
                server.task.await.unwrap().unwrap();
            });
        })
    };
    let addr = addr.recv().unwrap();
    runtime().block_on(async {
        let id = &manager.identity().node_id;
        let ask = |role| {
            let node = cluster.node(role);
            let tls = raft_client_config(&node, id).unwrap();
            async move { connect(addr, tls).await.map(|c| (node, c)) }
        };
        let (worker, channel) = (cluster.node(Role::Worker), ask(Role::Manager).await);
        let (node, channel) = channel.unwrap();
        assert_eq!(leave(channel.clone()).await.unwrap(), node.identity().node_id);
        let root = CertificatesClient::new(channel.clone()).root(RootRequest {}).await;
        assert_eq!(root.unwrap_err().code(), Code::Unimplemented, "Raft's server does not have it");

        // Without pings, which the blocked server would not respond to.
        let ordinary =
            connect_within(PATIENCE, None, addr, peer_config(&worker, id).unwrap()).await.unwrap();
        leave(ordinary.clone()).await.unwrap();
        block.send(()).unwrap();
        is_blocked.await.unwrap();
        patiently("a call on Raft's connection", leave(channel)).await.unwrap();
        let mut waiting = std::pin::pin!(leave(ordinary));
        let early = tokio::time::timeout(Duration::from_millis(200), waiting.as_mut()).await;
        assert!(early.is_err(), "the server is not blocked, so the test shows nothing");
        unblock.send(()).unwrap();
        waiting.await.unwrap();

        let refused = ask(Role::Worker).await;
        assert!(refused.is_err(), "Raft's server accepted a worker");
    });
    finish.send(()).unwrap();
    server.join().unwrap();
}

#[test]
fn times_are_in_nanoseconds() {
    // Guards the helpers above: a wrong unit would make the tests of dates meaningless.
    assert_eq!(before(Timestamp(5_000_000_000), Duration::from_secs(2)), Timestamp(3_000_000_000));
}
