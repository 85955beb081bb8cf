//! Starts, stops and removes containers on request. Operations on containers of tasks go to the
//! runtime directly: the agent follows these.

use shoal_common::boxed;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_containers::{ContainerInfo, ContainerState, Replaced, RuntimeError, parse_signal};

use crate::error::{StandaloneError, invalid};
use crate::names;
use crate::request::Request;
use crate::slot::Slot;
use crate::standalone::{Shared, Standalone, is_running, to_completion};
use crate::supervision::{Phase, removes_itself};

/// Maximum time that `kill` waits for the end after SIGKILL (Docker's value).
const KILL_WAIT: Duration = Duration::from_secs(10);

impl Standalone {
    /// Starts a container. When this returns, its program was found and is being executed, and its
    /// networks work.
    ///
    /// # Errors
    /// [`StandaloneError::NotModified`] if it runs already. [`StandaloneError::Conflict`] if its service has
    /// started another one in its place. A container with `AutoRemove` is removed if it cannot be
    /// started.
    #[boxed]
    pub async fn start(&self, reference: &str) -> Result<(), StandaloneError> {
        let (shared, info) = self.find(reference)?;
        if is_of_task(&info) {
            check_place(&info)?;
            return match self.shared.runtime.start(&info.id).await {
                Err(RuntimeError::AlreadyRunning { .. }) => Err(StandaloneError::NotModified),
                other => Ok(other?),
            };
        }
        to_completion(async move { shared.start(&info.id).await }).await
    }

    /// Sends the stop signal, waits for `grace`, then kills the container. Both default to its own.
    /// It is not restarted.
    ///
    /// # Errors
    /// [`StandaloneError::NotModified`] if it does not run.
    #[boxed]
    pub async fn stop(
        &self,
        reference: &str,
        grace: Option<Duration>,
        signal: Option<i32>,
    ) -> Result<(), StandaloneError> {
        let (shared, info) = self.find(reference)?;
        if !is_running(&info) && !info.restarting {
            return Err(StandaloneError::NotModified);
        }
        to_completion(async move {
            if is_of_task(&info) {
                return Ok(shared.runtime.stop_with(&info.id, grace, signal).await?);
            }
            let slot = shared.slot(&info.id);
            slot.stop();
            // A restart that has begun is completed first. It forgets the stop.
            let busy = slot.busy.lock().await;
            shared.note_stop(&slot, &info.id).await;
            let run = slot.run();
            let runs = shared.runtime.inspect(&info.id).is_ok_and(|info| is_running(&info));
            drop(busy);
            shared.runtime.stop_with(&info.id, grace, signal).await?;
            if info.restarting && !runs {
                // It has waited for its next start, so the runtime had nothing to stop.
                shared.runtime.publish(&info.id, "stop", BTreeMap::new());
            }
            slot.settled(run).await;
            Ok(())
        })
        .await
    }

    /// Stops a container as [`Standalone::stop`] does, if it runs, and starts it. A service that starts
    /// another one in its place is left to do that: otherwise both would run.
    ///
    /// # Errors
    /// If it cannot be stopped or started.
    #[boxed]
    pub async fn restart(
        &self,
        reference: &str,
        grace: Option<Duration>,
        signal: Option<i32>,
    ) -> Result<(), StandaloneError> {
        let (shared, info) = self.find(reference)?;
        to_completion(async move {
            if is_of_task(&info) {
                check_place(&info)?;
                shared.runtime.stop_with(&info.id, grace, signal).await?;
                // The agent may have removed it by now.
                let ended = shared.runtime.inspect(&info.id);
                let keeps_its_place = ended.is_ok_and(|info| !is_replaced(&info));
                if !keeps_its_place {
                    return Ok(());
                }
                shared.runtime.start(&info.id).await?;
            } else {
                shared.restart(&info.id, grace, signal).await?;
            }
            shared.runtime.publish(&info.id, "restart", BTreeMap::new());
            Ok(())
        })
        .await
    }

    /// Sends a signal to a container's first process. After SIGKILL, waits for the end. SIGKILL and
    /// the container's stop signal also prevent a restart.
    ///
    /// # Errors
    /// If the container does not run.
    #[boxed]
    pub async fn kill(&self, reference: &str, signal: i32) -> Result<(), StandaloneError> {
        let (shared, info) = self.find(reference)?;
        if !is_running(&info) && !info.restarting {
            return Err(RuntimeError::NotRunning { id: info.id }.into());
        }
        to_completion(async move {
            let slot = (!is_of_task(&info)).then(|| shared.slot(&info.id));
            if let Some(slot) = slot.as_ref().filter(|_| ends(&info, signal)) {
                slot.stop();
                // A restart that has begun is completed first, and its container gets the signal.
                let busy = if info.restarting { Some(slot.busy.lock().await) } else { None };
                shared.note_stop(slot, &info.id).await;
                let runs = shared.runtime.inspect(&info.id).is_ok_and(|info| is_running(&info));
                drop(busy);
                if info.restarting && !runs {
                    return Ok(());
                }
            }
            shared.runtime.signal(&info.id, signal).await?;
            if signal == libc::SIGKILL {
                // After this time the container is still ending, which is no error of the signal.
                let _ = tokio::time::timeout(KILL_WAIT, shared.runtime.wait(&info.id)).await;
                if let Some(slot) = slot {
                    slot.settled(slot.run()).await;
                }
            }
            Ok(())
        })
        .await
    }

    /// Renames a container. Other containers find it by both names until it is started again.
    ///
    /// # Errors
    /// If the name is invalid or taken.
    #[boxed]
    pub async fn rename(&self, reference: &str, name: &str) -> Result<(), StandaloneError> {
        let (shared, info) = self.find(reference)?;
        if name.trim_start_matches('/').is_empty() {
            return invalid("Neither old nor new names may be empty");
        }
        let name = names::check(name)?.to_owned();
        if name == info.name {
            return invalid("Renaming a container with the same name as its current name");
        }
        to_completion(async move {
            shared.runtime.rename(&info.id, &name).await?;
            if !is_of_task(&info) {
                shared.rename_links(&info.name, &name).await;
                shared.announce_name(&info.id).await;
            }
            Ok(())
        })
        .await
    }

    /// Removes a container. A running one is only removed with `force`: it is killed first. With
    /// `volumes`, its anonymous volumes are removed too.
    ///
    /// # Errors
    /// If it runs, or cannot be removed.
    #[boxed]
    pub async fn remove(
        &self,
        reference: &str,
        force: bool,
        volumes: bool,
    ) -> Result<(), StandaloneError> {
        let (shared, info) = self.find(reference)?;
        to_completion(async move {
            let slot = (!is_of_task(&info)).then(|| shared.slot(&info.id));
            if let Some(slot) = slot.as_ref().filter(|_| force) {
                slot.stop();
            }
            let runtime = &shared.runtime;
            match volumes {
                true => runtime.remove_with_volumes(&info.id, force).await?,
                false => runtime.remove(&info.id, force).await?,
            }
            if let Some(slot) = slot {
                // The task that follows the run may be halfway through leaving the networks. The
                // client may ask for the same address or port as soon as it has its answer.
                let _busy = slot.busy.lock().await;
                shared.leave(&info.id).await;
                shared.forget(&info.id);
            }
            Ok(())
        })
        .await
    }

    fn find(&self, reference: &str) -> Result<(Arc<Shared>, ContainerInfo), StandaloneError> {
        Ok((Arc::clone(&self.shared), self.shared.runtime.inspect(reference)?))
    }
}

impl Shared {
    async fn start(self: &Arc<Self>, id: &str) -> Result<(), StandaloneError> {
        let slot = self.slot(id);
        let _busy = slot.busy.lock().await;
        let info = self.runtime.inspect(id)?;
        if info.paused {
            let reason = "cannot start a paused container, try unpause instead".to_owned();
            return Err(StandaloneError::Conflict(reason));
        }
        if is_running(&info) || info.restarting {
            return Err(StandaloneError::NotModified);
        }
        self.start_by_user(&slot, &info).await
    }

    async fn restart(
        self: &Arc<Self>,
        id: &str,
        grace: Option<Duration>,
        signal: Option<i32>,
    ) -> Result<(), StandaloneError> {
        let slot = self.slot(id);
        let _busy = slot.busy.lock().await;
        // The task that follows the present run ends.
        let run = slot.begin();
        slot.stop();
        let info = self.runtime.inspect(id)?;
        if is_running(&info) {
            if let Err(error) = self.runtime.stop_with(id, grace, signal).await {
                slot.reset();
                self.follow(&slot, id, run, Phase::Running);
                return Err(error.into());
            }
            self.leave(id).await;
        }
        slot.settle(run);
        let info = self.runtime.inspect(id)?;
        self.start_by_user(&slot, &info).await
    }

    /// Starts a container, and the task that follows it. The caller holds the slot's lock.
    async fn start_by_user(
        self: &Arc<Self>,
        slot: &Arc<Slot>,
        info: &ContainerInfo,
    ) -> Result<(), StandaloneError> {
        slot.reset();
        match self.launch(slot, info, 0).await {
            Ok(run) => {
                self.follow(slot, &info.id, run, Phase::Running);
                Ok(())
            }
            Err(error) => {
                self.set_restarting(&info.id, false);
                if removes_itself(info) {
                    self.discard(&info.id).await;
                }
                Err(error)
            }
        }
    }

    /// Records that a user has stopped a container: in memory, and in its request for the next
    /// daemon.
    async fn note_stop(&self, slot: &Slot, id: &str) {
        slot.stop();
        self.set_restarting(id, false);
        let stopped = self.runtime.update(id, |spec| {
            Request::edit(spec, |request| request.manually_stopped = true);
        });
        if let Err(error) = stopped.await {
            tracing::warn!(
                container = id, %error,
                "cannot record that a container was stopped: the next daemon may start it"
            );
        }
    }
}

/// Whether a container belongs to a task of a service.
pub(crate) fn is_of_task(info: &ContainerInfo) -> bool {
    info.spec.request.is_none()
}

/// Whether a container has ended and its service starts another one in its place.
fn is_replaced(info: &ContainerInfo) -> bool {
    match (&info.state, info.spec.replaced) {
        (ContainerState::Exited(_), Replaced::Always) => true,
        (ContainerState::Exited(status), Replaced::AfterFailure) => status.code != 0,
        _ => false,
    }
}

/// Refuses to start a container whose place in its service another one has.
fn check_place(info: &ContainerInfo) -> Result<(), StandaloneError> {
    if !is_replaced(info) {
        return Ok(());
    }
    Err(StandaloneError::Conflict(format!(
        "container {} has exited, and its service starts another one in its place: to restart a \
         service, use `docker service update --force`",
        info.name
    )))
}

/// Whether a signal is meant to end the container.
fn ends(info: &ContainerInfo, signal: i32) -> bool {
    let request = Request::of(&info.spec).ok().flatten();
    let own = request.and_then(|request| request.config.stop_signal);
    let own = own.and_then(|name| parse_signal(&name)).unwrap_or(libc::SIGTERM);
    [libc::SIGKILL, own].contains(&signal)
}
