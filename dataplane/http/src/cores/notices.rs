//! The fronts that were seen lately and do not fit the settings.
use shoal_routes::Mismatch;
use std::{net::IpAddr, time::Duration};

/// Fronts with the same mismatch. Further ones wait until one is forgotten, so that strangers cannot
/// keep the daemon and the leader busy with changes.
const MAX_ALIKE: usize = 2;
/// A front is forgotten after this time, and noted anew if it goes on.
const KEPT: Duration = Duration::from_secs(300);
/// Bytes of a host's name.
const MAX_PLACE: usize = 100;

#[derive(Default)]
pub(crate) struct Notices(Vec<Notice>);

struct Notice {
    front: IpAddr,
    mismatch: Mismatch,
    place: String,
    seen: Duration,
}

impl Notices {
    /// `place`: the host that it has asked for, or the entry point.
    pub(crate) fn handle(&mut self, front: IpAddr, mismatch: Mismatch, place: &str, now: Duration) {
        let alike = || self.0.iter().filter(|known| known.mismatch == mismatch);
        if alike().count() < MAX_ALIKE && alike().all(|known| known.front != front) {
            let place = place[..place.floor_char_boundary(MAX_PLACE)].to_owned();
            self.0.push(Notice { front, mismatch, place, seen: now });
        }
    }

    pub(crate) fn poll_sentences(&mut self, now: Duration) -> Vec<String> {
        self.0.retain(|one| now < one.seen + KEPT);
        self.0
            .iter()
            .map(|one| format!("at {}, {} {}", one.place, one.front, one.mismatch))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_fronts_are_kept_for_a_while() {
        let mut notices = Notices::default();
        for last in [1, 1, 2, 3] {
            notices.handle([192, 0, 2, last].into(), Mismatch::Untrusted, "a.test", Duration::ZERO);
        }
        let said = notices.poll_sentences(KEPT / 2);
        assert!(said.len() == 2 && said[1].starts_with("at a.test, 192.0.2.2 says"), "{said:?}");
        assert!(notices.poll_sentences(KEPT).is_empty());
    }
}
