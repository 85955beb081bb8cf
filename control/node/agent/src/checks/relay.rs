//! Relays results between nodes, on a manager. It uses neither the store nor the leader.
//!
//! Each link has a tokio task. Dropping the [`ResultRelay`] ends them all.
use super::{
    board::{Board, LinkId},
    liveness::Liveness,
    messages::{FromRelay, LinkError, ToRelay, batch_pause, decode, encode},
};
use parking_lot::Mutex;
use shoal_common::boxed;
use shoal_identity::chain;
use shoal_node_server::RelayLink;
use shoal_rpc::Json;
use std::{convert::Infallible, sync::Arc};
use tokio::{
    sync::{Notify, mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout_at},
};
use tokio_stream::StreamExt as _;
use tonic::codegen::BoxStream;

pub(crate) struct ResultRelay {
    shared: Arc<SharedBoard>,
    /// `None` once it is closed.
    tasks: Mutex<Option<JoinSet<()>>>,
}

impl Default for ResultRelay {
    fn default() -> ResultRelay {
        ResultRelay { shared: Arc::default(), tasks: Mutex::new(Some(JoinSet::new())) }
    }
}

impl ResultRelay {
    /// Serves the link of an authenticated node, in place of its previous one. Returns `false` if
    /// the relay is closed.
    pub(crate) fn accept(&self, node: &str, link: RelayLink) -> bool {
        let Some(tasks) = &mut *self.tasks.lock() else { return false };
        let id = self.shared.change(|board| board.handle_open(node));
        let served = ServedLink { shared: Arc::clone(&self.shared), id, pinged: Notify::new() };
        while tasks.try_join_next().is_some() {}
        tasks.spawn(boxed(served.run(link)));
        true
    }

    /// Ends all links, which would otherwise delay the shutdown of the manager's server.
    pub(crate) fn close(&self) {
        *self.tasks.lock() = None;
    }
}

#[derive(Default)]
struct SharedBoard {
    board: Mutex<Board>,
    changed: watch::Sender<()>,
}

impl SharedBoard {
    /// Wakes the links only if there is something to send, so a ping concerns no other link.
    fn change<T>(&self, change: impl FnOnce(&mut Board) -> T) -> T {
        let mut board = self.board.lock();
        let before = board.end();
        let outcome = change(&mut board);
        if board.end() != before {
            self.changed.send_replace(());
        }
        outcome
    }
}

struct ServedLink {
    shared: Arc<SharedBoard>,
    id: LinkId,
    pinged: Notify,
}

impl ServedLink {
    async fn run(self, link: RelayLink) {
        let Err(error) = tokio::select! {
            biased;
            ended = self.receive(link.incoming) => ended,
            ended = self.send(link.outgoing) => ended,
        };
        let error = chain(&error);
        tracing::debug!(node = self.id.node, error, "stopped relaying a node's readiness results");
        self.shared.change(|board| board.handle_close(&self.id));
    }

    async fn receive(&self, mut incoming: BoxStream<Json>) -> Result<Infallible, LinkError> {
        let began = Instant::now();
        let mut liveness = Liveness::default();
        let mut now = began.elapsed();
        while !liveness.is_dead(now) {
            let message =
                match timeout_at(began + liveness.poll_timeout(now), incoming.next()).await {
                    Ok(item) => decode(item)?,
                    Err(_) => ToRelay { is_ping: false, report: None },
                };
            now = began.elapsed();
            if message.is_ping {
                liveness.handle_beat(now);
                self.pinged.notify_one();
            }
            let is_late = liveness.is_late(now);
            self.shared.change(|board| board.handle_state(&self.id, message.report, is_late))?;
        }
        Err(LinkError::Silent)
    }

    async fn send(&self, outgoing: mpsc::Sender<Json>) -> Result<Infallible, LinkError> {
        let board = &self.shared.board;
        let mut changed = self.shared.changed.subscribe();
        loop {
            let is_pong = tokio::select! {
                biased;
                () = self.pinged.notified() => true,
                () = self.wait_for_changes(&mut changed) => false,
            };
            let room = outgoing.reserve().await.map_err(|_| LinkError::Closed)?;
            let changes = board.lock().poll_changes(&self.id)?;
            let has_changes = !changes.is_empty();
            if is_pong || has_changes {
                room.send(encode(&FromRelay { is_pong, changes }));
            }
            if has_changes {
                let links = board.lock().links();
                sleep(batch_pause(links)).await;
            }
        }
    }

    async fn wait_for_changes(&self, changed: &mut watch::Receiver<()>) {
        while !self.shared.board.lock().has_changes(&self.id) {
            changed.changed().await.expect("this link holds the sender");
        }
    }
}

#[cfg(test)]
mod tests;
