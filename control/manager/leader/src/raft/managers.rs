//! Adds managers to the Raft cluster and removes them, and sends nodes the list of managers.
use crate::{
    Manager, ManagerError,
    api::forward::ManagerCall,
    edit,
    error::{chain, from_store, no_leader, refuse, status_of},
    leader::{Term, raft_members, watchdog::MANAGER_JOINS},
    manager::Shared,
    raft::for_distance,
};
use prost::Message;
use shoal_common::boxed;
use shoal_identity::{Peer, client_config, connect};
use shoal_model::{ControlError, ErrorKind, Node, Role, State};
use shoal_rpc::{
    ManagerAddress, ManagersInfo, ManagersJoinReply, ManagersJoinRequest, ManagersLeaveReply,
    ManagersLeaveRequest, ManagersListRequest, managers_client::ManagersClient,
    managers_server::Managers,
};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Response, Status};

/// Timeout for a new manager to receive the log and get its vote.
const JOIN_TIMEOUT: Duration = Duration::from_secs(40);

/// Timeout for the removal of a manager that has lost its store.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Attempts to connect to a new manager before its join is rejected. On a link with a long round trip,
/// one lost packet can make an attempt time out.
const REACH_ATTEMPTS: usize = 3;

/// Pause between a new manager's attempts.
const RETRY: Duration = Duration::from_millis(300);

/// The gRPC service.
pub(crate) struct ManagersService(pub(crate) Arc<Shared>);

#[boxed]
impl Managers for ManagersService {
    async fn join(
        &self,
        request: Request<ManagersJoinRequest>,
    ) -> Result<Response<ManagersJoinReply>, Status> {
        let node_id = Peer::of(&request)?.node()?.node_id.clone();
        let ManagersJoinRequest { addr, new_store } = request.into_inner();
        let addr = addr.parse().map_err(|_| {
            Status::invalid_argument(format!("{addr:?} is not an address: expected ADDRESS:PORT"))
        })?;
        let manager = Manager(self.0.clone());
        let joined: Result<(), ControlError> =
            manager.call_leader(ManagerCall::AddManager { node_id, addr, new_store }.into()).await;
        joined.map(|()| Response::new(ManagersJoinReply {})).map_err(|e| status_of(&e))
    }

    async fn leave(
        &self,
        request: Request<ManagersLeaveRequest>,
    ) -> Result<Response<ManagersLeaveReply>, Status> {
        let node_id = Peer::of(&request)?.node()?.node_id.clone();
        let manager = Manager(self.0.clone());
        let left: Result<(), ControlError> =
            manager.call_leader(ManagerCall::RemoveManager { node_id }.into()).await;
        left.map(|()| Response::new(ManagersLeaveReply {})).map_err(|e| status_of(&e))
    }

    async fn list(
        &self,
        request: Request<ManagersListRequest>,
    ) -> Result<Response<ManagersInfo>, Status> {
        let node_id = &Peer::of(&request)?.node()?.node_id;
        Ok(Response::new(self.0.managers_info(Some(node_id))))
    }
}

impl Shared {
    /// The managers that this one knows, and the role of a node.
    pub(crate) fn managers_info(&self, node: Option<&str>) -> ManagersInfo {
        let leader = self.leader().unwrap_or_default();
        self.store.read(|state| managers_info(state, node, leader))
    }

    /// The error with which a manager that is not the leader refuses a call. It contains the list
    /// of managers.
    pub(crate) fn redirect(&self) -> Status {
        let info = self.managers_info(None);
        let text = match info.leader.as_str() {
            "" => "there is no leader at the moment".to_owned(),
            leader => format!("this manager does not lead the swarm; node {leader} does"),
        };
        Status::with_details(Code::Unavailable, text, info.encode_to_vec().into())
    }

    /// The present term, if this manager is the leader.
    pub(crate) fn term(&self) -> Result<Arc<Term>, Status> {
        self.term.borrow().clone().ok_or_else(|| self.redirect())
    }
}

/// The managers in the state. A node that is being demoted is included until it is removed from the
/// Raft cluster.
pub(crate) fn managers_info(state: &State, node: Option<&str>, leader: String) -> ManagersInfo {
    let managers = state.managers().filter_map(|n| {
        let addr = n.manager_addr.clone()?;
        let other_addr = n.description.as_ref().and_then(|description| description.other_addr);
        let other_addr = other_addr.map(|addr| addr.to_string()).unwrap_or_default();
        Some(ManagerAddress { node_id: n.id.clone(), addr, other_addr })
    });
    let node = node.and_then(|id| state.nodes.get(id));
    let role = node.map_or("", role_of);
    ManagersInfo { managers: managers.collect(), leader, role: role.to_owned() }
}

/// The role that the leader sends to a node.
pub(crate) fn role_of(node: &Node) -> &'static str {
    match (node.role, &node.manager_addr) {
        (Role::Worker, None) => "worker",
        _ => "manager",
    }
}

impl Manager {
    /// The present term, if this manager is the leader.
    pub(crate) fn term(&self) -> Result<Arc<Term>, ControlError> {
        self.0.term.borrow().clone().ok_or_else(no_leader)
    }

    /// On the leader: adds the manager at `addr` to the Raft cluster as a voter. `new_store` is
    /// whether it has just created its store.
    pub(crate) async fn add_manager(
        &self,
        node_id: &str,
        addr: SocketAddr,
        new_store: bool,
    ) -> Result<(), ControlError> {
        let store = self.store();
        let role = store.read(|state| state.nodes.get(node_id).map(|n| n.role));
        if role != Some(Role::Manager) {
            let text = format!("node {node_id} does not have the role of a manager");
            return Err(refuse(ErrorKind::PermissionDenied, text));
        }
        self.reach_new_manager(node_id, addr).await.map_err(|reason| {
            let text = format!(
                "could not connect to prospective new cluster member using its advertised address: \
                 {reason}; other managers must be able to reach {addr}, choose another --advertise-addr"
            );
            refuse(ErrorKind::FailedPrecondition, text)
        })?;
        let text = addr.to_string();
        let votes = store.members().iter().any(|m| m.node_id == node_id && m.voter);
        let registered = edit::node(store, node_id, |node| {
            node.manager_addr = Some(text.clone());
            // A node without an address in the overlay has the allocator's message.
            if (new_store || !votes) && node.overlay.address.is_some() {
                node.status.message = MANAGER_JOINS.to_owned();
            }
        });
        registered.await.map_err(from_store)?;
        if new_store && votes {
            // The manager has lost the entries that it confirmed and the votes that it gave, so it
            // must not vote before it has the log again. If too few other managers answer to remove
            // it, it keeps its vote.
            tracing::info!(
                node = node_id,
                "the manager has lost its store: removing it from the Raft cluster and adding it \
                 again"
            );
            match timeout(for_distance(store, REMOVAL_TIMEOUT), store.remove_member(node_id)).await
            {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::warn!(
                        node = node_id, %error,
                        "cannot remove the manager from the Raft cluster; it keeps its vote"
                    );
                }
                Err(_) => {
                    return Err(refuse(ErrorKind::Unavailable, "the managers did not respond"));
                }
            }
        }
        let added = timeout(JOIN_TIMEOUT, store.add_member(node_id, &text)).await;
        added
            .map_err(|_| refuse(ErrorKind::Unavailable, "the manager did not catch up in time"))?
            .map_err(from_store)?;
        tracing::info!(node = node_id, %addr, "the manager is now a voter in the Raft cluster");
        Ok(())
    }

    async fn reach_new_manager(&self, node_id: &str, addr: SocketAddr) -> Result<(), String> {
        let peers = &self.0.peers;
        for attempt in 1..REACH_ATTEMPTS {
            let Err(reason) = peers.check_reachable(node_id, addr).await else { return Ok(()) };
            tracing::debug!(node = node_id, attempt, reason, "cannot reach the new manager yet");
        }
        peers.check_reachable(node_id, addr).await
    }

    /// On the leader: removes the vote of a manager that leaves the cluster.
    pub(crate) async fn remove_manager(&self, node_id: &str) -> Result<(), ControlError> {
        {
            let _demoting = self.0.demoting.lock().await;
            self.check_quorum_without(node_id)?;
            if node_id == self.node_id() {
                let text = "this manager is the leader; another manager must take over before it can leave";
                return Err(refuse(ErrorKind::Unavailable, text));
            }
            let demoted = edit::node(self.store(), node_id, |node| node.role = Role::Worker).await;
            demoted.map_err(from_store)?;
        }
        raft_members::remove(self.store(), self.node_id(), node_id)
            .await
            .map_err(|reason| refuse(ErrorKind::Unavailable, reason))
    }

    /// Refuses, with Docker's text, if the other managers would have no quorum without this one.
    pub(crate) fn check_quorum_without(&self, node_id: &str) -> Result<(), ControlError> {
        // Managers that are being demoted still have their votes, but will not stay.
        let demoted: Vec<String> = self.store().read(|state| {
            let demoted = state.managers().filter(|node| node.role == Role::Worker);
            demoted.map(|node| node.id.clone()).collect()
        });
        self.store().check_removal(node_id, &demoted).map_err(from_store)
    }

    /// Requests membership from the managers at `known`, one after the other, and waits until the
    /// cluster's state has arrived. `new_store` is whether this manager has just created its store.
    pub(crate) async fn become_voter(
        &self,
        known: &[SocketAddr],
        new_store: bool,
    ) -> Result<(), ManagerError> {
        let mut last = "no manager is known".to_owned();
        for addr in known.iter().cycle() {
            match self.request_vote(*addr, new_store).await {
                Ok(()) => break,
                Err(status) if transient(&status) => last = status.message().to_owned(),
                Err(status) => return Err(ManagerError::NotAdmitted(status.message().to_owned())),
            }
            tracing::info!(
                manager = %addr, reason = last,
                "not yet accepted as a manager; trying again"
            );
            sleep(RETRY).await;
        }
        if known.is_empty() {
            return Err(ManagerError::NotAdmitted(last));
        }
        let mut versions = self.store().watch();
        let known = |state: &State| {
            let own = state.nodes.get(&self.0.node_id);
            own.is_some_and(|n| n.manager_addr.is_some()) && state.cluster.is_some()
        };
        while !self.store().read(known) {
            if versions.changed().await.is_err() {
                return Err(ManagerError::NotAdmitted("the store has stopped".to_owned()));
            }
        }
        Ok(())
    }

    async fn request_vote(&self, addr: SocketAddr, new_store: bool) -> Result<(), Status> {
        let certificate = self.0.certificate();
        let tls = client_config(certificate.trust(), Some(&certificate));
        let tls = tls.map_err(|e| Status::internal(chain(&e)))?;
        let channel = connect(addr, tls).await.map_err(|e| Status::unavailable(chain(&e)))?;
        let addr = self.0.advertise.to_string();
        let mut client = ManagersClient::new(channel);
        let joined = client.join(ManagersJoinRequest { addr, new_store });
        let reply = timeout(JOIN_TIMEOUT + RETRY, joined).await;
        reply.map_err(|_| Status::unavailable("no response in time"))?.map(drop)
    }
}

/// Whether another attempt may succeed.
fn transient(status: &Status) -> bool {
    use std::error::Error;
    status.source().is_some() || matches!(status.code(), Code::Unavailable | Code::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{InitRequest, ManagerConfig, cluster};
    use shoal_model::{Change, Object, ObjectKind, Timestamp};

    #[test]
    fn the_list_has_all_nodes_with_a_manager_address_and_no_other() {
        let config = ManagerConfig {
            state_dir: "/nowhere".into(),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: "127.0.0.1:2377".parse().unwrap(),
            unlock_key: None,
            routes: Default::default(),
            dialer: Default::default(),
            relay: Default::default(),
            api_host: String::new(),
            features: Vec::new(),
        };
        let mut state = State::default();
        let new = cluster::create(&config, InitRequest::default()).unwrap();
        state.apply(1, Timestamp(1), new.changes).unwrap();
        let first = state.nodes.values().next().unwrap().clone();
        let put = |state: &mut State, id: &str, addr: Option<&str>| {
            let meta = state.nodes.get(id).map(|n| n.meta).unwrap_or_default();
            let manager_addr = addr.map(str::to_owned);
            let node = Node { id: id.to_owned(), meta, manager_addr, ..first.clone() };
            let change = Change::Put(Object::Node(Box::new(node)));
            state.apply(state.version + 1, Timestamp(2), vec![change]).unwrap();
        };
        let listed = |state: &State| {
            let all = managers_info(state, None, String::new()).managers;
            let read: State = serde_json::from_slice(&serde_json::to_vec(state).unwrap()).unwrap();
            assert_eq!(
                managers_info(&read, None, String::new()).managers,
                all,
                "as a snapshot has it"
            );
            all.into_iter().map(|m| (m.node_id, m.addr)).collect::<Vec<_>>()
        };
        let own = (first.id.clone(), "127.0.0.1:2377".to_owned());
        put(&mut state, "worker", None);
        put(&mut state, "~other", Some("127.0.0.2:2377"));
        assert_eq!(listed(&state), [own.clone(), ("~other".into(), "127.0.0.2:2377".into())]);
        put(&mut state, "~other", Some("127.0.0.3:2377"));
        assert_eq!(listed(&state), [own.clone(), ("~other".into(), "127.0.0.3:2377".into())]);
        put(&mut state, "~other", None);
        assert_eq!(listed(&state), [own]);
        let gone = Change::Delete(ObjectKind::Node, first.id.clone());
        state.apply(state.version + 1, Timestamp(3), vec![gone]).unwrap();
        assert_eq!(listed(&state), []);
    }
}
