//! Serves a node's services: on a worker at a listener of its own, on a manager in the manager's
//! server.
use shoal_common::boxed;
use shoal_identity::{
    ControlListener, Members, MembershipStatus, NodeCertificate, TunnelInbox, chain, server_config,
};
use shoal_model::Role;
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    sync::watch,
    time::{sleep, timeout},
};
use tonic::service::Routes;

/// Pause after the port could not be bound: a former manager on this node may still be shutting
/// down.
const RETRY: Duration = Duration::from_millis(200);
/// Timeout for the port to become free.
const FREE_WAIT: Duration = Duration::from_secs(5);
/// How long nodes wait for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A worker does not know the cluster's members. It accepts any certificate of the cluster, and each
/// service has to check that its caller still is a member or a manager.
struct Certified;

impl Members for Certified {
    fn membership_status(&self, _: &str) -> MembershipStatus {
        MembershipStatus::Unknown
    }

    fn connect_timeout(&self) -> Duration {
        CONNECT_TIMEOUT
    }
}

/// A node's server for other nodes. It outlives memberships.
#[derive(Debug)]
pub struct PeerServer {
    services: Routes,
    addr: watch::Sender<Option<SocketAddr>>,
    /// Whether [`PeerServer::serve`] listens at the port.
    listening: watch::Sender<bool>,
}

impl PeerServer {
    /// Creates the server of `services`. It writes to `addr` where other nodes reach them, or `None`
    /// while the port cannot be bound.
    pub fn new(services: Routes, addr: watch::Sender<Option<SocketAddr>>) -> Arc<PeerServer> {
        Arc::new(PeerServer { services, addr, listening: watch::Sender::default() })
    }

    /// The services. A manager's server includes them in its own routes.
    pub fn routes(&self) -> Routes {
        self.services.clone()
    }

    /// Serves other nodes at `listen` and in the tunnel while this node is a worker. Never returns while the
    /// certificate's sender lives. Other nodes reach it at `advertise`.
    #[boxed]
    pub async fn serve(
        self: Arc<Self>,
        listen: SocketAddr,
        advertise: SocketAddr,
        tunnel: TunnelInbox,
        mut certificate: watch::Receiver<Arc<NodeCertificate>>,
    ) {
        let has_role = |role: Role| move |c: &Arc<NodeCertificate>| c.identity().role == role;
        let mut waited = Duration::ZERO;
        loop {
            if certificate.borrow_and_update().identity().role == Role::Manager {
                self.addr.send_replace(Some(advertise));
                if certificate.wait_for(has_role(Role::Worker)).await.is_err() {
                    return;
                }
            }
            let listener = match TcpListener::bind(listen).await {
                Ok(listener) => ControlListener::from(listener).with_tunnel(tunnel.clone()),
                Err(error) => {
                    if waited == FREE_WAIT {
                        tracing::warn!(
                            %listen, %error,
                            "cannot serve images and requests of other nodes, because the port \
                             cannot be bound; free the port, or join with another --listen-addr"
                        );
                    }
                    waited += RETRY;
                    self.addr.send_if_modified(|addr| addr.take().is_some());
                    sleep(RETRY).await;
                    continue;
                }
            };
            waited = Duration::ZERO;
            self.listening.send_replace(true);
            self.addr.send_replace(Some(advertise));
            let promoted = certificate.clone();
            self.serve_at(listener, certificate.clone(), async move {
                let mut promoted = promoted;
                let _ = promoted.wait_for(has_role(Role::Manager)).await;
            })
            .await;
            self.listening.send_replace(false);
            if certificate.has_changed().is_err() {
                return;
            }
        }
    }

    async fn serve_at(
        &self,
        listener: ControlListener,
        mut certificate: watch::Receiver<Arc<NodeCertificate>>,
        end: impl Future<Output = ()> + Send,
    ) {
        let first = match server_config(&certificate.borrow_and_update()) {
            Ok(first) => first,
            Err(error) => {
                return tracing::error!(error = chain(&error), "cannot serve other nodes");
            }
        };
        let (renewed, tls) = watch::channel(first);
        let renewal = async {
            while certificate.changed().await.is_ok() {
                match server_config(&certificate.borrow_and_update()) {
                    Ok(next) => drop(renewed.send_replace(next)),
                    Err(error) => tracing::error!(
                        error = chain(&error),
                        "cannot use the renewed certificate for serving other nodes"
                    ),
                }
            }
            std::future::pending::<()>().await
        };
        let served =
            shoal_identity::serve(listener, tls, self.routes(), None, Arc::new(Certified), end);
        tokio::select! {
            served = served => if let Err(error) = served {
                tracing::error!(error = chain(&error), "the server for other nodes ended");
            },
            () = renewal => {}
        }
    }

    /// Waits until this node's manager can bind the port.
    #[boxed]
    pub async fn wait_until_port_is_free(&self) {
        let mut listening = self.listening.subscribe();
        let _ = timeout(FREE_WAIT, listening.wait_for(|listening| !listening)).await;
    }
}
