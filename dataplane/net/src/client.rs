//! The daemon's client of the control socket.
use crate::change::TableChange;
use crate::protocol::{MAX_FRAME, NetStatus, NetTable, PeerReport, Reply, Request};
use crate::status_update::StatusUpdate;
use shoal_common::boxed;
use shoal_dns::{NameLookups, ServiceLookups};
use shoal_processes::{Channel, NewSocket, Process, deleted, descriptors};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::fd::{AsFd as _, OwnedFd},
    path::Path,
    time::{Duration, Instant},
};
use tokio::{
    net::UnixStream,
    time::{sleep, timeout},
};

/// Timeout for a request: the process hangs if it takes longer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the results of path probing are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Each poll lists all peers, so it is rarer if there are many.
const POLL_TIME_PER_PEER: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Age of a handshake at which its session has ended: WireGuard's REJECT_AFTER_TIME.
const SESSION_LIFETIME: Duration = Duration::from_secs(180);
/// A peer without a session after this time does not answer: WireGuard has tried two handshakes.
const NO_SESSION_TIMEOUT: Duration = Duration::from_secs(7);
/// Longest duration of path probing: when long packets are lost and an earlier probing was in
/// progress.
const MAX_PROBING_TIME: Duration = Duration::from_secs(18);
/// Added for each peer, because the engine measures them in turn.
const PROBING_TIME_PER_PEER: Duration = Duration::from_millis(125);

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum NetClientError {
    /// The process cannot be reached: it does not run, or has just ended.
    #[error("cannot talk to the shoal net process")]
    Io(#[from] io::Error),
    /// It did not answer in time.
    #[error("the shoal net process did not respond within 10 s")]
    Timeout,
    /// The reply does not match the request.
    #[error("the shoal net process uses another version of the protocol; restart it")]
    Protocol,
    /// The process refused the request, with the reason.
    #[error("{0}")]
    Refused(String),
}

/// A connection to the process.
#[derive(Debug)]
pub struct NetClient {
    channel: Channel,
    /// Opened before the first request. If the process does not answer and has not closed the
    /// connection, this is the same process, and not a later one with its process id.
    process: Process,
    /// The last table that was sent.
    sent: Option<NetTable>,
    /// Requests whose replies have not been read. A caller may give up while it waits.
    unanswered: usize,
    /// Whether the last status update has reached the caller.
    has_last_update: bool,
}

impl NetClient {
    /// Connects to the process that listens at `socket`.
    #[boxed]
    pub async fn connect(socket: &Path) -> Result<NetClient, NetClientError> {
        NetClient::over(UnixStream::connect(socket).await?)
    }

    /// Connects to a process whose `socket` was deleted. That takes milliseconds.
    #[boxed]
    pub async fn connect_deleted(socket: &Path) -> Option<NetClient> {
        NetClient::over(deleted::connect(socket).await?).ok()
    }

    /// Connects to the process, if one runs, even if its `socket` was deleted.
    #[boxed]
    pub async fn find(socket: &Path) -> Option<NetClient> {
        match NetClient::connect(socket).await {
            Ok(client) => Some(client),
            Err(_) => NetClient::connect_deleted(socket).await,
        }
    }

    fn over(stream: UnixStream) -> Result<NetClient, NetClientError> {
        let process = Process::of_peer(&stream)?;
        let channel = Channel::new(stream, MAX_FRAME);
        Ok(NetClient { channel, process, sent: None, unanswered: 0, has_last_update: false })
    }

    /// The process at the other end.
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// Tests whether the process responds. It answers this request at once, whatever else it does.
    ///
    /// # Errors
    /// [`NetClientError::Timeout`] when it does not answer `within` that time;
    /// [`NetClientError::Io`] when it has ended.
    #[boxed]
    pub async fn ping(&mut self, within: Duration) -> Result<(), NetClientError> {
        match self.ask_within(Request::Ping, within).await? {
            Reply::Done => Ok(()),
            _ => Err(NetClientError::Protocol),
        }
    }

    /// Replaces the table. Returns when the data plane uses it. Only the first table is sent whole.
    #[boxed]
    pub async fn apply(&mut self, table: NetTable) -> Result<(), NetClientError> {
        if let Some(change) = self.sent.as_ref().map(|sent| sent.change_to(&table))
            && self.change(change).await?
        {
            return Ok(());
        }
        match self.ask(Request::Apply(Box::new(table.clone()))).await? {
            Reply::Done => {
                self.sent = Some(table);
                Ok(())
            }
            _ => Err(NetClientError::Protocol),
        }
    }

    /// Replaces a part of the last table. Returns false if [`NetClient::apply`] is needed.
    #[boxed]
    pub async fn apply_part(
        &mut self,
        before: &NetTable,
        after: &NetTable,
    ) -> Result<bool, NetClientError> {
        self.change(before.change_to(after)).await
    }

    async fn change(&mut self, change: TableChange) -> Result<bool, NetClientError> {
        let Some(mut sent) = self.sent.take() else { return Ok(false) };
        match self.ask(Request::Change(Box::new(change.clone()))).await {
            Ok(Reply::Done) => {
                sent.change(change);
                self.sent = Some(sent);
                Ok(true)
            }
            Ok(_) => Err(NetClientError::Protocol),
            // The process has another table by now, or cannot use this one. The whole table
            // follows. If it is refused too, the reason is known.
            Err(NetClientError::Refused(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// State and counters.
    #[boxed]
    pub async fn status(&mut self) -> Result<NetStatus, NetClientError> {
        match self.ask(Request::Status).await? {
            Reply::Status(status) => Ok(*status),
            _ => Err(NetClientError::Protocol),
        }
    }

    /// What has changed in the status since the last call. The caller must apply every update.
    #[boxed]
    pub async fn status_update(&mut self) -> Result<StatusUpdate, NetClientError> {
        let has_last = std::mem::take(&mut self.has_last_update);
        let Reply::StatusUpdate(update) = self.ask(Request::StatusUpdate { has_last }).await?
        else {
            return Err(NetClientError::Protocol);
        };
        self.has_last_update = true;
        Ok(*update)
    }

    /// The totals of DNS lookups, by calling service.
    #[boxed]
    pub async fn lookups(&mut self) -> Result<BTreeMap<String, ServiceLookups>, NetClientError> {
        match self.ask(Request::Lookups).await? {
            Reply::Lookups(lookups) => Ok(lookups),
            _ => Err(NetClientError::Protocol),
        }
    }

    /// The names that each of these tasks has looked up since the last call.
    #[boxed]
    pub async fn take_names(
        &mut self,
        tasks: BTreeSet<String>,
    ) -> Result<BTreeMap<String, NameLookups>, NetClientError> {
        match self.ask(Request::TakeNames(tasks)).await? {
            Reply::Names(names) => Ok(names),
            _ => Err(NetClientError::Protocol),
        }
    }

    /// Public keys of the unresponsive peers. Returns when they differ from `known`, or after some
    /// seconds. The connection serves no other request meanwhile.
    #[boxed]
    pub async fn unresponsive_peers(
        &mut self,
        known: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, NetClientError> {
        match self.ask(Request::UnresponsivePeers(known.clone())).await? {
            Reply::UnresponsivePeers(unresponsive) => Ok(unresponsive),
            _ => Err(NetClientError::Protocol),
        }
    }

    /// Probes the paths to all peers, and returns the status with the results. Peers without a
    /// session are waited for only some seconds, others for 18 s and a second for every eight
    /// peers. Peers that have no result by then are [pending](PeerReport::pending).
    #[boxed]
    pub async fn probe_paths(&mut self) -> Result<NetStatus, NetClientError> {
        let start = Instant::now();
        match self.ask(Request::ProbePaths).await? {
            Reply::Done => self.wait_for_probes(start, |_| true).await,
            _ => Err(NetClientError::Protocol),
        }
    }

    /// Like [`NetClient::probe_paths`], for the peers with these public keys.
    #[boxed]
    pub async fn probe_paths_to(
        &mut self,
        keys: BTreeSet<String>,
    ) -> Result<NetStatus, NetClientError> {
        let start = Instant::now();
        match self.ask(Request::ProbePathsTo(keys.clone())).await? {
            Reply::Done => {
                self.wait_for_probes(start, |peer| keys.contains(&peer.public_key)).await
            }
            _ => Err(NetClientError::Protocol),
        }
    }

    async fn wait_for_probes(
        &mut self,
        start: Instant,
        is_asked: impl Fn(&PeerReport) -> bool,
    ) -> Result<NetStatus, NetClientError> {
        let mut pause = POLL_INTERVAL;
        loop {
            sleep(pause).await;
            let status = self.status().await?;
            let waited = start.elapsed();
            pause = (POLL_TIME_PER_PEER * status.peers.len() as u32)
                .clamp(POLL_INTERVAL, MAX_POLL_INTERVAL);
            let asked = Vec::from_iter(status.peers.iter().filter(|peer| is_asked(peer)));
            let known = asked.iter().all(|peer| is_probed(peer, waited));
            let limit = MAX_PROBING_TIME + PROBING_TIME_PER_PEER * asked.len() as u32;
            if waited > limit || known {
                return Ok(status);
            }
        }
    }

    /// Passes a connection on which a node wants to send overlay packets over TLS. The process keeps
    /// it open while the daemon restarts.
    #[boxed]
    pub async fn adopt_relay_stream(mut self, stream: OwnedFd) -> Result<(), NetClientError> {
        let Reply::Done = self.ask(Request::AdoptStream).await? else {
            return Err(NetClientError::Protocol);
        };
        Ok(descriptors::send(self.channel.stream(), &[stream.as_fd()]).await?)
    }

    /// Makes the process listen at `socket` again, after the file was deleted. After an error other
    /// than [`NetClientError::Refused`], the connection may be out of step.
    #[boxed]
    pub async fn restore_socket(&mut self, socket: &Path) -> Result<(), NetClientError> {
        let new = NewSocket::bind(socket)?;
        let Reply::Done = self.ask(Request::Listen).await? else {
            return Err(NetClientError::Protocol);
        };
        new.send(self.channel.stream()).await?;
        // The process listens before it reads the next request.
        self.ping(ANSWER_TIMEOUT).await
    }

    /// Stops the process, because the node leaves the cluster. Returns when the process has ended
    /// and the overlay device is gone.
    #[boxed]
    pub async fn stop(&mut self) -> Result<(), NetClientError> {
        match self.ask(Request::Stop).await? {
            Reply::Done => {}
            _ => return Err(NetClientError::Protocol),
        }
        timeout(ANSWER_TIMEOUT, self.process.ended()).await.map_err(|_| NetClientError::Timeout)
    }

    async fn ask(&mut self, request: Request) -> Result<Reply, NetClientError> {
        self.ask_within(request, ANSWER_TIMEOUT).await
    }

    async fn ask_within(
        &mut self,
        request: Request,
        limit: Duration,
    ) -> Result<Reply, NetClientError> {
        self.channel.queue(&request)?;
        self.unanswered += 1;
        let exchange = async {
            self.channel.flush().await?;
            loop {
                let reply = self.channel.receive::<Reply>().await?;
                self.unanswered -= 1;
                if self.unanswered == 0 {
                    return io::Result::Ok(reply);
                }
            }
        };
        let reply = timeout(limit, exchange).await.map_err(|_| NetClientError::Timeout)??;
        match reply.map_err(|_| NetClientError::Protocol)? {
            Reply::Refused(reason) => Err(NetClientError::Refused(reason)),
            reply => Ok(reply),
        }
    }
}

/// Whether the path to a peer was probed, or the peer does not answer.
fn is_probed(peer: &PeerReport, waited: Duration) -> bool {
    if peer.pending {
        return false;
    }
    let has_session = peer.last_handshake.is_some_and(|age| age < SESSION_LIFETIME.as_secs_f64());
    peer.measured.is_some_and(|age| age < waited.as_secs_f64())
        || !has_session && waited > NO_SESSION_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_late_reply_to_a_request_that_was_given_up_does_not_answer_the_next_one() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("socket");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let mut client = NetClient::connect(&socket).await.unwrap();
        let mut process = Channel::new(listener.accept().await.unwrap().0, MAX_FRAME);
        assert!(timeout(Duration::from_millis(10), client.status()).await.is_err());
        for reply in [Reply::Refused("late".to_owned()), Reply::Done] {
            process.send(&reply).await.unwrap();
        }
        client.apply(NetTable::default()).await.unwrap();
    }

    #[test]
    fn a_peer_whose_session_has_ended_is_not_waited_for_longer_than_one_without() {
        let (early, late) = (Duration::from_secs(1), Duration::from_secs(8));
        let peer = |last_handshake, measured| PeerReport {
            last_handshake,
            measured,
            ..PeerReport::default()
        };
        for (handshake, measured, expected) in [
            (None, None, [false, true]),
            (Some(1_000.0), Some(900.0), [false, true]),
            (Some(20.0), Some(19.0), [false, false]),
            (Some(20.0), Some(0.5), [true, true]),
        ] {
            let peer = peer(handshake, measured);
            assert_eq!([early, late].map(|waited| is_probed(&peer, waited)), expected, "{peer:?}");
            assert!(!is_probed(&PeerReport { pending: true, ..peer }, late));
        }
    }
}
