//! Runs a client's builds one after the other if they may share steps.
//!
//! Two builds that run the same step at once each cache their own result. The next build of both would take
//! one of them, so Compose would replace a container although nothing has changed. Builds of different
//! connections never wait for each other, as a build may not end.
use std::collections::BTreeSet;
use tokio::sync::watch;

/// The claims of all running builds. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Turns(watch::Sender<BTreeSet<Claim>>);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    connection: usize,
    opening: String,
}

/// Lets the next build start when it is dropped.
pub(super) struct Turn {
    turns: Turns,
    claims: BTreeSet<Claim>,
}

impl Turns {
    /// Waits until no build of the connection has a stage that begins in one of these ways.
    pub(super) async fn take(&self, connection: usize, openings: BTreeSet<String>) -> Turn {
        let claims = openings.into_iter().map(|opening| Claim { connection, opening });
        let claims = BTreeSet::from_iter(claims);
        let mut changes = self.0.subscribe();
        let claim = |taken: &mut BTreeSet<Claim>| {
            let is_free = taken.is_disjoint(&claims);
            if is_free {
                taken.extend(claims.iter().cloned());
            }
            is_free
        };
        while !self.0.send_if_modified(claim) {
            changes.changed().await.expect("this is a sender");
        }
        Turn { turns: self.clone(), claims }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.0.send_modify(|taken| taken.retain(|claim| !self.claims.contains(claim)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn only_builds_of_one_connection_with_a_common_opening_wait() {
        let turns = Turns::default();
        let take = |connection, openings: &str| {
            turns.take(connection, openings.split(' ').map(str::to_owned).collect())
        };
        let first = take(1, "a b").await;
        assert!(take(1, "c").now_or_never().is_some());
        assert!(take(2, "a").now_or_never().is_some());
        let mut second = Box::pin(take(1, "b c"));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
