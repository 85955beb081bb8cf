//! Issues certificates to nodes. A new node shows a join token; a renewing node shows its present
//! certificate.
use crate::{
    Manager,
    api::forward::ManagerCall,
    ca::authority::AuthorityCache,
    clock, cluster,
    error::{from_store, status_of},
    leader::watchdog::Heartbeats,
    manager::Shared,
};
use serde::{Deserialize, Serialize};
use shoal_common::boxed;
use shoal_decisions::successor_lifetime;
use shoal_identity::{Identity, JoinToken, NodeCertificate, Peer, id, unknown_node};
use shoal_model::{
    Availability, Change, ControlError, JoinTokens, Node, NodeState, NodeStatus, NodeTls, Object,
    Role, Timestamp,
};
use shoal_rpc::{
    IssueReply, IssueRequest, RootReply, RootRequest, certificates_server::Certificates,
};
use shoal_store::Store;
use std::{net::IpAddr, sync::Arc};
use tokio::sync::watch;
use tonic::{Response, Status};

/// Maximum number of nodes in a cluster. The limit keeps a leaked token from filling the store.
const MAX_NODES: usize = 15_000;

/// Maximum number of attempts to sign while the root keeps changing.
const MAX_ATTEMPTS: usize = 3;

/// A request for a certificate, with what the connection shows about the host. A follower forwards
/// it to the leader.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    csr: String,
    token: String,
    availability: String,
    #[serde(default)]
    cannot_manage: String,
    /// Source address of the connection.
    addr: IpAddr,
    /// Node id in the client certificate, if the host has presented one.
    node_id: Option<String>,
    /// Node id and start of validity of an expired client certificate, if the host has presented
    /// one. This is a separate field, so that a leader of an older version refuses the request.
    #[serde(default)]
    expired: Option<(String, Timestamp)>,
}

/// A new certificate, with the other data that the node needs.
#[derive(Serialize, Deserialize)]
pub(crate) struct Reply {
    node_id: String,
    certificate: String,
    root: String,
    role: Role,
    cluster_id: String,
    data_path_port: u16,
}

/// The gRPC service.
pub(crate) struct CertificatesService(pub(crate) Arc<Shared>);

#[boxed]
impl Certificates for CertificatesService {
    async fn root(&self, _: tonic::Request<RootRequest>) -> Result<Response<RootReply>, Status> {
        // The present root, whose digest is in the join tokens. The state may have a newer one than
        // this node's own certificate.
        let stored = self.0.store.read(|s| s.cluster.as_ref().map(|c| c.root_certificate.clone()));
        let own = || self.0.certificate().trust().present().pem().to_owned();
        let certificate = stored.unwrap_or_else(own);
        let port = self.0.store.read(|s| s.cluster.as_ref().map_or(0, |c| c.data_path_port));
        Ok(Response::new(RootReply {
            certificate,
            time: clock::now().0,
            data_path_port: port.into(),
        }))
    }

    async fn issue(
        &self,
        request: tonic::Request<IssueRequest>,
    ) -> Result<Response<IssueReply>, Status> {
        let peer = Peer::of(&request)?.clone();
        let request = request.into_inner();
        let request = Request {
            csr: request.csr,
            token: request.token,
            availability: request.availability,
            cannot_manage: request.cannot_manage,
            addr: peer.addr.ip().to_canonical(),
            node_id: peer.identity.map(|identity| identity.node_id),
            expired: peer.expired.map(|expired| (expired.node_id, expired.since)),
        };
        let term = self.0.term.borrow().clone();
        let reply = match term {
            Some(term) => term.issuer.issue(&request).await?,
            None => {
                let reply = Manager(self.0.clone())
                    .call_leader(ManagerCall::Issue { request }.into())
                    .await;
                reply.map_err(|e: ControlError| status_of(&e))?
            }
        };
        Ok(Response::new(IssueReply {
            node_id: reply.node_id,
            certificate: reply.certificate,
            root: reply.root,
            role: match reply.role {
                Role::Worker => "worker".to_owned(),
                Role::Manager => "manager".to_owned(),
            },
            cluster_id: reply.cluster_id,
            data_path_port: reply.data_path_port.into(),
        }))
    }
}

/// Issues certificates, on the leader.
pub(crate) struct CertificateIssuer {
    pub(crate) store: Store,
    pub(crate) authorities: Arc<AuthorityCache>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) cluster_id: String,
    /// The certificate of this manager's node. External CAs require it from their client.
    pub(crate) certificate: watch::Receiver<Arc<NodeCertificate>>,
}

impl CertificateIssuer {
    /// Adds a host with a join token to the cluster, or renews the certificate of a node.
    pub(crate) async fn issue(&self, request: &Request) -> Result<Reply, Status> {
        // A deposed leader that has not noticed it yet would sign with an old root.
        self.store.barrier().await.map_err(|e| status_of(&from_store(e)))?;
        match request.token.as_str() {
            "" => self.renew(request).await,
            _ => self.add_node(request).await,
        }
    }

    async fn add_node(&self, request: &Request) -> Result<Reply, Status> {
        let availability = availability(&request.availability)?;
        let (tokens, nodes) = self.store.read(|state| {
            (state.cluster.as_ref().map(|c| c.join_tokens.clone()), state.nodes.len())
        });
        let tokens = tokens.ok_or_else(|| Status::unavailable("there is no cluster"))?;
        let role = self.role_of_token(&request.token, &tokens)?;
        if role == Role::Manager && !request.cannot_manage.is_empty() {
            return Err(Status::failed_precondition(&request.cannot_manage));
        }
        if nodes >= MAX_NODES {
            return Err(Status::resource_exhausted(format!(
                "the swarm has {MAX_NODES} nodes, the most it may have; remove some with node rm"
            )));
        }
        let node_id = id::new();
        let (reply, tls) = self.sign(request, &node_id, role).await?;
        let node = Node {
            role,
            availability,
            status: NodeStatus {
                state: NodeState::Unknown,
                message: "the node has joined and is starting".to_owned(),
                addr: request.addr.to_string(),
            },
            tls: Some(tls),
            ..Node::new(node_id.clone(), NodeState::Unknown)
        };
        self.heartbeats.expect_first(&node_id);
        self.store
            .propose(vec![Change::Put(Object::Node(Box::new(node)))])
            .await
            .map_err(|e| Status::unavailable(from_store(e).message))?;
        tracing::info!(node = node_id, ?role, addr = %request.addr, "a node joined");
        Ok(reply)
    }

    /// The role that a join token grants.
    fn role_of_token(&self, text: &str, tokens: &JoinTokens) -> Result<Role, Status> {
        let token = JoinToken::parse(text).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let authority = self.authorities.present().map_err(|e| status_of(&e))?;
        if token.digest() != authority.trust.present().digest() {
            return Err(Status::invalid_argument(
                "invalid join token: it is for another swarm; take the one that `swarm join-token worker` prints on a manager of this swarm",
            ));
        }
        let matches = |own: &str| JoinToken::parse(own).is_ok_and(|own| own.matches(&token));
        // Both comparisons are always made, so that the response time does not show which token
        // matches.
        match (matches(&tokens.worker), matches(&tokens.manager)) {
            (_, true) => Ok(Role::Manager),
            (true, false) => Ok(Role::Worker),
            (false, false) => Err(Status::invalid_argument(
                "A valid join token is necessary to join this cluster: this one was rotated or is not complete; take the one that `swarm join-token worker` prints",
            )),
        }
    }

    async fn renew(&self, request: &Request) -> Result<Reply, Status> {
        let expired = request.expired.as_ref();
        let node_id = request.node_id.as_ref().or(expired.map(|(id, _)| id)).ok_or_else(|| {
            Status::unauthenticated("A valid join token is necessary to join this cluster")
        })?;
        let known = self.store.read(|state| {
            let node = state.nodes.get(node_id)?;
            Some((node.role, node.tls.as_ref().and_then(|tls| tls.since)))
        });
        let (role, newest) = known.ok_or_else(|| unknown_node(node_id))?;
        // A copy of the node's old disk must not be enough to get its identity.
        if expired.is_some_and(|(_, since)| newest.is_some_and(|newest| *since < newest)) {
            return Err(Status::permission_denied(format!(
                "the certificate has expired, and node {node_id} has had a newer one: is its data root an old copy? \
                 Leave with `swarm leave --force`, then join again"
            )));
        }
        Ok(self.sign(request, node_id, role).await?.0)
    }

    /// Signs with the present root. If the root changes meanwhile, signs again with the new one.
    async fn sign(
        &self,
        request: &Request,
        node_id: &str,
        role: Role,
    ) -> Result<(Reply, NodeTls), Status> {
        let (validity, data_path_port) = self.store.read(|state| {
            let cluster = state.cluster.as_ref();
            let validity = cluster.map(|c| cluster::node_validity(&c.spec));
            (validity, cluster.map_or(0, |c| c.data_path_port))
        });
        let validity = validity.unwrap_or(shoal_identity::NODE_VALIDITY);
        let begin = self.store.read(|state| {
            // A node could report any start in a certificate that it has signed itself.
            let reported = state.nodes.get(node_id)?.tls.as_ref();
            reported.filter(|tls| tls.root.is_some())?.since
        });
        let cluster_id = self.cluster_id.clone();
        let identity = Identity { node_id: node_id.to_owned(), role, cluster_id };
        let own = self.certificate.borrow().clone();
        for _ in 0..MAX_ATTEMPTS {
            let authority = self.authorities.present().map_err(|e| status_of(&e))?;
            let now = clock::now();
            let validity = begin.map_or(validity, |begin| successor_lifetime(validity, begin, now));
            let signed = authority.sign(&request.csr, &identity, Some(&*own), now, validity).await;
            let certificate = signed.map_err(|e| status_of(&e))?;
            let root = authority.trust.pem();
            let present = self.authorities.present().map_err(|e| status_of(&e))?;
            if !Arc::ptr_eq(&authority, &present) {
                continue;
            }
            let (_, tls) = authority.check_report(&certificate, &root).map_err(|e| {
                Status::internal(format!("the CA returned an invalid certificate: {e}"))
            })?;
            let reply = Reply {
                node_id: node_id.to_owned(),
                certificate,
                root,
                role,
                cluster_id: identity.cluster_id,
                data_path_port,
            };
            return Ok((reply, tls));
        }
        Err(Status::unavailable("the swarm's root CA has just changed; try again"))
    }
}

fn availability(text: &str) -> Result<Availability, Status> {
    match text {
        "" | "active" => Ok(Availability::Active),
        "pause" => Ok(Availability::Pause),
        "drain" => Ok(Availability::Drain),
        other => Err(Status::invalid_argument(format!(
            "invalid availability {other:?}: choose active, pause or drain"
        ))),
    }
}
