//! Decides when a periodic request to the workers can be skipped, so that idle workers sleep.
use super::admission::Admission;
use std::cell::Cell;

/// Requests that are skipped in a row. The next one finds what has happened without a connection.
const MAX_SKIPPED: u32 = 9;

/// The state of one kind of request.
#[derive(Default)]
pub(crate) struct Idleness {
    /// [`Admission::idle_after`] at the last request.
    idle_after: Cell<Option<u64>>,
    skipped: Cell<u32>,
}

impl Idleness {
    /// Makes the next request reach the workers.
    pub(crate) fn handle_activity(&self) {
        self.idle_after.set(None);
    }

    /// Whether to skip this request, because no connection has been open since the last one.
    pub(crate) fn poll_skip(&self, admission: &Admission) -> bool {
        let now = admission.idle_after();
        let before = self.idle_after.replace(now);
        let skips = now.is_some() && now == before && self.skipped.get() < MAX_SKIPPED;
        self.skipped.set(if skips { self.skipped.get() + 1 } else { 0 });
        skips
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::IpAddr;

    #[test]
    fn idle_workers_get_one_request_in_ten_and_no_connection_is_missed() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let mut admission = Admission::new(64, 2);
        let idleness = Idleness::default();
        let sent = |admission: &Admission, requests: u32| {
            (0..requests).filter(|_| !idleness.poll_skip(admission)).count()
        };
        assert_eq!(sent(&admission, 95), 10);

        let short = admission.handle_connection(client, 80).unwrap();
        admission.handle_end(short);
        assert_eq!(sent(&admission, 3), 1);

        let long = admission.handle_connection(client, 80).unwrap();
        assert_eq!(sent(&admission, 3), 3);
        admission.handle_end(long);
        assert_eq!(sent(&admission, 3), 1);

        idleness.handle_activity();
        assert_eq!(sent(&admission, 3), 1);
    }
}
