//! A session with managers on loopback that do not lead.
use super::*;
use crate::reports::Reports;
use shoal_identity::{
    Members, MembershipStatus, NODE_VALIDITY, NodeKey, Peer, RootCa, serve, server_config,
};
use shoal_model::{Role, WrongBase};
use shoal_rpc::{Assignment, LogSubscription, Section, dispatcher_server::SERVICE_NAME};
use shoal_test_support::{PATIENCE, until};
use std::{
    convert::Infallible,
    future::{Ready, pending, ready},
    task::{self, Poll},
};
use tokio::net::TcpListener;
use tonic::{
    body::Body,
    codegen::{Service, http},
    server::NamedService,
    service::Routes,
    transport::Channel,
};

#[derive(Default)]
struct EmptyNode(Reports);

impl SessionHandler for EmptyNode {
    type AssignmentAssembler = ();

    fn begin(&self, (): &mut ()) -> Vec<Section> {
        Vec::new()
    }

    fn reports(&self) -> &Reports {
        &self.0
    }

    fn applied(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }

    fn take(&self, (): &mut (), _: Assignment) -> Result<Option<WrongBase>> {
        Ok(None)
    }

    fn release(&self, _: Vec<String>) {}

    fn publish(
        self: &Arc<Self>,
        _: Channel,
        _: LogSubscription,
    ) -> impl Future<Output = ()> + Send + 'static {
        pending()
    }
}

/// Responds that there is no leader, and records where each request came from.
#[derive(Clone, Default)]
struct Candidate(Arc<Mutex<Vec<SocketAddr>>>);

impl NamedService for Candidate {
    const NAME: &'static str = SERVICE_NAME;
}

impl Service<http::Request<Body>> for Candidate {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.0.lock().push(request.extensions().get::<Peer>().unwrap().addr);
        let info = ManagersInfo { role: "manager".to_owned(), ..ManagersInfo::default() };
        let refusal = Status::with_details(
            tonic::Code::Unavailable,
            "no leader",
            info.encode_to_vec().into(),
        );
        ready(Ok(refusal.into_http()))
    }
}

impl Members for Candidate {
    fn membership_status(&self, _: &str) -> MembershipStatus {
        MembershipStatus::Unknown
    }

    fn connect_timeout(&self) -> Duration {
        PATIENCE
    }
}

fn session_with(manager: &TcpListener) -> Session<EmptyNode> {
    let now = SystemTime::now().into();
    let ca = RootCa::create(now).unwrap();
    let key = NodeKey::create().unwrap();
    let pem = ca.sign_node(&key.csr_pem().unwrap(), "n", Role::Manager, "c", now, NODE_VALIDITY);
    let certificate = NodeCertificate::new(key, &pem.unwrap(), ca.certificate().clone()).unwrap();
    let certificate = watch::channel(Arc::new(certificate)).1;
    let managers = [manager.local_addr().unwrap()];
    let config =
        SessionConfig::new(certificate, &managers, NodeDescription::default(), String::new());
    Session { config, handler: Arc::default(), state: watch::Sender::default() }
}

#[tokio::test]
async fn attempts_during_an_election_share_one_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let session = session_with(&listener);
    let tls = watch::channel(server_config(&session.config.certificate.borrow()).unwrap()).1;
    let manager = Candidate::default();
    let routes = Routes::new(manager.clone());
    let server = serve(listener, tls, routes, None, Arc::new(manager.clone()), pending());
    let is_reused = || manager.0.lock().windows(3).any(|sources| sources == [sources[0]; 3]);
    tokio::select! {
        ended = server => panic!("{ended:?}"),
        () = session.run() => unreachable!("it knows a manager"),
        () = until("three attempts come from one port", is_reused) => {}
    }
}

#[tokio::test]
async fn a_late_handshake_counts_as_overload_and_a_closed_port_does_not() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let session = session_with(&listener);
    let config = session.config.clone();
    let state = session.state.subscribe();
    let usual = config.connect_timeout(Duration::ZERO);
    let _running = shoal_common::spawn(session.run());
    until("the node reports overload and waits longer", || {
        state.borrow().is_overloaded && config.connect_timeout(Duration::ZERO) > usual
    })
    .await;
    drop(listener);
    until("the port is closed", || state.borrow().error.contains("refused")).await;
    assert!(!state.borrow().is_overloaded);
}
