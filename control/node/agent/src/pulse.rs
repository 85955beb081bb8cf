//! Heartbeats while the session sends none: before the daemon has opened images and containers, and
//! while the session's task does not get its turn.
//!
//! A pulse is a thread of high priority with a runtime of its own. It connects only when it is
//! needed, so that a leader has one connection for each node. Dropping the [`Pulse`] ends it.
use crate::session::{SessionConfig, call_leader};
use parking_lot::Mutex;
use rustix::{process::setpriority_process, thread::gettid};
use shoal_common::{Backoff, tick};
use shoal_rpc::{Announcement, announcement::News, dispatcher_client::DispatcherClient};
use std::{
    sync::{Arc, Weak},
    thread,
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Response, Status, transport::Channel};

/// How often the session's task shows that it runs.
const TICK: Duration = Duration::from_millis(500);
/// Pause before the thread checks again on a session that is held up.
const RETRY: Duration = Duration::from_millis(250);
/// A session that has not run for this time is held up. Its node is down after three seconds.
const HELD_UP: Duration = Duration::from_secs(1);
/// A daemon that is held up for this time hangs, and its tasks had better move.
const MAX_HELD_UP: Duration = Duration::from_secs(300);
/// Time between two heartbeats.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long the leader may take to answer one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// The leader is searched for anew after this time, so that the pauses between attempts stay short.
const ROUND: Duration = Duration::from_secs(8);
/// How long an unused connection stays open. An overloaded daemon is held up again and again, and a
/// handshake each time would add to the load.
const LINGER: Duration = Duration::from_secs(10);
/// Nice value of the thread. It has the weight of 28 ordinary ones.
const PRIORITY: i32 = -15;

/// Stands in for a session.
pub struct Pulse {
    /// When the session's task last ran.
    ran: Arc<Mutex<Instant>>,
}

impl Pulse {
    /// Sends heartbeats from now on, until it is dropped.
    pub fn start(config: SessionConfig) -> Pulse {
        Pulse::since(Instant::now().checked_sub(HELD_UP).unwrap_or_else(Instant::now), config)
    }

    /// Sends heartbeats whenever the calling task is held up. Never returns.
    pub(crate) async fn stand_by(config: SessionConfig) {
        let pulse = Pulse::since(Instant::now(), config);
        loop {
            tick(TICK).await;
            *pulse.ran.lock() = Instant::now();
        }
    }

    fn since(ran: Instant, config: SessionConfig) -> Pulse {
        let ran = Arc::new(Mutex::new(ran));
        let watched = Arc::downgrade(&ran);
        let started = thread::Builder::new().name("pulse".to_owned()).spawn(move || {
            if let Err(error) = setpriority_process(Some(gettid()), PRIORITY) {
                tracing::debug!(%error, "heartbeats have no higher priority than containers");
            }
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(run(&config, &watched)),
                Err(error) => tracing::warn!(%error, "a busy daemon may miss its heartbeats"),
            }
        });
        if let Err(error) = started {
            tracing::warn!(%error, "a busy daemon may miss its heartbeats");
        }
        Pulse { ran }
    }
}

async fn run(config: &SessionConfig, ran: &Weak<Mutex<Instant>>) {
    let is_needed =
        || ran.upgrade().is_some_and(|ran| (HELD_UP..MAX_HELD_UP).contains(&ran.lock().elapsed()));
    let mut backoff = Backoff::new(RETRY, ANSWER_TIMEOUT);
    let mut connection = None;
    let mut last_used = Instant::now();
    while ran.strong_count() > 0 {
        if is_needed() {
            let sent = match connection.take() {
                Some(leader) => {
                    beat(config, leader).await.map(Response::into_inner).map_err(Into::into)
                }
                None => {
                    call_leader(config, config.stretch(ROUND), |leader| beat(config, leader)).await
                }
            };
            match sent {
                Ok(leader) => {
                    connection = Some(leader);
                    last_used = Instant::now();
                    backoff.reset();
                    sleep(INTERVAL).await;
                }
                Err(error) => {
                    tracing::debug!("heartbeats beside the session were interrupted: {error:#}");
                    sleep(backoff.advance_with_jitter()).await;
                }
            }
            continue;
        }
        if last_used.elapsed() > LINGER {
            connection = None;
        }
        let until_held_up = ran.upgrade().and_then(|ran| HELD_UP.checked_sub(ran.lock().elapsed()));
        sleep(until_held_up.unwrap_or(RETRY)).await;
    }
}

/// Sends one heartbeat, and returns the connection for the next.
async fn beat(
    config: &SessionConfig,
    mut leader: DispatcherClient<Channel>,
) -> Result<Response<DispatcherClient<Channel>>, Status> {
    let sent = leader.announce(Announcement { news: News::Alive.into() });
    let answer = timeout(config.stretch(ANSWER_TIMEOUT), sent).await;
    answer.map_err(|_| Status::unavailable("no answer"))??;
    Ok(Response::new(leader))
}
