//! The cluster's bans, on a node: it follows the leader's list, and asks the leader for changes.
use crate::session::{SessionConfig, call_leader};
use anyhow::Result;
use shoal_common::{Backoff, spawn_blocking};
use shoal_model::{
    BanChange, BanOutcome, BanRequest, BanUpdate, ControlError, ErrorKind, Timestamp,
};
use shoal_network::Bans;
use shoal_rpc::{ChangeBansRequest, WatchBansRequest, dispatcher_client::DispatcherClient};
use std::{mem, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

/// How long the managers may take for a change: an election, and a slow disk.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a change may take to be in force on this node, before the user is warned.
const IN_FORCE_TIMEOUT: Duration = Duration::from_secs(10);
/// First and longest pause after the stream has ended while the session lasts.
const FIRST_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(8);

/// Keeps the node's copy up to date while the session lasts. Never returns.
pub(crate) async fn follow(bans: Arc<Bans>, channel: Channel) {
    let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
    loop {
        let began = Instant::now();
        if let Err(error) = receive(&bans, channel.clone()).await {
            tracing::debug!("the leader sends no bans: {error:#}");
        }
        if began.elapsed() > MAX_RETRY {
            backoff.reset();
        }
        sleep(backoff.advance_with_jitter()).await;
    }
}

async fn receive(bans: &Arc<Bans>, channel: Channel) -> Result<()> {
    let request = WatchBansRequest { stamp: bans.stamp().borrow().0 };
    let mut parts = DispatcherClient::new(channel).watch_bans(request).await?.into_inner();
    let mut received = Vec::new();
    while let Some(part) = parts.message().await? {
        let mut changes: Vec<BanChange> = serde_json::from_slice(&part.changes)?;
        // So the clocks of leader and node need not agree.
        let now = bans.now();
        changes.iter_mut().for_each(|change| change.change_clock(Timestamp(part.time), now));
        received.append(&mut changes);
        if !part.more {
            let (changes, stamp) = (mem::take(&mut received), Timestamp(part.stamp));
            let (bans, update) =
                (Arc::clone(bans), BanUpdate { whole: part.whole, changes, stamp });
            spawn_blocking(move || bans.follow(update)).await?;
        }
    }
    Ok(())
}

/// Asks the leader for a change, and waits until it is in force on this node.
pub(crate) async fn change(
    config: &SessionConfig,
    bans: &Bans,
    request: &BanRequest,
) -> Result<BanOutcome, ControlError> {
    let asked = async {
        let request = ChangeBansRequest { request: serde_json::to_vec(request)? };
        let reply = call_leader(config, CHANGE_TIMEOUT, |mut leader| {
            let request = request.clone();
            async move { leader.change_bans(request).await }
        });
        let reply = reply.await?;
        let outcome: Result<BanOutcome, ControlError> = serde_json::from_slice(&reply.outcome)?;
        anyhow::Ok((outcome, Timestamp(reply.stamp)))
    };
    let (outcome, stamp) = asked.await.map_err(|error| {
        ControlError::new(ErrorKind::Unavailable, format!("cannot change the bans: {error:#}"))
    })?;
    let (mut outcome, mut in_force) = (outcome?, bans.stamp());
    if timeout(IN_FORCE_TIMEOUT, in_force.wait_for(|own| *own >= stamp)).await.is_err() {
        outcome
            .warnings
            .push("the managers have the change, but this node has not received it yet".to_owned());
    }
    Ok(outcome)
}
