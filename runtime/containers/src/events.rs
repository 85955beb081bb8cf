//! Events of containers, with Docker's names and attributes. Publishing never blocks.
//!
//! An event of a change of state is published while that state is locked. So a client that
//! receives the event and inspects the container sees the new state.

use std::collections::BTreeMap;
use std::sync::Arc;

use chrono::{DateTime, Utc};
use tokio::sync::broadcast;

use crate::info::ContainerState;
use crate::lifecycle::Lifecycle;
use crate::runtime::{Container, Runtime};

/// Number of events that are kept for a slow receiver. After that, it loses the oldest.
const CAPACITY: usize = 1024;

/// Something that happened to a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerEvent {
    /// When it happened.
    pub time: DateTime<Utc>,
    /// The container's id, 64 hex digits.
    pub id: String,
    /// The container's name after the event, without a leading slash.
    pub name: String,
    /// The container's image as specified.
    pub image: String,
    /// Labels of the image and of the container.
    pub labels: BTreeMap<String, String>,
    /// Docker's name of the event: `start`, `die`, `exec_start: sh -c true`.
    pub action: String,
    /// Details: `exitCode`, `execDuration` (in seconds), `signal`, `execID`, `oldName`, `height`,
    /// `width`.
    pub attributes: BTreeMap<String, String>,
}

/// The sender of all events of a runtime.
pub(crate) struct Events(broadcast::Sender<Arc<ContainerEvent>>);

impl Default for Events {
    fn default() -> Self {
        Self(broadcast::Sender::new(CAPACITY))
    }
}

impl Events {
    /// Publishes an event with these attributes.
    pub(crate) fn publish(
        &self,
        container: &Container,
        action: &str,
        attributes: &[(&str, String)],
    ) {
        let attributes = attributes.iter().map(|(k, v)| ((*k).to_owned(), v.clone())).collect();
        self.send(container, action, attributes);
    }

    fn send(&self, container: &Container, action: &str, attributes: BTreeMap<String, String>) {
        if self.0.receiver_count() == 0 {
            return;
        }
        let stored = container.stored();
        let spec = &stored.spec;
        let labels = stored.labels.iter().chain(&spec.labels);
        let event = ContainerEvent {
            time: Utc::now(),
            id: spec.id.clone(),
            name: spec.name.clone(),
            image: spec.image.clone(),
            labels: labels.map(|(k, v)| (k.clone(), v.clone())).collect(),
            action: action.to_owned(),
            attributes,
        };
        // Fails if the last receiver has just gone.
        let _ = self.0.send(Arc::new(event));
    }

    /// Publishes the end of a run.
    pub(crate) fn publish_end(&self, container: &Container, life: &Lifecycle) {
        let ContainerState::Exited(status) = &life.state else { return };
        // Kills that were noticed while it ran have had their event.
        if status.oom_kills.max(status.oom.into()) > life.oom_kills.count {
            self.publish(container, "oom", &[]);
        }
        let started = life.started.as_ref().map_or(status.finished_at, |s| s.started_at);
        let seconds = (status.finished_at - started).num_seconds().max(0);
        let attributes =
            [("exitCode", status.code.to_string()), ("execDuration", seconds.to_string())];
        self.publish(container, "die", &attributes);
    }
}

impl Runtime {
    /// Events of all containers from now on. A receiver that lags loses the oldest.
    pub fn events(&self) -> broadcast::Receiver<Arc<ContainerEvent>> {
        self.shared.events.0.subscribe()
    }

    /// Publishes an event that the runtime cannot see, such as `restart`. Does nothing if there is
    /// no such container.
    pub fn publish(&self, reference: &str, action: &str, attributes: BTreeMap<String, String>) {
        if let Ok(container) = self.shared.find(reference) {
            self.shared.events.send(&container, action, attributes);
        }
    }
}
