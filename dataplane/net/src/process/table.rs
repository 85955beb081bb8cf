//! The process's table: applying, saving and restoring it.
use super::{Applied, NetError, Process};
use crate::{change::TableChange, protocol::NetTable, resolvers};
use shoal_common::{Journal, JsonFile, OnDamage};
use shoal_dns::Forwarder;
use shoal_links::LinksError;
use shoal_overlay::{
    Cipher, KeyError, OverlayAddresses, OverlayError, PathOptions, Peer, decode_public_key,
};
use std::{
    fs::OpenOptions,
    io::{self, Write as _},
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    time::{Duration, Instant},
};

/// Shortest time between two saves of the table.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval of keepalives on paths that have to stay open through NAT or a firewall, seconds.
const KEEPALIVE: u16 = 25;

/// Why a table was not applied.
#[derive(Debug, thiserror::Error)]
pub(super) enum TableError {
    #[error("the update is based on a different table than the current one")]
    OtherBase,
    #[error("table of generation {given} is older than the current one, {in_force}")]
    Outdated { given: u64, in_force: u64 },
    #[error("public key of node {hostname}")]
    PublicKey { hostname: String, source: KeyError },
    #[error(transparent)]
    Links(#[from] LinksError),
    #[error(transparent)]
    Engine(#[from] OverlayError),
    #[error("cannot close the addresses of names that are no longer allowed")]
    Policies(#[from] shoal_lb::LbError),
}

impl TableError {
    /// The text with its cause, as the daemon gets it.
    pub(super) fn reason(&self) -> String {
        match std::error::Error::source(self) {
            Some(source) => format!("{self}: {source}"),
            None => self.to_string(),
        }
    }
}

impl Process {
    /// Restores the last table, if there is one.
    pub(super) async fn resume(&self, mtu: u32) -> Result<(), NetError> {
        match read(&self.table_file) {
            Some(table) => {
                if let Err(error) = self.apply(table).await {
                    tracing::warn!(
                        reason = error.reason(),
                        "cannot apply the saved table; waiting for the daemon to send one"
                    );
                }
            }
            None => {
                let ifindex = self.links.set_up(&self.device, mtu, &[]).await?;
                self.state.lock().await.ifindex = ifindex;
            }
        }
        Ok(())
    }

    /// Applies a table. Returns its number.
    pub(super) async fn apply(&self, table: NetTable) -> Result<u64, TableError> {
        let mut state = self.state.lock().await;
        self.set_device(&mut state, table.generation, table.mtu, &table.addresses).await?;
        table.uplink_mtu.map_or(Ok(()), |mtu| self.engine.set_link_mtu(mtu))?;
        self.engine.set_relaying(!table.no_relay);
        self.set_peers(&table.peers, &table.addresses)?;
        self.names.set_policies(&table.policies)?;
        self.names.set(table.names.clone());
        self.names.set_zone(table.zone.clone());
        (state.table, state.is_saved) = (table, false);
        Ok(self.complete(&mut state))
    }

    /// Applies the difference to the table with this number. Returns the new table's number.
    pub(super) async fn apply_change(
        &self,
        number: Option<u64>,
        change: TableChange,
    ) -> Result<u64, TableError> {
        let mut state = self.state.lock().await;
        if number != Some(state.number) {
            return Err(TableError::OtherBase);
        }
        self.set_device(&mut state, change.generation, change.mtu, &change.addresses).await?;
        if change.uplink_mtu != state.table.uplink_mtu {
            change.uplink_mtu.map_or(Ok(()), |mtu| self.engine.set_link_mtu(mtu))?;
        }
        if change.no_relay != state.table.no_relay {
            self.engine.set_relaying(!change.no_relay);
        }
        let moves =
            change.moves(&state.table.peers).filter(|_| change.addresses == state.table.addresses);
        if !moves.is_some_and(|moves| moves.is_empty() || self.engine.move_addresses(&moves)) {
            self.set_peers(&change.peers_after(&state.table.peers), &change.addresses)?;
        }
        change.policies.iter().try_for_each(|policies| self.names.set_policies(policies))?;
        self.names.change(change.names.clone(), change.zone.clone());
        state.is_saved = state.is_saved
            && state.journal.has_room()
            && serde_json::to_vec(&change).is_ok_and(|line| state.journal.append(&line));
        state.table.change(change);
        Ok(self.complete(&mut state))
    }

    async fn set_device(
        &self,
        state: &mut Applied,
        given: u64,
        mtu: u32,
        addresses: &[IpAddr],
    ) -> Result<(), TableError> {
        let in_force = state.table.generation;
        if given < in_force {
            return Err(TableError::Outdated { given, in_force });
        }
        state.ifindex = self.links.set_up(&self.device, mtu, addresses).await?;
        Ok(self.engine.set_mtu(mtu)?)
    }

    fn set_peers(&self, peers: &[crate::NetPeer], own: &[IpAddr]) -> Result<(), TableError> {
        let own = own.iter().find_map(|address| match address {
            IpAddr::V4(v4) => Some(*v4),
            IpAddr::V6(_) => None,
        });
        let peers = peers.iter().map(|p| peer(p, own, self.accepts_aes));
        Ok(self.engine.set_peers(peers.collect::<Result<_, _>>()?)?)
    }

    /// Serves the containers of the new table. Returns its number.
    fn complete(&self, state: &mut Applied) -> u64 {
        self.follow_host(state);
        state.servers.serve(&self.names, &state.table.endpoints, &self.listen);
        state.number += 1;
        if state.last_save.is_none_or(|at| at.elapsed() > SAVE_INTERVAL) {
            self.save(state);
        }
        state.number
    }

    /// Starts the name servers again after another process has failed to take over.
    pub(super) async fn restart_name_servers(&self) {
        let mut state = self.state.lock().await;
        let Applied { servers, table, .. } = &mut *state;
        servers.restart(&self.names, &table.endpoints);
    }

    /// Saves the table unless that is done. Only the next process needs the file, until it receives
    /// a table from the daemon. So an error is only reported, and a large table that changes often
    /// is not saved each time. The file is not synced either: containers that are being attached
    /// wait for this, and after a power cut there are none that need the table.
    pub(crate) fn save(&self, state: &mut Applied) {
        if state.is_saved {
            return;
        }
        state.journal = write(&state.table, &self.table_file).unwrap_or_else(|error| {
            tracing::warn!(%error, file = %self.table_file.display(), "cannot save the table");
            Journal::default()
        });
        (state.is_saved, state.last_save) = (true, Some(Instant::now()));
    }

    /// Switches to the host's present resolvers. After a boot they may come later than the last
    /// table.
    pub(super) fn follow_host(&self, state: &mut Applied) {
        let now = if self.follow_host { resolvers::of_host() } else { return };
        // Some programs empty the file before they write it.
        if now == state.resolvers || now.is_empty() {
            return;
        }
        self.names.set_forwarder(Forwarder::new(&now).for_domains(&self.domain_resolvers));
        state.resolvers = now;
    }
}

fn read(file: &Path) -> Option<NetTable> {
    let read =
        JsonFile::new(file, OnDamage::Ignore).read_with_journal(|mut table: NetTable, change| {
            table.change(change);
            table
        });
    read.unwrap_or_else(|error| error.logged("waiting for the daemon's table"))
}

/// Replaces the file by a rename, so that the next process finds a whole table.
fn write(table: &NetTable, file: &Path) -> io::Result<Journal> {
    // Always the same name, so that killed processes leave one such file at most.
    let open = |path: &Path| {
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
    };
    let directory = file.parent().unwrap_or(file);
    let mut new =
        tempfile::Builder::new().prefix("table.json.new").rand_bytes(0).make_in(directory, open)?;
    let content = serde_json::to_vec(table)?;
    new.write_all(&content)?;
    new.persist(file)?;
    Ok(Journal::begin(file, &content))
}

/// `own`: this node's overlay address. `accepts_aes`: whether this node accepts AES-256-GCM.
fn peer(
    peer: &crate::NetPeer,
    own: Option<Ipv4Addr>,
    accepts_aes: bool,
) -> Result<Peer, TableError> {
    let public_key = decode_public_key(&peer.public_key)
        .map_err(|source| TableError::PublicKey { hostname: peer.hostname.clone(), source })?;
    Ok(Peer {
        public_key,
        endpoint: Some(peer.endpoint),
        allowed_ips: peer.allowed_ips.clone(),
        keepalive: Some(KEEPALIVE),
        paths: Some(PathOptions {
            other_endpoints: peer.paths.other_endpoints.clone(),
            stream_addresses: peer.paths.control_addresses.clone(),
            relays: !peer.paths.no_relay,
        }),
        overlay_addresses: own.zip(peer.overlay).map(|(own, peer)| OverlayAddresses { own, peer }),
        cipher: match accepts_aes && peer.accepts_aes {
            true => Cipher::Aes256Gcm,
            false => Cipher::ChaCha20Poly1305,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{AnyEngine, EngineChoice};
    use shoal_dns::NameServerState;
    use shoal_links::{Links, NetNs};
    use shoal_overlay::{EngineConfig, PrivateKey};
    use std::{os::unix::fs::symlink, process::Command, sync::Arc};
    use tokio::sync::{Mutex, Notify, mpsc, watch};

    const MTU: u32 = 1_420;

    /// Name of a network namespace, which is removed when this is dropped.
    struct Namespace(String);

    impl Namespace {
        fn create(test: &str) -> Namespace {
            let name = format!("shoal-table-{test}-{}", std::process::id());
            let created = Command::new("ip").args(["netns", "add", &name]).output().unwrap();
            assert!(created.status.success(), "{created:?}");
            Namespace(name)
        }
    }

    impl Drop for Namespace {
        fn drop(&mut self) {
            let _ = Command::new("ip").args(["netns", "delete", &self.0]).output();
        }
    }

    /// A process in the calling thread's network namespace.
    fn start(runtime: &Path) -> Process {
        let key = PrivateKey::generate();
        let config = EngineConfig {
            device: "shoal0".to_owned(),
            listen_port: 0,
            private_key: key.clone(),
            mtu: MTU,
            workers: Some(1),
            accepts_aes: false,
            disabled_offloads: Vec::new(),
            polls: true,
            lane: false,
            responsiveness_changed: None,
        };
        Process {
            device: config.device.clone(),
            engine: AnyEngine::start(EngineChoice::Userspace, config).unwrap(),
            key,
            accepts_aes: false,
            links: Links::new().unwrap(),
            names: Arc::new(NameServerState::new(Forwarder::new(&[]))),
            table_file: runtime.join("table.json"),
            follow_host: false,
            domain_resolvers: Vec::new(),
            listen: Vec::new(),
            state: Mutex::default(),
            peer_changes: watch::channel(()).1,
            stop: Notify::new(),
            handovers: mpsc::channel(1).0,
            control_sockets: mpsc::channel(1).0,
        }
    }

    #[test]
    fn only_two_nodes_that_both_accept_aes_use_it() {
        for (ours, theirs) in [(false, false), (false, true), (true, false), (true, true)] {
            let known = crate::NetPeer {
                hostname: "beta".to_owned(),
                public_key: shoal_overlay::encode_public_key(&[2; 32]),
                endpoint: "[2001:db8::2]:51820".parse().unwrap(),
                allowed_ips: Vec::new(),
                overlay: None,
                accepts_aes: theirs,
                paths: crate::PeerPaths::default(),
            };
            let cipher = peer(&known, None, ours).unwrap().cipher;
            assert_eq!(cipher == Cipher::Aes256Gcm, ours && theirs, "{ours} {theirs}");
        }
    }

    #[test]
    fn a_table_that_cannot_be_saved_is_applied() {
        let namespace = Namespace::create("save");
        let test = async || {
            let dir = tempfile::tempdir().unwrap();
            symlink("/dev/full", dir.path().join("table.json.new")).unwrap();
            let process = start(dir.path());
            let table = NetTable { generation: 1, mtu: MTU, ..NetTable::default() };
            process.apply(table.clone()).await.unwrap();
            assert_eq!(process.state.lock().await.table, table);
            assert!(!process.table_file.exists(), "it was saved");
        };
        in_namespace(&namespace, test);
    }

    #[test]
    fn a_difference_needs_the_table_that_it_was_made_for() {
        let namespace = Namespace::create("change");
        let test = async || {
            let dir = tempfile::tempdir().unwrap();
            let process = start(dir.path());
            // So large that its changes go to a journal.
            let mut names = shoal_dns::NameTable::default();
            names.add_network("n", &"n".repeat(300_000), Vec::new(), []);
            let tables = [1, 2, 3].map(|generation| NetTable {
                names: names.clone(),
                generation,
                mtu: MTU,
                ..NetTable::default()
            });
            let [first, second, third] = &tables;
            let number = process.apply(first.clone()).await.unwrap();
            let change = || first.change_to(second);
            assert!(process.apply_change(None, change()).await.is_err());
            let next = process.apply_change(Some(number), change()).await.unwrap();
            assert_eq!(process.state.lock().await.table, *second);
            assert!(process.apply_change(Some(number), change()).await.is_err(), "it is outdated");
            process.apply_change(Some(next), second.change_to(third)).await.unwrap();
            let state = process.state.lock().await;
            assert!(state.journal.path().is_some());
            assert!(read(&process.table_file).unwrap() == *third);
        };
        in_namespace(&namespace, test);
    }

    fn in_namespace(namespace: &Namespace, test: impl AsyncFnOnce() + Send) {
        let netns = NetNs::open(&Path::new("/var/run/netns").join(&namespace.0)).unwrap();
        let ended = netns.run_in(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(test());
        });
        ended.unwrap();
    }
}
