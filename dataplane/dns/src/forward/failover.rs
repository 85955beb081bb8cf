//! Decides which resolvers get a query, when, and whose response counts.
//!
//! The order matters, because the first resolver may know names that the others do not. But a
//! client with `options timeout:1` waits only a second, in which the third must get its turn.
use super::{STALE_AFTER, STALE_AGAIN_AFTER, resolver::Resolver, transport::Transport};
use crate::relayed;
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use hickory_proto::op::ResponseCode;
use std::{pin::pin, time::Duration};
use tokio::time::{Instant, sleep_until, timeout_at};

/// After this time without a response, a resolver is probed.
const LATE: Duration = Duration::from_millis(250);
/// After this time the next resolver is asked, even if the current one is up.
const SLOW: Duration = Duration::from_millis(700);
/// Until this time, a negative response waits for resolvers that seem to be down.
const GRACE: Duration = Duration::from_millis(850);

pub(super) struct Outcome {
    pub(super) response: Vec<u8>,
    /// False for errors, and for an unknown name that the first resolver might have known.
    pub(super) may_be_cached: bool,
}

/// From worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Quality {
    Failure,
    UnknownName,
    Answer,
}

/// The end of one exchange. `index` is the resolver's place in the configuration.
struct Reply {
    index: usize,
    response: Option<Vec<u8>>,
}

#[derive(Default)]
struct Progress {
    /// Indexes of the resolvers whose replies still matter, in the order in which they were asked.
    awaited: Vec<usize>,
    quality: Option<Quality>,
    best: Option<Outcome>,
}

/// Returns `None` if no resolver responds.
pub(super) async fn ask<T: Transport>(
    resolvers: &[Resolver<T>],
    query: &T::Query,
) -> Option<Outcome> {
    let began = Instant::now();
    let exchange = |index: usize| async move {
        let sent = Instant::now();
        let response = resolvers[index].exchange(query).await.ok();
        if response.is_none() && resolvers.len() > 1 {
            resolvers[index].check(query, sent).await;
        }
        Reply { index, response }
    };
    let mut order = Vec::from_iter(0..resolvers.len());
    order.sort_by_cached_key(|index| resolvers[*index].misses(query));
    let mut exchanges = FuturesUnordered::new();
    let mut progress = Progress::default();
    for index in order {
        exchanges.push(exchange(index));
        progress.awaited.push(index);
        let mut turn = pin!(turn(&resolvers[index], query));
        while progress.awaited.contains(&index) {
            tokio::select! {
                biased;
                reply = exchanges.next() => progress.handle(reply?),
                () = &mut turn, if resolvers.len() > 1 => break,
            }
        }
        if progress.quality > Some(Quality::Failure) {
            break;
        }
    }
    while !progress.awaited.is_empty() {
        let are_down = progress.awaited.iter().all(|index| resolvers[*index].is_down());
        let reply = if are_down && progress.best.is_some() {
            let Ok(reply) = timeout_at(began + GRACE, exchanges.next()).await else { break };
            reply
        } else {
            exchanges.next().await
        };
        progress.handle(reply?);
    }
    progress.best
}

/// Ends when a query that was just sent, and that has another answer to fall back on, has waited long
/// enough. A slow name gets more time than resolvers that do not respond to a probe either.
pub(super) async fn patience<T: Transport>(resolvers: &[Resolver<T>], query: &T::Query) {
    let sent = Instant::now();
    let are_down = || resolvers.iter().all(Resolver::is_down);
    sleep_until(sent + STALE_AGAIN_AFTER).await;
    if !are_down() {
        sleep_until(sent + LATE).await;
        join_all(resolvers.iter().map(|resolver| resolver.check(query, sent))).await;
    }
    if !are_down() {
        sleep_until(sent + STALE_AFTER).await;
    }
}

/// Ends when the next resolver should get the query too.
async fn turn<T: Transport>(resolver: &Resolver<T>, query: &T::Query) {
    let sent = Instant::now();
    sleep_until(sent + LATE).await;
    resolver.check(query, sent).await;
    if !resolver.is_down() {
        sleep_until(sent + SLOW).await;
    }
}

impl Progress {
    fn handle(&mut self, Reply { index, response }: Reply) {
        let Some(place) = self.awaited.iter().position(|awaited| *awaited == index) else { return };
        self.awaited.remove(place);
        let Some(response) = response else { return };
        let Some(header) = relayed::header(&response) else { return };
        let quality = match header.response_code {
            ResponseCode::ServFail | ResponseCode::Refused => Quality::Failure,
            ResponseCode::NXDomain => Quality::UnknownName,
            _ => Quality::Answer,
        };
        match quality {
            Quality::Failure => {}
            // Only an earlier resolver can overrule this one.
            Quality::UnknownName => self.awaited.truncate(place),
            Quality::Answer => self.awaited.clear(),
        }
        if Some(quality) >= self.quality {
            let may_be_cached =
                quality == Quality::Answer || quality == Quality::UnknownName && index == 0;
            self.quality = Some(quality);
            self.best = Some(Outcome { response, may_be_cached });
        }
    }
}

#[cfg(test)]
mod tests;
