//! Tells a node that it does not answer one of its peers. Pure.
//!
//! An idle node cannot notice that its UDP is blocked, and only that node can open the TLS connection
//! that replaces UDP. So each heartbeat lists the sender's silent peers, and the leader asks these
//! peers to check their tunnels.
use shoal_common::Backoff;
use shoal_rpc::MAX_SILENT_PEERS;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// The pause between two requests to the same peer doubles from the first to the last of these.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The reports of one session. Its node may be hostile, so it cannot make the leader ask a peer more
/// than once a second.
#[derive(Default)]
pub(super) struct SilentPeers {
    asked: BTreeMap<String, Asked>,
}

struct Asked {
    next: Instant,
    pause: Backoff,
}

impl SilentPeers {
    /// Takes the ids in a heartbeat, and returns the peers to ask now.
    pub(super) fn handle_report(
        &mut self,
        mut silent: Vec<String>,
        has_session: impl Fn(&str) -> bool,
        now: Instant,
    ) -> Vec<String> {
        silent.truncate(MAX_SILENT_PEERS);
        silent.retain(|peer| has_session(peer));
        self.asked.retain(|peer, asked| {
            if silent.contains(peer) {
                return true;
            }
            // The outage has ended, so the next one is urgent again.
            asked.next = asked.next.min(now + FIRST_PAUSE);
            asked.pause.reset();
            now < asked.next
        });
        silent.retain(|peer| {
            let first = || Asked { next: now, pause: Backoff::new(FIRST_PAUSE, MAX_PAUSE) };
            let asked = self.asked.entry(peer.clone()).or_insert_with(first);
            let is_due = now >= asked.next;
            if is_due {
                asked.next = now + asked.pause.advance();
            }
            is_due
        });
        silent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a heartbeat every 100 ms for 100 s. Returns the seconds at which the peer was asked.
    fn asked_at(is_silent: impl Fn(u64) -> bool) -> Vec<u64> {
        let start = Instant::now();
        let mut peers = SilentPeers::default();
        let asks = |step: &u64| {
            let silent = vec!["peer".to_owned(); 2 * usize::from(is_silent(*step))];
            let now = start + Duration::from_millis(100 * step);
            let asked = peers.handle_report(silent, |_| true, now);
            assert!(asked.len() <= 1);
            !asked.is_empty()
        };
        (0..1_000).filter(asks).map(|step| step / 10).collect()
    }

    #[test]
    fn a_silent_peer_is_asked_at_once_and_then_less_and_less_often() {
        assert_eq!(asked_at(|_| true), [0, 1, 3, 7, 15, 31, 61, 91]);
    }

    #[test]
    fn a_new_outage_is_urgent_although_the_last_one_was_long() {
        assert_eq!(asked_at(|step| step < 320 || step == 340), [0, 1, 3, 7, 15, 31, 34]);
    }

    #[test]
    fn a_flapping_report_asks_once_a_second() {
        assert_eq!(asked_at(|step| step % 2 == 0), Vec::from_iter(0..100));
    }

    #[test]
    fn invented_ids_and_long_lists_take_no_memory() {
        let mut peers = SilentPeers::default();
        let many = Vec::from_iter((0..1_000).map(|number| number.to_string()));
        assert!(peers.handle_report(many.clone(), |_| false, Instant::now()).is_empty());
        assert!(peers.asked.is_empty());
        assert_eq!(peers.handle_report(many, |_| true, Instant::now()).len(), MAX_SILENT_PEERS);
    }
}
