//! Connections between nodes of a cluster on loopback.
#![expect(clippy::unwrap_used, reason = "helpers of tests")]
use shoal_common::boxed;
use shoal_identity::{
    Members, MembershipStatus, NODE_VALIDITY, NodeCertificate, NodeKey, RootCa, id, node_config,
    serve, server_config,
};
use shoal_model::{Overlay, Role, Timestamp};
use shoal_node_server::{
    Connection, KnownManagers, NodeApi, NodePaths, api_server, connect, paths_server, probe_paths,
};
use shoal_test_support::PATIENCE;
use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy, split},
    net::TcpListener,
    sync::watch,
    time::timeout,
};
use tonic::service::Routes;

struct Cluster {
    ca: RootCa,
    id: String,
}

impl Cluster {
    fn new() -> Cluster {
        Cluster { ca: RootCa::create(now()).unwrap(), id: id::new() }
    }

    fn node(&self, role: Role) -> NodeCertificate {
        let key = NodeKey::create().unwrap();
        let csr = key.csr_pem().unwrap();
        let pem = self.ca.sign_node(&csr, &id::new(), role, &self.id, now(), NODE_VALIDITY);
        NodeCertificate::new(key, &pem.unwrap(), self.ca.certificate().clone()).unwrap()
    }
}

fn now() -> Timestamp {
    Timestamp::default().after(SystemTime::now().duration_since(UNIX_EPOCH).unwrap())
}

/// Workers do not know the cluster's members.
struct Unknown;

impl Members for Unknown {
    fn membership_status(&self, _: &str) -> MembershipStatus {
        MembershipStatus::Unknown
    }

    fn connect_timeout(&self) -> Duration {
        PATIENCE
    }
}

/// An API that returns what it receives, and a farewell after the end of its input.
struct Echo {
    /// The only manager that it knows.
    manager: String,
    starting: bool,
}

impl KnownManagers for Echo {
    fn is_manager(&self, node_id: &str) -> bool {
        self.manager == node_id
    }
}

#[boxed]
impl NodePaths for Echo {
    async fn probe(&self) -> Result<Overlay, String> {
        match self.starting {
            true => Err("the daemon is starting".to_owned()),
            false => Ok(Overlay { mtu: 1_420, ..Overlay::default() }),
        }
    }
}

impl NodeApi for Echo {
    fn serve(&self, connection: Connection) -> Result<(), String> {
        if self.starting {
            return Err("the daemon is starting".to_owned());
        }
        tokio::spawn(async move {
            let (mut from, mut to) = split(connection);
            copy(&mut from, &mut to).await.unwrap();
            to.write_all(b"bye").await.unwrap();
        });
        Ok(())
    }
}

/// Starts a worker's server and returns its address.
async fn start(worker: &NodeCertificate, api: Echo) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let (tls, latest) = watch::channel(server_config(worker).unwrap());
    let api = Arc::new(api);
    let routes = Routes::new(api_server(api.clone())).add_service(paths_server(api));
    tokio::spawn(async move {
        let _tls = tls;
        serve(listener, latest, routes, None, Arc::new(Unknown), std::future::pending()).await
    });
    addr
}

#[tokio::test]
async fn bytes_go_both_ways_and_answers_go_on_after_the_end_of_input() {
    let cluster = Cluster::new();
    let (manager, worker) = (cluster.node(Role::Manager), cluster.node(Role::Worker));
    let api = Echo { manager: manager.identity().node_id.clone(), starting: false };
    let addr = start(&worker, api).await;
    let tls = node_config(&manager, &worker.identity().node_id).unwrap();
    let (mut from, mut to) = split(connect(addr.into(), tls).await.unwrap());
    let sent: Vec<u8> = (0..3_000_000_u32).map(|n| n as u8).collect();
    let expected = [&sent[..], b"bye"].concat();
    tokio::spawn(async move {
        to.write_all(&sent).await.unwrap();
        to.shutdown().await.unwrap();
    });
    let mut received = Vec::new();
    timeout(PATIENCE, from.read_to_end(&mut received)).await.unwrap().unwrap();
    assert!(received == expected, "{} bytes", received.len());
}

#[tokio::test]
async fn only_present_managers_are_served() {
    let cluster = Cluster::new();
    let worker = cluster.node(Role::Worker);
    let [present, former] = [(); 2].map(|()| cluster.node(Role::Manager));
    let manager = present.identity().node_id.clone();
    let addr = start(&worker, Echo { manager: manager.clone(), starting: false }).await;
    let busy = start(&worker, Echo { manager, starting: true }).await;
    let other = cluster.node(Role::Worker);
    for (caller, addr, words) in [
        (&former, addr, "is not a manager that this node knows"),
        (&other, addr, "may only be called by managers"),
        (&present, busy, "the daemon is starting"),
    ] {
        let tls = node_config(caller, &worker.identity().node_id).unwrap();
        let refusal = connect(addr.into(), tls.clone()).await.unwrap_err().to_string();
        assert!(refusal.contains(words), "{refusal}");
        let refusal = probe_paths(addr, tls).await.unwrap_err().to_string();
        assert!(refusal.contains(words), "{refusal}");
    }
    let tls = node_config(&present, &worker.identity().node_id).unwrap();
    assert_eq!(probe_paths(addr, tls).await.unwrap().mtu, 1_420);
    let tls = node_config(&present, &other.identity().node_id).unwrap();
    assert!(connect(addr.into(), tls).await.is_err(), "another node answers there");
}
