//! Connections that serve one request after another. Each new one over SSH is a login, which is slow, and
//! which firewalls such as ufw allow only a few times a minute.

use super::Body;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// A connection is free a moment after its response has been read.
const MOMENT: Duration = Duration::from_millis(20);
/// A router on the way may have forgotten a connection whose last request is older.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Further connections are closed after their responses.
const MAX_KEPT: usize = 8;

/// A connection, and the time of its last request.
type Kept = (SendRequest<Body>, Instant);

#[derive(Clone, Default)]
pub(super) struct Pool(Arc<Mutex<Vec<Kept>>>);

impl Pool {
    /// A connection that is open and has no request.
    pub(super) async fn take(&self) -> Option<SendRequest<Body>> {
        let (mut sender, used) = {
            let mut all = self.0.lock();
            all.retain(|(sender, used)| !sender.is_closed() && used.elapsed() < MAX_AGE);
            let place = all
                .iter()
                .position(|(sender, _)| sender.is_ready())
                .or(all.len().checked_sub(1))?;
            all.remove(place)
        };
        if matches!(timeout(MOMENT, sender.ready()).await, Ok(Ok(()))) {
            return Some(sender);
        }
        self.0.lock().push((sender, used));
        None
    }

    pub(super) fn keep(&self, sender: SendRequest<Body>) {
        let mut all = self.0.lock();
        if all.len() < MAX_KEPT {
            all.push((sender, Instant::now()));
        }
    }
}
