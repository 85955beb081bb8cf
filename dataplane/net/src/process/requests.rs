//! Answers requests at the control socket.
use super::{Process, table::TableError};
use crate::{
    protocol::{MAX_FRAME, NetStatus, PeerReport, Reply, Request},
    status_update::{SentPeers, StatusUpdate},
};
use shoal_overlay::{Cipher, Obstacle, PathKind, decode_public_key, encode_public_key};
use shoal_processes::{Channel, ControlSocket, log::remote};
use std::{
    cell::LazyCell,
    collections::{BTreeSet, HashMap},
    io,
    net::Ipv4Addr,
    sync::Arc,
    time::Duration,
};
use tokio::{net::UnixStream, time::timeout};

/// How long a request for changed unresponsive peers waits. Less than the daemon's timeout.
const CHANGE_WAIT: Duration = Duration::from_secs(5);

/// Serves one connection until it ends.
pub(super) async fn serve(process: Arc<Process>, stream: UnixStream) {
    let mut channel = Channel::new(stream, MAX_FRAME);
    // Number of the last table of this connection.
    let mut sent = None;
    let mut sent_peers = SentPeers::default();
    let applied = |sent: &mut Option<u64>, result: Result<u64, TableError>| match result {
        Ok(number) => {
            *sent = Some(number);
            (Reply::Done, false)
        }
        Err(error) => (Reply::Refused(error.reason()), false),
    };
    loop {
        let Ok(request) = channel.receive::<Request>().await else { return };
        let (reply, stop) = match request {
            Ok(Request::Apply(table)) => applied(&mut sent, process.apply(*table).await),
            Ok(Request::Change(change)) => {
                let result = process.apply_change(sent, *change).await;
                applied(&mut sent, result)
            }
            Ok(Request::Status) => {
                let whole = process.status(&mut SentPeers::default()).await;
                (Reply::Status(Box::new(whole.status)), false)
            }
            Ok(Request::StatusUpdate { has_last }) => {
                if !has_last {
                    sent_peers = SentPeers::default();
                }
                (Reply::StatusUpdate(Box::new(process.status(&mut sent_peers).await)), false)
            }
            Ok(Request::Lookups) => (Reply::Lookups(process.names.lookups().by_service()), false),
            Ok(Request::TakeNames(tasks)) => {
                let lookups = process.names.lookups();
                let names = tasks.iter().map(|task| (task.clone(), lookups.take_names(task)));
                (Reply::Names(names.collect()), false)
            }
            Ok(Request::Ping) => (Reply::Done, false),
            Ok(Request::UnresponsivePeers(known)) => {
                (Reply::UnresponsivePeers(process.changed_unresponsive(&known).await), false)
            }
            Ok(Request::ProbePaths) => match process.engine.probe_paths() {
                Ok(()) => (Reply::Done, false),
                Err(reason) => (Reply::Refused(reason.to_string()), false),
            },
            Ok(Request::ProbePathsTo(keys)) => (process.probe_paths_to(&keys), false),
            Ok(Request::HandOver) => match process.handovers.try_send(channel.into_stream()) {
                Ok(()) => return,
                Err(error) => {
                    channel = Channel::new(error.into_inner(), MAX_FRAME);
                    (Reply::Refused("another process is already taking over".into()), false)
                }
            },
            Ok(Request::AdoptStream) => match process.engine.streams() {
                Some(streams) => return crate::streams::adopt(&streams, channel).await,
                None => (Reply::Refused("the kernel's WireGuard cannot use TLS".into()), false),
            },
            Ok(Request::Listen) => match process.replace_control_socket(&mut channel).await {
                Ok(()) => continue,
                Err(error) => return tracing::warn!(%error, "cannot take a new control socket"),
            },
            Ok(Request::LogFilter(new)) => {
                (Reply::LogFilter(remote::respond(new.as_deref())), false)
            }
            Ok(Request::Stop) => (Reply::Done, true),
            Err(e) => (Reply::Refused(format!("not a request: {e}")), false),
        };
        if channel.send(&reply).await.is_err() {
            return;
        }
        if stop {
            process.stop.notify_one();
        }
    }
}

impl Process {
    async fn replace_control_socket(&self, channel: &mut Channel) -> io::Result<()> {
        channel.send(&Reply::Done).await?;
        let socket = ControlSocket::receive(channel.stream()).await?;
        self.control_sockets.send(socket).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn probe_paths_to(&self, keys: &BTreeSet<String>) -> Reply {
        let keys: Vec<_> = match keys.iter().map(|key| decode_public_key(key)).collect() {
            Ok(keys) => keys,
            Err(error) => return Reply::Refused(error.to_string()),
        };
        match self.engine.probe_paths_to(&keys) {
            Ok(()) => Reply::Done,
            Err(error) => Reply::Refused(error.to_string()),
        }
    }

    /// The unresponsive peers, when they differ from `known` or after [`CHANGE_WAIT`].
    async fn changed_unresponsive(&self, known: &BTreeSet<String>) -> BTreeSet<String> {
        let mut changes = self.peer_changes.clone();
        let unresponsive = || -> BTreeSet<String> {
            self.engine.unresponsive().iter().map(encode_public_key).collect()
        };
        let differs =
            async { while unresponsive() == *known && changes.changed().await.is_ok() {} };
        let _ = timeout(CHANGE_WAIT, differs).await;
        unresponsive()
    }

    async fn status(&self, sent: &mut SentPeers) -> StatusUpdate {
        let state = self.state.lock().await;
        let mut engine = self.engine.status();
        let positions = sent.retain_changed(state.number, &mut engine.peers);
        let own = self.engine.own_traffic();
        let queries = self.names.counts();
        // Most updates of an idle node have no peer.
        let hostnames: LazyCell<HashMap<&str, &str>, _> = LazyCell::new(|| {
            state.table.peers.iter().map(|p| (&*p.public_key, &*p.hostname)).collect()
        });
        let by_address: LazyCell<HashMap<Ipv4Addr, &str>, _> = LazyCell::new(|| {
            state.table.peers.iter().filter_map(|p| Some((p.overlay?, &*p.hostname))).collect()
        });
        let peers = engine.peers.into_iter().map(|peer| {
            let public_key = encode_public_key(&peer.public_key);
            let hostname = hostnames.get(&*public_key).copied().unwrap_or_default().to_owned();
            let (path, measured) = peer.path.unzip();
            let path = path.unwrap_or_default();
            let kind = match peer.chosen {
                Some(chosen) => Some(chosen.kind),
                None => peer.last_handshake.and(peer.endpoint).map(PathKind::of_address),
            };
            let obstacle = peer.chosen.and_then(|chosen| chosen.obstacle);
            let relay = peer.chosen.and_then(|chosen| by_address.get(&chosen.relay?.0));
            PeerReport {
                path: kind.map(PathKind::name).unwrap_or_default().to_owned(),
                relay: relay.copied().unwrap_or_default().to_owned(),
                obstacle: obstacle.map(Obstacle::name).unwrap_or_default().to_owned(),
                hostname,
                public_key,
                endpoint: peer.endpoint,
                last_handshake: peer.last_handshake.map(|age| age.as_secs_f64()),
                handshakes: peer.handshakes,
                aes: peer.cipher == Some(Cipher::Aes256Gcm),
                lane: peer.lane.name().to_owned(),
                lane_packets: peer.lane_packets,
                rx_bytes: peer.rx_bytes,
                tx_bytes: peer.tx_bytes,
                unresponsive: peer.unresponsive,
                unanswered: peer.unanswered,
                pending: peer.pending,
                rate: peer.load.and_then(|load| load.rate),
                loaded_round_trip: peer.load.and_then(|load| Some(load.round_trip?.as_secs_f64())),
                shaped: peer.load.is_some_and(|load| load.is_shaped),
                measured: measured.map(|age| age.as_secs_f64()),
                round_trip: path.round_trip.map(|time| time.as_secs_f64()),
                min_round_trip: path.min_round_trip.map(|time| time.as_secs_f64()),
                loss: path.loss,
                mtu: path.mtu,
                clock_ahead: path.clock_ahead,
            }
        });
        let status = NetStatus {
            pid: std::process::id(),
            public_key: encode_public_key(&self.engine.public_key()),
            ifindex: state.ifindex,
            mtu: u16::try_from(state.table.mtu).unwrap_or(u16::MAX),
            accepts_aes: self.accepts_aes,
            label_key: self.engine.label_key(),
            generation: state.table.generation,
            peers: peers.collect(),
            drops: engine.drops.into_iter().map(|(k, v)| (k.to_owned(), v)).collect(),
            overloaded: own.is_overloaded,
            own_packets_sent: own.sent,
            own_packets_deferred: own.deferred,
            questions: queries.all,
            answered_in_kernel: queries.in_kernel,
            forwarded: queries.forwarded,
            cached: queries.cached,
            refused: queries.refused,
            refused_names: self.names.refused_names(),
            failed_endpoints: state.servers.failed.clone(),
        };
        StatusUpdate { status, positions }
    }
}
