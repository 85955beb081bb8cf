//! Certificates outside their validity, in a world whose operator moves the clocks.
use super::Tls;
use crate::world::World;
use shoal_decisions::{is_renewal_due, successor_lifetime};
use shoal_model::{Role, Timestamp};

impl World {
    /// Whether the host's clock, as it is set now, calls for another certificate.
    pub(super) fn is_misdated(&self, host: usize) -> bool {
        self.wrong_clocks.is_some()
            && self.tls(host).is_some_and(|Tls { certificate, .. }| {
                is_renewal_due(
                    &certificate.node,
                    [certificate.begin, certificate.end],
                    self.wall(host),
                )
            })
    }

    /// A manager replaces its own certificate if that is not valid.
    pub(super) fn self_signed(&self, host: usize) -> Option<Tls> {
        let now = self.wall(host);
        let present = &self.tls(host)?.certificate;
        if !self.is_misdated(host) || present.is_in_time(now) {
            return None;
        }
        let cluster = self.peers.get(host)?.state.cluster.as_ref()?;
        Some(self.as_successor(host, self.signed(cluster, &present.node, Role::Manager, now)?, now))
    }

    /// Gives a certificate that was signed at `now` the end that its predecessor requires.
    pub(super) fn as_successor(&self, host: usize, mut new: Tls, now: Timestamp) -> Tls {
        if let Some(present) = self.tls(host) {
            let usual = new.certificate.end.since(now);
            new.certificate.end =
                now.after(successor_lifetime(usual, present.certificate.begin, now));
        }
        new
    }

    /// An expired certificate is enough to request the next one.
    pub(super) fn can_renew(&self, host: usize, manager: usize) -> bool {
        match (&self.wrong_clocks, self.tls(host), self.tls(manager)) {
            (Some(_), Some(client), Some(server)) => {
                self.believes(host, client, server) && client.certificate.chains_to(&server.trust)
            }
            _ => self.can_connect(host, manager),
        }
    }
}
