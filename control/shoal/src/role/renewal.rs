//! When this node requests its next certificate, by a clock that may be set at any time.
use shoal_common::{Backoff, tick};
use shoal_decisions::{is_renewal_due, is_valid_at};
use shoal_identity::NodeCertificate;
use shoal_manager::clock;
use std::time::Duration;
use tokio::time::Instant;

/// Time between two readings of the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Longest pause between renewals that do not help.
const MAX_PAUSE: Duration = Duration::from_secs(60);

pub(super) struct Renewal {
    /// Whether the leader has asked for a certificate of another root.
    pub(super) is_requested: bool,
    paused_until: Instant,
    pauses: Backoff,
}

impl Renewal {
    pub(super) fn new() -> Renewal {
        let pauses = Backoff::new(CHECK_INTERVAL, MAX_PAUSE);
        Renewal { is_requested: false, paused_until: Instant::now(), pauses }
    }

    pub(super) fn is_due(&self, present: &NodeCertificate) -> bool {
        self.is_requested || Instant::now() >= self.paused_until && is_outdated(present)
    }

    pub(super) async fn until_due(&self, present: &NodeCertificate) {
        loop {
            tick(CHECK_INTERVAL).await;
            if self.is_due(present) {
                return;
            }
        }
    }

    /// While the leader's clock and this one disagree, each new certificate is due at once.
    pub(super) fn handle_signed(&mut self, new: &NodeCertificate) {
        self.is_requested = false;
        if !is_outdated(new) {
            return self.pauses.reset();
        }
        let pause = self.pauses.advance();
        tracing::warn!(
            ?pause,
            "the new certificate's dates do not fit: this node's clock or the leader's is wrong"
        );
        self.paused_until = Instant::now() + pause;
    }
}

/// Whether the certificate is valid by this node's clock.
pub(super) fn is_valid(certificate: &NodeCertificate) -> bool {
    is_valid_at(certificate.validity(), clock::now())
}

fn is_outdated(certificate: &NodeCertificate) -> bool {
    is_renewal_due(&certificate.identity().node_id, certificate.validity(), clock::now())
}
