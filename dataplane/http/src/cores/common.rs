//! What all workers of a process know of a server: its load, and the node's verdict on its task.
use shoal_judge::{Share, Symptom, VERDICT_LIFETIME, Verdict};
use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// A client that leaves sooner has changed its mind, which says nothing about the server.
pub(crate) const MIN_WAIT: Duration = Duration::from_millis(250);
/// An abandoned request counts as load for at most this long, since the server may have cancelled it.
const MAX_LINGER: Duration = Duration::from_secs(5);
/// A failure is recent for this long. A failing server gets few requests, so they are seconds apart.
const RECENT: Duration = Duration::from_secs(10);
/// A symptom is stored as its index in this list.
const SYMPTOMS: [Symptom; 5] =
    [Symptom::Silent, Symptom::Failing, Symptom::Lossy, Symptom::Slow, Symptom::Hasty];

/// Every request writes to it, so it has a cache line of its own.
#[derive(Default, Debug)]
#[repr(align(64))]
pub(crate) struct Common {
    /// Requests and connections in progress, and requests that were abandoned recently.
    load: AtomicU32,
    /// The expiry in milliseconds, then one byte each for the symptom and the share. 0: no verdict.
    verdict: AtomicU64,
    /// Until when its latest failure is recent, in milliseconds.
    suspect_until: AtomicU64,
}

impl Common {
    pub(crate) fn load(&self) -> u32 {
        self.load.load(Relaxed)
    }

    pub(crate) fn handle_start(&self) {
        self.load.fetch_add(1, Relaxed);
    }

    pub(crate) fn handle_end(&self) {
        self.load.fetch_sub(1, Relaxed);
    }

    pub(crate) fn handle_failure(&self, now: Duration) {
        self.suspect_until.store((now + RECENT).as_millis() as u64, Relaxed);
    }

    pub(crate) fn has_failed_recently(&self, now: Duration) -> bool {
        now < Duration::from_millis(self.suspect_until.load(Relaxed))
    }

    pub(crate) fn handle_verdict(&self, verdict: Option<Verdict>, now: Duration) {
        let packed = verdict.and_then(|verdict| {
            let expiry = (now + VERDICT_LIFETIME).as_millis() as u64;
            let symptom = SYMPTOMS.iter().position(|symptom| *symptom == verdict.symptom)?;
            Some(expiry << 16 | (symptom as u64) << 8 | u64::from(verdict.share.0))
        });
        self.verdict.store(packed.unwrap_or(0), Relaxed);
    }

    /// Whether it has a verdict, which may have expired. This needs no clock.
    pub(crate) fn is_judged(&self) -> bool {
        self.verdict.load(Relaxed) != 0
    }

    pub(crate) fn verdict(&self, now: Duration) -> Option<Verdict> {
        let packed = self.verdict.load(Relaxed);
        if packed == 0 || now >= Duration::from_millis(packed >> 16) {
            return None;
        }
        let [.., symptom, share] = packed.to_be_bytes();
        Some(Verdict { share: Share(share), symptom: SYMPTOMS[usize::from(symptom)] })
    }

    /// Whether its pending requests should go to another task.
    pub(crate) fn is_given_up(&self, now: Duration) -> bool {
        self.verdict(now) == Some(Verdict { share: Share::NONE, symptom: Symptom::Silent })
    }
}

/// How long a request still counts as load after its client has left. Most servers finish such a
/// request anyway, and the time that it has taken so far is the best guess for the rest.
pub(crate) fn linger(waited: Duration) -> Option<Duration> {
    (waited >= MIN_WAIT).then(|| waited.min(MAX_LINGER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_recent_only_for_a_while() {
        let common = Common::default();
        assert!(!common.has_failed_recently(Duration::ZERO));
        common.handle_failure(Duration::ZERO);
        assert!(common.has_failed_recently(RECENT / 2));
        assert!(!common.has_failed_recently(RECENT));
    }

    #[test]
    fn a_verdict_lasts_until_it_is_replaced_or_expires() {
        let common = Common::default();
        let now = Duration::from_secs(400 * 24 * 3600);
        for symptom in SYMPTOMS {
            let verdict = Verdict { share: Share(3), symptom };
            common.handle_verdict(Some(verdict), now);
            assert_eq!(common.verdict(now + VERDICT_LIFETIME / 2), Some(verdict));
            assert_eq!(common.verdict(now + VERDICT_LIFETIME), None);
        }
        common.handle_verdict(None, now);
        assert_eq!(common.verdict(now), None);
    }
}
