//! Ends the connections of tokens that were removed or have expired, with their logs, events and execs.
//!
//! One tokio task runs while there are such connections.
use crate::{
    context::ApiContext,
    events::now,
    server::{ClientConnection, WeakConnection},
};
use parking_lot::Mutex;
use shoal_common::spawn;
use shoal_model::access::Token;
use shoal_roles::check_token;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(1);
/// A manager that has had no leader for this long would not have learnt of a removal.
const MAX_DOUBT: Duration = Duration::from_secs(30);

/// Connections by their identities, for each token by its name and digest.
type Watched = BTreeMap<(String, String), BTreeMap<usize, WeakConnection>>;

pub(super) struct Streams {
    ctx: ApiContext,
    /// `None` while the task does not run. The server bounds the number of connections.
    watched: Mutex<Option<Watched>>,
}

impl Streams {
    pub(super) fn new(ctx: ApiContext) -> Arc<Streams> {
        Arc::new(Streams { ctx, watched: Mutex::default() })
    }

    pub(super) fn watch(self: &Arc<Self>, connection: &ClientConnection, token: &Token) {
        let mut watched = self.watched.lock();
        let all = watched.get_or_insert_with(|| {
            spawn(Arc::clone(self).run());
            Watched::new()
        });
        let (key, connection) =
            ((token.permit.name.clone(), token.digest.clone()), connection.downgrade());
        all.entry(key).or_default().insert(connection.identity(), connection);
    }

    async fn run(self: Arc<Self>) {
        let mut confirmed = Instant::now();
        loop {
            sleep(INTERVAL).await;
            if self.ctx.swarm.catch_up().await.is_ok() {
                confirmed = Instant::now();
            }
            let mut watched = self.watched.lock();
            let all = watched.get_or_insert_default();
            all.retain(|(name, digest), connections| {
                let is_valid = confirmed.elapsed() < MAX_DOUBT
                    && self.ctx.read(|state| check_token(state, name, digest, now()).is_ok())
                        == Ok(true);
                if !is_valid {
                    connections.values().for_each(WeakConnection::cut);
                }
                connections.retain(|_, connection| is_valid && connection.is_open());
                !connections.is_empty()
            });
            if all.is_empty() {
                *watched = None;
                return;
            }
        }
    }
}
