//! Follows a container's runs: after each end it releases the networks, and then restarts the
//! container by its policy, removes it, or leaves it as it is.
//!
//! ```text
//!             the policy restarts it          the delay is over
//!  running ───────────────────────▶ waiting ───────────────────▶ running
//!     │                                │  ▲
//!     │ no restart                     │  └── the start failed, the policy tries again
//!     ▼                                ▼
//!    end (removed with AutoRemove)    end: a user has stopped, started or removed it
//! ```
//!
//! There is one tokio task for each running or waiting container that a client has created. It ends
//! with [`Standalone`]. It holds no clone of that while it waits.

use shoal_common::spawn;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use shoal_containers::{ContainerInfo, ContainerState, Runtime, RuntimeError};

use crate::error::StandaloneError;
use crate::guests::netns_of;
use crate::links::links_of;
use crate::policy::Policy;
use crate::request::Request;
use crate::resolvers;
use crate::slot::Slot;
use crate::standalone::{Shared, is_running};

/// Exit code for a start that failed (Docker's).
const FAILED_START: i32 = 128;

/// What a container's task waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The end of its run.
    Running,
    /// The end of the delay before its restart.
    Waiting(Duration),
}

impl Shared {
    /// Starts the task that follows a container from this run on.
    pub(crate) fn follow(self: &Arc<Self>, slot: &Arc<Slot>, id: &str, run: u64, phase: Phase) {
        let (shared, runtime) = (Arc::downgrade(self), self.runtime.clone());
        spawn(follow(shared, runtime, Arc::clone(slot), id.to_owned(), run, phase));
    }

    /// Starts a container that does not run, and connects its networks. Returns the number of the
    /// run. `restarts` is the number of restarts by its policy. The caller holds the slot's lock,
    /// and starts the task that follows the container.
    pub(crate) async fn launch(
        self: &Arc<Self>,
        slot: &Slot,
        info: &ContainerInfo,
        restarts: u64,
    ) -> Result<u64, StandaloneError> {
        let Some(request) = Request::of(&info.spec)? else {
            let id = &info.id;
            return Err(StandaloneError::Internal(format!(
                "container {id} was not made by a client"
            )));
        };
        let run = slot.begin();
        slot.set_policy(Policy::of(&request.host_config));
        slot.set_restarts(restarts);
        slot.set_linked(links_of(&request).next().is_some());
        let guests = self.guests(info);
        let started = self.join_and_start(info, &request, restarts, netns_of(&guests)).await;
        match &started {
            Ok(()) => {
                // The tasks go on.
                drop(self.renew_links(&info.id));
                self.renew_guests(&info.id, guests);
            }
            Err(error) => {
                self.record_failed_start(info, error).await;
                slot.settle(run);
            }
        }
        started.map(|()| run)
    }

    /// Records why a container did not start, for `inspect`. `info` is its state before.
    async fn record_failed_start(&self, info: &ContainerInfo, error: &StandaloneError) {
        let (code, text) = match error {
            StandaloneError::Runtime(error) => {
                let code = match error {
                    RuntimeError::Start { code: code @ (126 | 127), .. } => Some(*code),
                    _ => None,
                };
                (code, error.client_message())
            }
            other => (None, other.to_string()),
        };
        if let Err(error) = self.runtime.record_failed_start(info, code, text).await
            && self.runtime.inspect(&info.id).is_ok()
        {
            tracing::warn!(
                container = info.id, %error,
                "cannot record why a container was not started"
            );
        }
    }

    async fn join_and_start(
        &self,
        info: &ContainerInfo,
        request: &Request,
        restarts: u64,
        kept_netns: Option<PathBuf>,
    ) -> Result<(), StandaloneError> {
        // The volume may have moved since the container was created.
        let mut volumes = info.mounts.iter().filter(|mount| mount.kind == "volume");
        if let Some(old) = volumes.find(|mount| self.runtime.volumes().mark(&mount.name).superseded)
        {
            return Err(StandaloneError::Conflict(format!(
                "this node has an old copy of volume {}: `shoal volume where` shows the current one",
                old.name
            )));
        }
        let joined = self.join(info, request, kept_netns).await?;
        let ran = info.started_at.is_some();
        let updated = self.runtime.update_for_start(&info.id, move |spec| {
            joined.apply(spec);
            Request::edit(spec, |request| {
                request.manually_stopped = false;
                request.restart_count = restarts;
                request.started_before |= ran;
            });
        });
        let started = match updated.await {
            Ok(()) => self.runtime.start(&info.id).await,
            Err(error) => Err(error),
        };
        let Err(error) = started else { return Ok(()) };
        // A shim that answers too late has started the container all the same.
        if self.runtime.inspect(&info.id).is_ok_and(|info| is_running(&info)) {
            tracing::warn!(container = info.id, %error, "a container runs despite an error");
            return Ok(());
        }
        self.leave(&info.id).await;
        Err(error.into())
    }

    /// Handles the end of a run. Returns what follows, if anything.
    async fn run_ended(&self, slot: &Slot, id: &str, run: u64) -> Option<(u64, Phase)> {
        let _busy = slot.busy.lock().await;
        if slot.run() != run {
            return None;
        }
        let info = match self.runtime.inspect(id) {
            Ok(info) if is_running(&info) => return Some((run, Phase::Running)),
            Ok(info) => info,
            Err(_) => {
                self.leave(id).await;
                self.forget(id);
                slot.settle(run);
                return None;
            }
        };
        let (code, ended) = match &info.state {
            ContainerState::Exited(status) => (status.code, Some(status.finished_at)),
            _ => (0, None),
        };
        let restarts = slot.will_restart(code);
        if restarts {
            slot.set_restarts(slot.restarts() + 1);
        }
        self.set_restarting(id, restarts);
        self.leave(id).await;
        if !restarts && removes_itself(&info) {
            // The client that has stopped it may create another one of this name at once.
            self.discard(id).await;
        }
        slot.settle(run);
        restarts.then(|| {
            let ran =
                ended.zip(info.started_at).and_then(|(end, start)| (end - start).to_std().ok());
            (run, Phase::Waiting(slot.next_delay(ran.unwrap_or_default())))
        })
    }

    /// Starts a container without a request of a user. Returns what follows, if anything.
    pub(crate) async fn start_again(
        self: &Arc<Self>,
        slot: &Slot,
        id: &str,
        run: u64,
        restarts: u64,
    ) -> Option<(u64, Phase)> {
        let _busy = slot.busy.lock().await;
        if slot.run() != run || slot.is_stopped() {
            return None;
        }
        let info = self.runtime.inspect(id).ok().filter(|info| !is_running(info))?;
        let error = match self.launch(slot, &info, restarts).await {
            Ok(run) => return Some((run, Phase::Running)),
            Err(error) => error,
        };
        let again = slot.will_restart(FAILED_START);
        self.set_restarting(id, again);
        if !again {
            tracing::error!(container = id, %error, "cannot restart a container");
            return None;
        }
        slot.set_restarts(slot.restarts() + 1);
        let delay = slot.next_delay(Duration::ZERO);
        tracing::warn!(
            container = id, %error, delay = ?delay,
            "cannot restart a container; trying again after a delay"
        );
        Some((slot.run(), Phase::Waiting(delay)))
    }

    /// Marks a container as one that will be started again, or not.
    pub(crate) fn set_restarting(&self, id: &str, restarting: bool) {
        // This fails only if the container was removed.
        let _ = self.runtime.set_restarting(id, restarting);
    }

    /// Removes a container that is to be removed after its end, with its anonymous volumes.
    pub(crate) async fn discard(&self, id: &str) {
        let removed = self.runtime.remove_with_volumes(id, true).await;
        if let Err(error) = removed
            && self.runtime.inspect(id).is_ok()
        {
            tracing::warn!(container = id, %error, "cannot remove a container after it exited");
        }
        self.forget(id);
    }
}

/// Whether a container is removed when it has ended (`docker run --rm`).
pub(crate) fn removes_itself(info: &ContainerInfo) -> bool {
    let request = Request::of(&info.spec).ok().flatten();
    request.is_some_and(|request| request.host_config.auto_remove == Some(true))
}

async fn follow(
    shared: Weak<Shared>,
    runtime: Runtime,
    slot: Arc<Slot>,
    id: String,
    mut run: u64,
    mut phase: Phase,
) {
    loop {
        match phase {
            // This fails if the container was removed, which `run_ended` notices.
            Phase::Running => tokio::select! {
                _ = runtime.wait(&id) => {}
                never = resolvers::follow(&shared, &runtime, &slot, &id) => match never {},
            },
            Phase::Waiting(delay) => {
                if !slot.pause(delay, run).await {
                    return;
                }
            }
        }
        let Some(shared) = shared.upgrade() else { return };
        let next = match phase {
            Phase::Running => shared.run_ended(&slot, &id, run).await,
            Phase::Waiting(_) => shared.start_again(&slot, &id, run, slot.restarts()).await,
        };
        let Some(next) = next else { return };
        (run, phase) = next;
    }
}
