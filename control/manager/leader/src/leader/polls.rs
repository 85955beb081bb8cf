//! Calls some nodes each second: a request has the node's orders, and its response a report.
//!
//! Each node has a tokio task, so that one that hangs holds up no other. The leader confirms its quorum
//! between a node's report and the next orders. So a deposed leader gives none.
//!
//! While the subject is settled, plans and calls pause until the state changes.
mod schedule;

use crate::{edit, error::chain, pacer::Pacer};
use parking_lot::Mutex;
use schedule::{Call, Schedule};
use serde::{Serialize, de::DeserializeOwned};
use shoal_common::{Boxed, next_tick, spawn, tick};
use shoal_identity::{
    CONNECT_TIMEOUT, Dialer, IdentityError, NodeCertificate, connect_for_streams, node_config,
};
use shoal_model::{Change, NodeState, State, Timestamp};
use shoal_rpc::Json;
use shoal_store::Store;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tonic::{Response, Status, transport::Channel};

const INTERVAL: Duration = Duration::from_secs(1);
/// Time between two plans while there are nodes to call. A failover waits for the next one.
const PLAN_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(8);
/// A node's last report counts for this long, as while its daemon restarts.
const PATIENCE: Duration = Duration::from_secs(10);
/// Time for a node's answer to a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// Each node's last report, or why it gave none, by node id.
pub type Reports<T> = BTreeMap<String, Result<<T as Subject>::Report, String>>;

/// A core, and the call that carries its orders.
pub trait Subject: Sized + Send + Sync + 'static {
    /// What a node is told.
    type Orders: Serialize;
    /// What a node responds.
    type Report: DeserializeOwned + Send;

    /// Changes that must be applied together.
    fn plan(&self, state: &State, reports: &Reports<Self>, state_time: Timestamp) -> Vec<Change>;
    /// The ids of the nodes to call.
    fn nodes(state: &State, reports: &Reports<Self>) -> BTreeSet<String>;
    /// The orders for one node.
    fn orders(state: &State, reports: &Reports<Self>, node: &str) -> Self::Orders;
    /// Whether nodes that have their orders need no more calls until the state changes. After such
    /// a pause, a node's first orders are computed without any reports.
    fn is_settled(_state: &State, _reports: &Reports<Self>) -> bool {
        false
    }
    /// Sends orders to a node.
    fn call(channel: Channel, orders: Json) -> Boxed<'static, Result<Response<Json>, Status>>;
}

/// Sends a subject's orders to nodes each second, and keeps their reports.
pub struct Polls<T: Subject> {
    store: Store,
    subject: T,
    certificate: watch::Receiver<Arc<NodeCertificate>>,
    dialer: Dialer,
    /// Locked after the state.
    reports: Mutex<Reports<T>>,
    planned: Notify,
    reported: Notify,
}

impl<T: Subject> Polls<T> {
    pub(crate) fn new(
        subject: T,
        store: Store,
        certificate: watch::Receiver<Arc<NodeCertificate>>,
        dialer: Dialer,
    ) -> Arc<Self> {
        Arc::new(Polls {
            store,
            subject,
            certificate,
            dialer,
            reports: Mutex::default(),
            planned: Notify::new(),
            reported: Notify::new(),
        })
    }

    /// Reads the state together with the nodes' reports.
    pub fn read<R>(&self, read: impl FnOnce(&State, &Reports<T>) -> R) -> R {
        self.store.read(|state| read(state, &self.reports.lock()))
    }

    /// Reads the nodes' reports, for a caller that is already reading the state.
    pub fn with_reports<R>(&self, read: impl FnOnce(&Reports<T>) -> R) -> R {
        read(&self.reports.lock())
    }

    /// Runs until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        let mut polls: BTreeMap<String, AbortOnDropHandle<()>> = BTreeMap::new();
        let mut pacer = Pacer::new(self.store.watch());
        loop {
            let mut has_changed = false;
            let planned = edit::change(&self.store, |state| {
                let state_time = self.store.time(state, crate::clock::now());
                let changes = self.subject.plan(state, &self.reports.lock(), state_time);
                has_changed = !changes.is_empty();
                has_changed.then_some(changes)
            });
            match planned.await {
                Ok(()) if has_changed => self.planned.notify_waiters(),
                Ok(()) => {}
                Err(error) => {
                    tracing::warn!(error = %chain(&error), "cannot store a failover's step")
                }
            }
            let nodes = self.read(T::nodes);
            polls.retain(|node, poll| nodes.contains(node) && !poll.is_finished());
            self.reports.lock().retain(|node, _| nodes.contains(node));
            for node in nodes {
                let poll = Arc::clone(&self).poll(node.clone());
                polls.entry(node).or_insert_with(|| AbortOnDropHandle::new(spawn(poll)));
            }
            let pause = if polls.is_empty() { INTERVAL } else { PLAN_INTERVAL };
            let is_idle = !has_changed && (polls.is_empty() || self.read(T::is_settled));
            tokio::select! {
                () = stop.cancelled() => return,
                () = pacer.next_round(pause, is_idle) => {}
                () = self.reported.notified(), if is_idle => tick(PLAN_INTERVAL).await,
            }
        }
    }

    async fn poll(self: Arc<Self>, node: String) {
        let (mut channel, mut answered) = (None, Instant::now());
        let mut schedule = Schedule::default();
        loop {
            let planned = self.planned.notified();
            let call = self.read(|state, reports| {
                schedule.poll_call(state.version, T::is_settled(state, reports), Instant::now())
            });
            let Some(call) = call else {
                // An open connection would be pinged. A pause does not count as a missing response.
                channel = None;
                answered = Instant::now();
                let _ = timeout_at(next_tick(INTERVAL), planned).await;
                continue;
            };
            let report = timeout(TIMEOUT, self.ask(&node, call, &mut channel)).await;
            let report =
                report.unwrap_or_else(|_| Err(Status::unavailable("it does not respond in time")));
            if report.is_ok() {
                answered = Instant::now();
                schedule.handle_success();
            } else {
                schedule.handle_failure();
            }
            let is_refreshed = call == Call::Refresh && report.is_ok();
            if report.is_ok() || answered.elapsed() > PATIENCE {
                self.reports
                    .lock()
                    .insert(node.clone(), report.map_err(|it| it.message().to_owned()));
                self.reported.notify_one();
            }
            if !is_refreshed {
                // Both are reasons for the next call.
                let _ = timeout_at(next_tick(INTERVAL), planned).await;
            }
        }
    }

    /// The connection is kept only after a success.
    async fn ask(
        &self,
        node: &str,
        call: Call,
        kept: &mut Option<Channel>,
    ) -> Result<T::Report, Status> {
        let channel = match kept.take() {
            Some(channel) => channel,
            None => connect(&self.store, &self.certificate, &self.dialer, node).await?.0,
        };
        self.store.barrier().await.map_err(|error| Status::unavailable(chain(&error)))?;
        let unreadable = |error: serde_json::Error| Status::internal(error.to_string());
        let json = serde_json::to_vec(&self.read(|state, reports| match call {
            Call::Orders => T::orders(state, reports, node),
            Call::Refresh => T::orders(state, &BTreeMap::new(), node),
        }));
        let report = T::call(channel.clone(), Json { json: json.map_err(unreadable)? }).await?;
        *kept = Some(channel);
        serde_json::from_slice(&report.get_ref().json).map_err(unreadable)
    }
}

/// Connects to the control port of a ready node.
#[shoal_common::boxed]
pub(super) async fn connect(
    store: &Store,
    certificate: &watch::Receiver<Arc<NodeCertificate>>,
    dialer: &Dialer,
    id: &str,
) -> Result<(Channel, SocketAddr), Status> {
    let node = store.read(|state| state.nodes.get(id).cloned());
    let node = node.ok_or_else(|| Status::failed_precondition("its node was removed"))?;
    let away = |why: String| Status::unavailable(format!("{} {why}", node.hostname()));
    let addr = node.description.as_ref().and_then(|said| said.control_addr);
    let addr = addr.filter(|_| node.status.state == NodeState::Ready);
    let addr = addr.ok_or_else(|| away("is not ready".to_owned()))?;
    // The errors of connections call every server a manager.
    let unreachable = |error| match error {
        IdentityError::Connect { reason, .. }
        | IdentityError::Busy { reason, .. }
        | IdentityError::Late { reason, .. } => {
            away(format!("does not respond at {addr}: {reason}"))
        }
        other => away(format!("does not respond: {}", chain(&other))),
    };
    let tls = node_config(&certificate.borrow(), id).map_err(unreachable)?;
    let channel =
        connect_for_streams(CONNECT_TIMEOUT, Some(PING_TIMEOUT), dialer.node(id, addr), tls).await;
    Ok((channel.map_err(unreachable)?, addr))
}
