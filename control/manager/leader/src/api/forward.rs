//! Forwards control calls to the leader.
//!
//! The API server of every manager uses [`Control`]. The leader carries a call out itself. Any
//! other manager forwards it, and waits some seconds for a leader if there is none.

mod call;
mod control;
mod logs;
mod service;
mod unconfirmed;

pub(crate) use call::{Call, ManagerCall};
pub use control::Control;
pub(crate) use service::ControlService;

use crate::{
    Manager,
    error::{from_store, refuse, refused_by, unconfirmed},
    leader::Term,
    manager::Shared,
    raft::{for_distance, peers::PeerError},
};
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_model::{ControlCall, ControlError, ErrorKind};
use shoal_rpc::{ForwardRequest, control_client::ControlClient, forward_reply};
use std::{future::pending, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use unconfirmed::UnconfirmedCall;

/// How long a call waits for a leader: several elections. The managers' distance adds to it.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a forwarded call still waits for the old leader's answer after another manager has
/// become the leader. The old leader may be about to answer. If its link is cut, the connection
/// counts as lost only much later.
const DEPOSED_LEADER_TIMEOUT: Duration = Duration::from_millis(200);

/// Pause between two attempts.
const RETRY: Duration = Duration::from_millis(30);

/// Largest call or answer between managers, bytes. Specifications are below 1.5 MiB, and a route has
/// about 1 KiB.
const MAX_MESSAGE: usize = 32 << 20;

/// Where the leader is.
enum Leader {
    Here(Arc<Term>),
    Remote { node: String, addr: String },
    Unknown,
}

impl Shared {
    fn find_leader(&self) -> Leader {
        if let Some(term) = self.term.borrow().clone() {
            return Leader::Here(term);
        }
        match self.store.leader() {
            Some(leader) if leader.node_id != self.node_id => {
                Leader::Remote { node: leader.node_id, addr: leader.addr }
            }
            _ => Leader::Unknown,
        }
    }
}

impl Manager {
    /// The control API. It works on every manager, whether it leads or not.
    pub fn control(&self) -> Control {
        Control(self.clone())
    }

    /// Sends a call to the leader, which may be this manager.
    pub(crate) async fn call_leader<R: DeserializeOwned>(
        &self,
        call: Call,
    ) -> Result<R, ControlError> {
        let value = self.call_with_retries(&call).await?;
        serde_json::from_value(value).map_err(|e| {
            refuse(ErrorKind::Unknown, format!("the leader's response is not understood: {e}"))
        })
    }

    async fn call_with_retries(&self, call: &Call) -> Result<Value, ControlError> {
        let mut deadline = Instant::now() + for_distance(self.store(), LEADER_TIMEOUT);
        // Set when a leader has received the call, and it is unknown whether the leader has carried
        // it out.
        let mut earlier: Option<UnconfirmedCall> = None;
        let version = self.store().read(|state| state.version);
        loop {
            let answer = match self.0.find_leader() {
                Leader::Here(term) => Some(self.answer(&term, call.clone()).await),
                Leader::Remote { node, addr } => match self.forward(&node, &addr, call).await {
                    Ok(answer) => Some(answer),
                    Err(PeerError::Refused { status, .. }) if !is_redirect(&status) => {
                        Some(Err(refused_by(&status)))
                    }
                    Err(error @ PeerError::Lost { .. }) if call.needs_outcome() => {
                        tracing::info!(%error, "the leader was lost before it responded");
                        Some(Err(unconfirmed("the leader was lost before it responded")))
                    }
                    Err(error) => {
                        tracing::debug!(%error, "the leader has not responded");
                        None
                    }
                },
                Leader::Unknown => None,
            };
            match answer {
                Some(Err(refusal)) if refusal.kind == ErrorKind::Unconfirmed => {
                    if earlier.is_none() {
                        deadline = Instant::now() + for_distance(self.store(), LEADER_TIMEOUT);
                    }
                    if !call.is_recognisable() {
                        return Err(refusal);
                    }
                    earlier = Some(UnconfirmedCall { version, refusal });
                }
                Some(answer) => {
                    return match earlier {
                        Some(earlier) => self.resolve(call, &earlier, answer).await,
                        None => answer,
                    };
                }
                None => {}
            }
            if Instant::now() >= deadline {
                return Err(call.without_leader(earlier.is_some()));
            }
            sleep(RETRY).await;
        }
    }

    async fn forward(
        &self,
        node: &str,
        addr: &str,
        call: &Call,
    ) -> Result<Result<Value, ControlError>, PeerError> {
        let unreadable = |e: serde_json::Error| PeerError::Refused {
            node: node.to_owned(),
            status: Status::internal(format!("a call between managers is not understood: {e}")),
        };
        let limit = for_distance(self.store(), self.timeout_of(call) + LEADER_TIMEOUT);
        let call = serde_json::to_vec(call).map_err(unreadable)?;
        let reply = self.0.peers.call(node, addr, limit, |channel| async {
            let client = ControlClient::new(channel);
            client.max_decoding_message_size(MAX_MESSAGE).forward(ForwardRequest { call }).await
        });
        let reply = tokio::select! {
            biased;
            reply = reply => reply?,
            () = self.wait_until_superseded(node) => {
                let (node, reason) = (node.to_owned(), "another manager is the leader".to_owned());
                return Err(PeerError::Lost { node, reason });
            }
        };
        match reply.result {
            Some(forward_reply::Result::Value(json)) => {
                serde_json::from_slice(&json).map(Ok).map_err(unreadable)
            }
            Some(forward_reply::Result::Refusal(json)) => {
                serde_json::from_slice(&json).map(Err).map_err(unreadable)
            }
            None => Ok(Ok(Value::Null)),
        }
    }

    fn timeout_of(&self, call: &Call) -> Duration {
        call.timeout(|| self.store().read(|state| state.nodes.len()))
    }

    /// Returns when a manager other than `node` has led for [`DEPOSED_LEADER_TIMEOUT`], or for two
    /// round trips.
    async fn wait_until_superseded(&self, node: &str) {
        let mut leadership = self.store().leadership();
        let other = leadership.wait_for(|now| now.leader.as_deref().is_some_and(|id| id != node));
        if other.await.is_err() {
            pending::<()>().await;
        }
        sleep(DEPOSED_LEADER_TIMEOUT.max(self.store().round_trip() * 2)).await;
    }

    /// Answers a call as the leader, within a timeout: a leader that has lost the other managers
    /// cannot change anything.
    async fn answer(&self, term: &Term, call: Call) -> Result<Value, ControlError> {
        let limit = for_distance(self.store(), self.timeout_of(&call));
        let late = call.without_leader(true);
        timeout(limit, self.carry_out(term, call)).await.unwrap_or(Err(late))
    }

    async fn carry_out(&self, term: &Term, call: Call) -> Result<Value, ControlError> {
        match call {
            Call::User(call) => self.change(call).await,
            Call::Manager(ManagerCall::Version) => {
                self.store().barrier().await.map_err(from_store)?;
                Ok(self.store().read(|state| state.version).into())
            }
            Call::Manager(ManagerCall::ProbePaths) => {
                let paths = self.probe_paths().await?;
                serde_json::to_value(paths).map_err(|e| refuse(ErrorKind::Unknown, e))
            }
            Call::Manager(ManagerCall::Status { probe }) => {
                let status = self.fresh_status(probe).await?;
                serde_json::to_value(status).map_err(|e| refuse(ErrorKind::Unknown, e))
            }
            Call::Manager(ManagerCall::ExplainService { id }) => {
                let explanation = self.explain_service(&id)?;
                serde_json::to_value(explanation).map_err(|e| refuse(ErrorKind::Unknown, e))
            }
            Call::Manager(ManagerCall::Requests { service, history }) => {
                let overview = self.requests(service.as_deref(), history)?;
                serde_json::to_value(overview).map_err(|e| refuse(ErrorKind::Unknown, e))
            }
            Call::Manager(ManagerCall::Issue { request }) => {
                let reply = term.issuer.issue(&request).await;
                let reply = reply.map_err(|status| refused_by(&status))?;
                serde_json::to_value(reply).map_err(|e| refuse(ErrorKind::Unknown, e))
            }
            Call::Manager(ManagerCall::AddManager { node_id, addr, new_store }) => {
                self.add_manager(&node_id, addr, new_store).await.map(done)
            }
            Call::Manager(ManagerCall::RemoveManager { node_id }) => {
                self.remove_manager(&node_id).await.map(done)
            }
        }
    }

    /// Carries out a user's change. Returns the id of the object that was created, or null.
    async fn change(&self, call: ControlCall) -> Result<Value, ControlError> {
        crate::disk_space::admit(self.store(), &self.0.dir, &call).await?;
        match call {
            ControlCall::UpdateSwarm { version, spec, rotate } => {
                self.update_swarm(version, *spec, rotate).await.map(done)
            }
            ControlCall::UpdateNode { id, version, spec } => {
                self.update_node(&id, version, spec).await.map(done)
            }
            ControlCall::RemoveNode { id, force } => self.remove_node(&id, force).await.map(done),
            ControlCall::ChooseVolume { name, node } => {
                self.choose_volume(&name, node.as_deref()).await.map(Value::from)
            }
            ControlCall::Volume(call) => self.term()?.moves.call(call).await.map(Value::from),
            ControlCall::Standby(_)
            | ControlCall::Backup(_)
            | ControlCall::Alert(_)
            | ControlCall::Stack(_)
            | ControlCall::Address(_) => self.call_feature(call).await.map(Value::from),
            ControlCall::Token(call) => {
                let step =
                    |state: &_| shoal_roles::change_tokens(state, &call, crate::clock::now());
                crate::edit::step(self.store(), step).await.map(done)
            }
            ControlCall::Http(call) => self.term()?.http.call(call).await.map(Value::from),
            ControlCall::CreateService { spec, auth } => {
                self.create_service_with(*spec, auth).await.map(Value::from)
            }
            ControlCall::UpdateService { id, version, spec, rollback, runs_image, auth } => self
                .update_service_with(&id, version, *spec, rollback, runs_image, auth)
                .await
                .map(done),
            ControlCall::FindLoadedImages(images) => {
                Ok(Value::from(self.term()?.image_sources.loaded(&images)).to_string().into())
            }
            ControlCall::RemoveService { id } => self.remove_service(&id).await.map(done),
            ControlCall::CreateNetwork { request } => {
                self.create_network(*request).await.map(Value::from)
            }
            ControlCall::SetAttachable { id, attachable } => {
                self.set_attachable(&id, attachable).await.map(done)
            }
            ControlCall::RemoveNetwork { id } => self.remove_network(&id).await.map(done),
            ControlCall::CreateDependency { kind, spec } => {
                self.create_dependency(kind, *spec).await.map(Value::from)
            }
            ControlCall::UpdateDependency { kind, id, version, spec } => {
                self.update_dependency(kind, &id, version, *spec).await.map(done)
            }
            ControlCall::RemoveDependency { kind, id } => {
                self.remove_dependency(kind, &id).await.map(done)
            }
        }
    }
}

fn done((): ()) -> Value {
    Value::Null
}

/// Whether a manager refused because another one is the leader.
fn is_redirect(status: &Status) -> bool {
    status.code() == tonic::Code::Unavailable && !status.details().is_empty()
}
