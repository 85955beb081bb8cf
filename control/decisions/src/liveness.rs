//! The two clocks of a node that sends no heartbeats.
//!
//! ```text
//!        3 heartbeats               3 periods, or 2 min if it was announced
//!          missed                        or while its tunnel answers
//! Ready ───────────────▶ Down, in grace ─────────────────────────────────────▶ Down, lost
//!   │                         ▲                                                    ▲
//!   ├─ its daemon ends ─▶ Disconnected                                             │
//!   └─ its host shuts down ────────────────────────────────────────────────────────┘
//! ```
//! A node that is down is in no load balancer, with the exceptions of [`serves`]. Only the tasks of
//! a lost node are replaced. A registration makes the node `Ready` from any of these states.
use crate::{
    spec::nanos,
    too_old::{TOO_OLD, is_too_old},
};
use shoal_labels::Failover;
use shoal_model::{
    Grace, Node, NodeState, Service, State,
    bugs::{self, Bug},
};
use std::time::Duration;

/// Time between two heartbeats if the specification has Docker's default period.
pub const HEARTBEAT: Duration = Duration::from_secs(1);

/// A node is down after this number of missed heartbeats, and lost after this number of periods
/// (swarmkit's `defaultGracePeriodMultiplier`).
const MAX_MISSED: u32 = 3;

/// Heartbeats in each of Docker's `HeartbeatPeriod`. So traffic leaves a node five times sooner than
/// its tasks do.
const HEARTBEATS_PER_PERIOD: u32 = 5;

/// Minimum time between two heartbeats.
const MIN_HEARTBEAT: Duration = Duration::from_millis(200);

/// How long containers may go on without their daemon. It is enough for an upgrade on a slow disk.
const DAEMON_GRACE: Duration = Duration::from_secs(120);

/// Status message of a node that has missed its heartbeats. SwarmKit's text.
const HEARTBEAT_FAILURE: &str = "heartbeat failure";

/// Status message of a node whose daemon has ended in order.
const DAEMON_ENDED: &str = "the daemon has ended; its containers go on";

/// Status message of a node whose host has said that it stops its containers.
pub const HOST_SHUT_DOWN: &str = "the host was shut down";

/// The times that follow from the specification's `HeartbeatPeriod`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Clocks {
    /// Time between two heartbeats.
    pub heartbeat: Duration,
    /// Silence after which a node is down.
    pub down: Duration,
    /// Silence after which a node is lost, if nothing speaks for it.
    pub lost: Duration,
}

/// How long the leader has heard nothing of a node.
#[derive(Clone, Copy, Debug)]
pub struct Silence {
    /// Of its daemon.
    pub daemon: Duration,
    /// Of its tunnel. `None`: it has not answered in this term.
    pub tunnel: Option<Duration>,
}

impl Clocks {
    /// The clocks of a cluster.
    pub fn of(state: &State) -> Clocks {
        let asked = state.cluster.as_ref().and_then(|c| c.spec.dispatcher.as_ref());
        let asked = asked.and_then(|d| d.heartbeat_period).filter(|period| *period > 0);
        let period = asked.map_or(HEARTBEAT * HEARTBEATS_PER_PERIOD, nanos);
        let heartbeat = (period / HEARTBEATS_PER_PERIOD).max(MIN_HEARTBEAT);
        let (down, lost) = (heartbeat * MAX_MISSED, period.max(heartbeat) * MAX_MISSED);
        Clocks { heartbeat, down, lost }
    }

    /// Whether to find out if the node's tunnel answers. That begins before the node is down, so
    /// that the answer is there by then.
    pub fn doubts(&self, node: &Node, daemon_silence: Duration) -> bool {
        !is_lost(node) && daemon_silence >= self.down / 2
    }

    /// The node after this silence. `None` if it stays as it is.
    pub fn judge(&self, node: &Node, silence: Silence) -> Option<Node> {
        if is_lost(node) || silence.daemon < self.down || bugs::active(Bug::IgnoreMissedHeartbeats)
        {
            return None;
        }
        let before = node.grace.unwrap_or_default();
        // An answer from before the last heartbeat says nothing new.
        let answered = silence.tunnel.filter(|tunnel| *tunnel < silence.daemon);
        let quiet = answered.unwrap_or(silence.daemon);
        let patience = self.heartbeat.max(HEARTBEAT) * HEARTBEATS_PER_PERIOD;
        let tunnel = quiet < patience && (answered.is_some() || before.tunnel);
        let goes_on = before.announced || quiet < self.lost;
        let kept = goes_on && silence.daemon < DAEMON_GRACE.max(self.lost);
        let grace = kept.then_some(Grace { tunnel, ..before });
        if node.status.state == NodeState::Down && grace == node.grace {
            return None;
        }
        let mut node = Node { grace, ..node.clone() };
        node.status.state = NodeState::Down;
        let message = match grace {
            Some(_) if is_too_old(&node) => TOO_OLD,
            Some(grace) if grace.announced => DAEMON_ENDED,
            _ => HEARTBEAT_FAILURE,
        };
        message.clone_into(&mut node.status.message);
        Some(node)
    }
}

/// Notes that the node's daemon ends while its containers go on. A lost node stays so.
pub fn daemon_ends(node: &mut Node) {
    if is_lost(node) {
        return;
    }
    node.grace = Some(Grace { announced: true, tunnel: true, follows: false });
    DAEMON_ENDED.clone_into(&mut node.status.message);
    if node.status.state != NodeState::Down {
        node.status.state = NodeState::Disconnected;
    }
}

/// Whether the node is expected to confirm tables, by its daemon or by its supervisor. A node whose
/// tunnel answers still sends connections, and its daemon may just be starting.
pub(crate) fn applies_tables(node: &Node) -> bool {
    node.status.state != NodeState::Down
        || node.grace.is_some_and(|grace| grace.follows || grace.tunnel) && !is_too_old(node)
}

/// Whether the node's time is over.
fn is_lost(node: &Node) -> bool {
    node.status.state == NodeState::Down && node.grace.is_none()
}

/// Whether the service's tasks on this node are replaced because the node is silent.
pub(crate) fn has_lost(service: Option<&Service>, node: &Node) -> bool {
    node.status.state == NodeState::Down
        && node.grace.is_none_or(|grace| !grace.announced && fails_over_fast(service))
}

/// Whether the service would rather have a new task at once than wait for a silent node.
pub(crate) fn fails_over_fast(service: Option<&Service>) -> bool {
    service.is_some_and(|service| Failover::Fast.is_in(&service.spec.labels))
}

/// Whether the service's running tasks on this node are backends. A node that gets no tables does not
/// learn of new clients, so other tasks are better. But a service with one task has no others, and
/// an upgrade must not be noticed.
pub(crate) fn serves(service: Option<&Service>, node: &Node) -> bool {
    let is_needed =
        |grace: Grace| grace.announced || grace.follows || service.is_some_and(Service::is_single);
    node.status.state != NodeState::Down || node.is_alive() && node.grace.is_some_and(is_needed)
}

#[cfg(test)]
mod tests;
