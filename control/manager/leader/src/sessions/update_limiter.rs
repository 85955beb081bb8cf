//! Limits how many nodes are updated at the same time.
//!
//! Without a limit, buffers would fill with changes that the manager, the network or the nodes
//! cannot handle in time. Heartbeats and certificates would wait behind them until nodes count as
//! down. A node needs a permit for an update. It holds the permit from the computation of its
//! difference until it has applied that difference. Changes for nodes without a permit accumulate,
//! and are later sent as one difference.
use shoal_identity::{AdaptivePermit, AdaptiveSemaphore};
use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, PollSemaphore};

/// Maximum number of nodes that are updated at a time because their own tasks or networks have
/// changed. In smaller clusters no node waits, unless the manager is overloaded.
const MAX_AFFECTED: usize = 256;

/// Maximum number of nodes that are updated at a time with changes for all nodes, or with their
/// first assignment.
const MAX_COMMON: usize = 64;

/// Maximum time for which a node holds a permit. A slow or unresponsive node delays the others by
/// no more than this.
const MAX_HOLD: Duration = Duration::from_millis(250);

pub(crate) struct UpdateLimiter {
    affected: Arc<AdaptiveSemaphore>,
    common: Arc<AdaptiveSemaphore>,
}

impl Default for UpdateLimiter {
    fn default() -> Self {
        UpdateLimiter {
            affected: AdaptiveSemaphore::new(MAX_AFFECTED),
            common: AdaptiveSemaphore::new(MAX_COMMON),
        }
    }
}

impl UpdateLimiter {
    /// Creates the permit of one node, not held yet. While `affected` is set, the node waits in the
    /// queue for nodes whose own tasks or networks have changed.
    pub(crate) fn of_node(self: &Arc<Self>, affected: Arc<AtomicBool>) -> UpdatePermit {
        let queue = PollSemaphore::new(self.common.queue());
        UpdatePermit {
            limiter: Arc::clone(self),
            affected,
            queue,
            in_affected_queue: false,
            held: None,
        }
    }

    /// Adapts the number of permits to the delay of this manager's tasks, until `stop`.
    pub(crate) async fn adapt(self: Arc<Self>, stop: CancellationToken) {
        let _ = stop.run_until_cancelled(self.affected.watch()).await;
    }
}

/// A node's permit. It may be held, or not.
pub(crate) struct UpdatePermit {
    limiter: Arc<UpdateLimiter>,
    affected: Arc<AtomicBool>,
    /// Keeps the node's position in the queue while the session does other things.
    queue: PollSemaphore,
    in_affected_queue: bool,
    held: Option<Held>,
}

struct Held {
    _permit: AdaptivePermit,
    deadline: Instant,
    /// Version of the difference that was sent with this permit.
    sent: Option<u64>,
}

impl UpdatePermit {
    /// Waits for a permit. If this future is dropped, the next call continues at the same position
    /// in the queue.
    pub(crate) async fn acquire(&mut self) {
        poll_fn(|context| self.poll_acquire(context)).await;
    }

    fn poll_acquire(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.held.is_some() {
            return Poll::Ready(());
        }
        if self.affected.load(Ordering::Relaxed) && !self.in_affected_queue {
            self.join_queue(true); // leaves the other queue
        }
        let permit = ready!(self.queue.poll_acquire(context));
        let permit = permit.map(|permit| self.permits(self.in_affected_queue).track(permit));
        self.join_queue(false);
        let deadline = Instant::now() + MAX_HOLD;
        self.held = permit.map(|permit| Held { _permit: permit, deadline, sent: None });
        Poll::Ready(())
    }

    fn join_queue(&mut self, affected: bool) {
        self.queue = PollSemaphore::new(self.permits(affected).queue());
        self.in_affected_queue = affected;
    }

    fn permits(&self, affected: bool) -> &Arc<AdaptiveSemaphore> {
        if affected { &self.limiter.affected } else { &self.limiter.common }
    }

    /// When the permit expires; `None` if none is held.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.held.as_ref().map(|held| held.deadline)
    }

    /// Whether a permit is held and nothing was sent with it. A permit is for one difference. Later
    /// changes wait for the next permit, and are then sent together.
    pub(crate) fn is_unused(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.sent.is_none())
    }

    /// Records the version of the difference that is sent to the node.
    pub(crate) fn sending(&mut self, version: u64) {
        if let Some(held) = &mut self.held {
            held.sent = Some(version);
        }
    }

    /// Handles a version that the node has applied. Releases the permit if that is the version that
    /// was sent, or a newer one.
    pub(crate) fn applied(&mut self, version: u64) {
        let sent = self.held.as_ref().and_then(|held| held.sent);
        if sent.is_some_and(|sent| sent <= version) {
            self.release();
        }
    }

    /// Releases the permit.
    pub(crate) fn release(&mut self) {
        self.held = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limiter(affected: usize, common: usize) -> Arc<UpdateLimiter> {
        let limiter = UpdateLimiter {
            affected: AdaptiveSemaphore::new(affected),
            common: AdaptiveSemaphore::new(common),
        };
        Arc::new(limiter)
    }

    async fn acquires(permit: &mut UpdatePermit) -> bool {
        tokio::time::timeout(Duration::from_millis(1), permit.acquire()).await.is_ok()
    }

    #[tokio::test]
    async fn nodes_get_permits_in_the_order_they_asked() {
        let limiter = limiter(1, 1);
        let mut all: Vec<UpdatePermit> = (0..3).map(|_| limiter.of_node(Arc::default())).collect();
        assert!(acquires(&mut all[0]).await);
        assert!(!acquires(&mut all[2]).await);
        assert!(!acquires(&mut all[1]).await);
        all[0].release();
        assert!(!acquires(&mut all[1]).await, "the other asked first, and kept its position");
        assert!(acquires(&mut all[2]).await);
        drop(all.remove(2));
        assert!(acquires(&mut all[1]).await);
    }

    #[tokio::test]
    async fn changes_of_a_node_s_own_do_not_wait_for_changes_for_all_nodes() {
        let limiter = limiter(1, 1);
        let affected = Arc::new(AtomicBool::new(false));
        let mut other = limiter.of_node(Arc::default());
        let mut node = limiter.of_node(Arc::clone(&affected));
        assert!(acquires(&mut other).await);
        assert!(!acquires(&mut node).await);
        affected.store(true, Ordering::Relaxed);
        assert!(acquires(&mut node).await);
        affected.store(false, Ordering::Relaxed);
        node.release();
        other.release();
        let mut third = limiter.of_node(Arc::default());
        assert!(acquires(&mut third).await, "the node has left the first queue");
    }

    #[tokio::test]
    async fn an_unresponsive_node_delays_the_others_for_a_bounded_time() {
        let limiter = limiter(1, 1);
        let (mut unresponsive, mut other) =
            (limiter.of_node(Arc::default()), limiter.of_node(Arc::default()));
        unresponsive.acquire().await;
        unresponsive.sending(1);
        assert!(unresponsive.deadline().is_some_and(|at| at <= Instant::now() + MAX_HOLD));
        assert!(!acquires(&mut other).await);
        unresponsive.release();
        assert!(acquires(&mut other).await);
    }

    #[tokio::test]
    async fn a_permit_is_released_when_what_was_sent_is_applied() {
        let mut permit = limiter(1, 1).of_node(Arc::default());
        permit.acquire().await;
        permit.applied(6);
        assert!(permit.is_unused(), "nothing was sent yet");
        permit.sending(7);
        permit.applied(6);
        assert!(permit.deadline().is_some() && !permit.is_unused());
        permit.applied(7);
        assert!(permit.deadline().is_none());
    }
}
