//! Sends signals to a container's first process.

use shoal_common::boxed;
use std::sync::Arc;

use crate::end::kill;
use crate::error::RuntimeError;
use crate::monitor;
use crate::pause;
use crate::runtime::{Container, Runtime, Shared, Stored};
use crate::wire::Request;

impl Runtime {
    /// Sends a signal to a container's first process. A paused container continues if the signal
    /// is meant to end it. After SIGKILL, this waits for the container's end, as Docker does.
    ///
    /// # Errors
    /// An error if the container does not run, or was killed but has not ended.
    #[boxed]
    pub async fn signal(&self, reference: &str, signal: i32) -> Result<(), RuntimeError> {
        let container = self.shared.find(reference)?;
        if signal != libc::SIGKILL {
            return send(&self.shared, &container, signal).await;
        }
        if !container.running() {
            return Err(RuntimeError::NotRunning { id: container.id().to_owned() });
        }
        kill(&self.shared, &container).await
    }
}

/// Sends a signal and publishes it.
pub(crate) async fn send(
    shared: &Arc<Shared>,
    container: &Arc<Container>,
    signal: i32,
) -> Result<(), RuntimeError> {
    let _sending = container.signals.read().await;
    monitor::ask(container, &Request::Signal(signal)).await?;
    publish(shared, container, signal);
    let paused = container.life.borrow().paused;
    if paused && ends_pause(&container.stored(), signal) {
        // The container receives the signal when it continues.
        pause::thaw(shared, container).await?;
    }
    Ok(())
}

/// Publishes that a signal was sent.
pub(crate) fn publish(shared: &Shared, container: &Container, signal: i32) {
    shared.events.publish(container, "kill", &[("signal", signal.to_string())]);
}

/// Docker's rule: SIGKILL and the configured stop signal let a paused container continue. If none
/// is configured, every signal does.
fn ends_pause(stored: &Stored, signal: i32) -> bool {
    let stop_signal = stored.process.stop_signal;
    let configured = stored.spec.stop_signal.is_some() || stop_signal != libc::SIGTERM;
    !configured || [libc::SIGKILL, stop_signal].contains(&signal)
}
