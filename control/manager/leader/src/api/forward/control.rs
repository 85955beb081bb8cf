//! The control API of any manager.

use super::{
    Call, LEADER_TIMEOUT, Leader, ManagerCall, RETRY, call::CALL_TIMEOUT, is_redirect, logs,
};
use crate::{
    Manager,
    error::{no_leader, refused_by},
    raft::{for_distance, peers::PeerError},
    sessions::broker::LogStream,
};
use futures_util::StreamExt;
use shoal_common::boxed;
use shoal_model::{ControlCall, ControlError, ErrorKind, LogOptions, LogSelector, Overlay};
use shoal_rpc::control_client::ControlClient;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// Timeout for this manager's state to become current.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Pauses before a leaving leader repeats its transfer. A busy successor can miss the first one, and
/// would then count the absent manager in its quorum.
const TRANSFER_PAUSES: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_millis(400), Duration::from_millis(800)];

/// The control API on any manager.
#[derive(Clone)]
pub struct Control(pub(crate) Manager);

impl Control {
    /// Waits until this manager's state contains every change that was acknowledged before this
    /// call. Reads after it see all of them.
    #[boxed]
    pub async fn catch_up(&self) -> Result<(), ControlError> {
        let limit = for_distance(self.0.store(), CATCH_UP_TIMEOUT);
        let deadline = Instant::now() + limit;
        let newest: u64 = loop {
            match self.0.call_leader(ManagerCall::Version.into()).await {
                // Perhaps the other managers were only too slow to confirm the leader.
                Err(refusal)
                    if refusal.kind == ErrorKind::Unavailable && Instant::now() < deadline =>
                {
                    sleep(RETRY).await;
                }
                result => break result?,
            }
        };
        let mut versions = self.0.store().watch();
        let reached = timeout(limit, versions.wait_for(|version| *version >= newest)).await;
        match reached {
            Ok(Ok(_)) => Ok(()),
            _ => Err(no_leader()),
        }
    }

    /// Changes the cluster. Returns the id of the object that was created, or an empty text.
    #[boxed]
    pub async fn call(&self, call: ControlCall) -> Result<String, ControlError> {
        let created: Option<String> = self.0.call_leader(Call::User(call)).await?;
        Ok(created.unwrap_or_default())
    }

    /// Makes all nodes probe their paths to the other nodes. Returns the results by node id.
    #[boxed]
    pub async fn probe_paths(&self) -> Result<BTreeMap<String, Overlay>, ControlError> {
        self.0.call_leader(ManagerCall::ProbePaths.into()).await
    }

    /// Removes this manager's vote before its node leaves the cluster.
    #[boxed]
    pub async fn retire(&self) -> Result<(), ControlError> {
        let node_id = self.0.node_id();
        self.0.check_quorum_without(node_id).or_else(|refusal| {
            match self.0.store().is_leader() {
                true => Err(refusal),
                false => Ok(()), // the leader checks again, with a newer state
            }
        })?;
        self.0.transfer_leadership().await;
        for pause in TRANSFER_PAUSES {
            if !self.0.store().is_leader() {
                break;
            }
            tracing::debug!(?pause, "this manager still leads; repeating the transfer");
            sleep(pause).await;
            self.0.transfer_leadership().await;
        }
        self.0.call_leader(ManagerCall::RemoveManager { node_id: node_id.to_owned() }.into()).await
    }

    /// Streams the logs of tasks. The leader collects the lines from the tasks' nodes.
    #[boxed]
    pub async fn service_logs(
        &self,
        of: LogSelector,
        options: LogOptions,
    ) -> Result<LogStream, ControlError> {
        let deadline = Instant::now() + for_distance(self.0.store(), LEADER_TIMEOUT);
        loop {
            match self.0.0.find_leader() {
                Leader::Here(_) => return self.0.service_logs(of, options),
                Leader::Remote { node, addr } => {
                    let request = logs::request(&of, options);
                    let peers = &self.0.0.peers;
                    let called = peers.stream(&node, &addr, CALL_TIMEOUT, |channel| async {
                        ControlClient::new(channel).logs(request).await
                    });
                    match called.await {
                        Ok(lines) => {
                            let lines = lines.map(|l| match l {
                                Ok(lines) => Ok(logs::lines(lines)),
                                Err(status) => Err(refused_by(&status)),
                            });
                            return Ok(lines.boxed());
                        }
                        Err(PeerError::Refused { status, .. }) if !is_redirect(&status) => {
                            return Err(refused_by(&status));
                        }
                        Err(error) => tracing::info!(%error, "the leader has not responded"),
                    }
                }
                Leader::Unknown => {}
            }
            if Instant::now() >= deadline {
                return Err(no_leader());
            }
            sleep(RETRY).await;
        }
    }
}
