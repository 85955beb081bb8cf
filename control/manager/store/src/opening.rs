//! Creating, joining and opening a store: from its files to its tasks.

use crate::{
    Inner, OPEN_TIMEOUT, Store, StoreConfig,
    compaction::{self, CompactionConfig},
    disk::Disk,
    elector::Elector,
    environment,
    error::{DiskError, StoreError},
    idle::IdleDetector,
    leadership,
    log::Log,
    machine::Machine,
    network::{Contacts, Network},
    pace::MIN_LEASE,
    proposals::Proposals,
    round_trips,
    tasks::{self, Failure},
    transport::Transport,
    types::{ManagerId, Peer, Raft},
    writer::Writer,
};
use openraft::{Config, ServerState, SnapshotPolicy};
use shoal_common::boxed;
use std::{
    collections::{BTreeMap, BTreeSet},
    panic::resume_unwind,
    path::PathBuf,
    pin::Pin,
    sync::Arc,
};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

/// openraft's heartbeat interval in milliseconds. It only sets its tick: its timers for heartbeats
/// and elections are off (see [`crate::elector`]), and so are the timeouts that it derives from
/// this (see [`crate::runtime`]). It must be shorter than the lease.
const HEARTBEAT_MS: u64 = 400;

/// openraft's timeout for one piece of a snapshot. Those of `network` are shorter.
const SNAPSHOT_CHUNK_TIMEOUT_MS: u64 = 300_000;

/// Bytes of one piece of a snapshot: a quarter of [`crate::MAX_CALL_BYTES`].
const SNAPSHOT_CHUNK_BYTES: u64 = 1 << 20;

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl Store {
    /// Creates the store of a new cluster whose only manager is this node. Other managers will
    /// reach it at `own_addr` (host and port).
    #[boxed]
    pub async fn bootstrap(
        config: StoreConfig,
        own_addr: &str,
        transport: Arc<dyn Transport>,
    ) -> Result<Store, StoreError> {
        let dir = config.dir.clone();
        let store = Store::start(config, transport, true).await?;
        if store.raft().is_initialized().await? {
            store.shutdown().await;
            return Err(StoreError::Exists { dir });
        }
        let members = BTreeMap::from([(store.0.node_id, Peer { addr: own_addr.to_owned() })]);
        store.raft().initialize(members).await.map_err(StoreError::raft)?;
        store.become_leader().await?;
        Ok(store)
    }

    /// Creates an empty store that waits until the leader adds this node ([`Store::add_member`],
    /// called there). [`Store::handle`] must be reachable meanwhile. A store that has waited
    /// before, and has received messages of a leader but no membership, continues to wait.
    #[boxed]
    pub async fn join(
        config: StoreConfig,
        transport: Arc<dyn Transport>,
    ) -> Result<Store, StoreError> {
        let dir = config.dir.clone();
        let store = Store::start(config, transport, true).await?;
        let (voters, _) = store.voters().await?;
        if !voters.is_empty() {
            store.shutdown().await;
            return Err(StoreError::Exists { dir });
        }
        Ok(store)
    }

    /// Opens this node's store. A single manager has replayed its log and leads when this returns;
    /// several managers elect a leader among them.
    #[boxed]
    pub async fn open(
        config: StoreConfig,
        transport: Arc<dyn Transport>,
    ) -> Result<Store, StoreError> {
        let dir = config.dir.clone();
        let store = Store::start(config, transport, false).await?;
        store.finish_opening(dir).await
    }

    async fn start(
        config: StoreConfig,
        transport: Arc<dyn Transport>,
        create: bool,
    ) -> Result<Store, StoreError> {
        config.manager_id()?;
        let (dir, keys) = (config.dir.clone(), config.keys.clone());
        let disk = environment::blocking(move || Disk::open(&dir, &keys, create)).await??;
        Store::run(config, transport, disk).await
    }

    pub(crate) async fn run(
        config: StoreConfig,
        transport: Arc<dyn Transport>,
        disk: Disk,
    ) -> Result<Store, StoreError> {
        let runtime = config.runtime.clone();
        let run = Store::run_in_runtime(config, transport, disk);
        match runtime {
            Some(runtime) => match runtime.spawn(run).await {
                Ok(store) => store,
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                Err(_) => Err(DiskError::Ending.into()),
            },
            None => run.await,
        }
    }

    /// Boxed, and no `async fn`: those are compiled in each crate that awaits them. All of openraft
    /// would be compiled again for every program with a store.
    fn run_in_runtime(
        config: StoreConfig,
        transport: Arc<dyn Transport>,
        disk: Disk,
    ) -> BoxFuture<Result<Store, StoreError>> {
        Box::pin(Store::start_tasks(config, transport, disk))
    }

    async fn start_tasks(
        config: StoreConfig,
        transport: Arc<dyn Transport>,
        disk: Disk,
    ) -> Result<Store, StoreError> {
        let node_id = config.manager_id()?;
        disk.check_owner(&config.dir, node_id)?;
        environment::opened(&disk);
        let disk = Arc::new(disk);
        let disk_closed = disk.closed();
        let join_index = disk.join_index.clone();
        let writer = Writer::new(disk.clone())?;
        let machine = Machine::load(node_id, disk.clone(), writer.written()).await?;
        let replica = machine.replica();
        let settings = Config {
            cluster_name: "shoal".into(),
            heartbeat_interval: HEARTBEAT_MS,
            election_timeout_min: HEARTBEAT_MS + 1,
            election_timeout_max: MIN_LEASE.as_millis() as u64,
            enable_heartbeat: false,
            enable_elect: false,
            install_snapshot_timeout: SNAPSHOT_CHUNK_TIMEOUT_MS,
            snapshot_max_chunk_size: SNAPSHOT_CHUNK_BYTES,
            // `compaction` decides about snapshots and purges.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            ..Config::default()
        };
        let settings = Arc::new(settings.validate().map_err(StoreError::raft)?);
        let contacts = Arc::new(Contacts::default());
        let network = Network { transport, contacts: contacts.clone(), written: writer.written() };
        let (weak_disk, log) = (Arc::downgrade(&disk), Log::new(node_id, disk, writer));
        let raft = Raft::new(node_id, settings, network.clone(), log, machine).await?;
        let (dropped, seen) = watch::channel(());
        let compaction_config =
            CompactionConfig { interval: config.snapshot_interval, keep: config.snapshot_keep };
        let failed = Failure::default();
        let detector = IdleDetector::new(Instant::now());
        let idleness = detector.subscribe();
        let compaction = compaction::run(
            raft.clone(),
            replica.clone(),
            compaction_config,
            idleness.clone(),
            seen.clone(),
        );
        tasks::spawn(&failed, "snapshots", compaction);
        let elector = Elector {
            raft: raft.clone(),
            network: network.clone(),
            join_index: join_index.clone(),
            idleness: idleness.clone(),
        };
        tasks::spawn(&failed, "elections", elector.run(seen, failed.subscribe()));
        let pings = round_trips::measure(network.clone(), raft.metrics(), idleness.clone());
        tasks::spawn(&failed, "round trips", pings);
        let leadership = leadership::start(raft.metrics(), contacts.clone(), detector, &failed);
        let proposals = Proposals::start(raft.clone(), leadership.clone(), contacts, &failed);
        let membership = Mutex::new(());
        Ok(Store(Arc::new(Inner {
            node_id,
            raft,
            proposals,
            clock: Default::default(),
            replica,
            network,
            join_index,
            disk: weak_disk,
            leadership,
            idleness,
            failed,
            membership,
            disk_closed,
            _dropped: dropped,
        })))
    }

    /// Checks the membership of an existing store, and makes a single manager the leader.
    pub(crate) async fn finish_opening(self, dir: PathBuf) -> Result<Store, StoreError> {
        let checked = self.check_membership(dir).await;
        match checked {
            Ok(()) => Ok(self),
            Err(error) => {
                self.shutdown().await;
                Err(error)
            }
        }
    }

    async fn check_membership(&self, dir: PathBuf) -> Result<(), StoreError> {
        let own = self.0.node_id;
        match self.voters().await? {
            (voters, _) if voters.is_empty() => Err(StoreError::Missing { dir }),
            (_, false) => Err(StoreError::Removed { dir, node_id: own.into() }),
            (voters, true) if voters.len() == 1 && voters.contains(&own) => {
                let log = self.0.disk.upgrade().ok_or(DiskError::Ending)?;
                let [_, last] = environment::blocking(move || log.log_ends()).await??;
                if !self.0.join_index.is_reached(last.map(|id| id.index)) {
                    // That membership is an old one, and this manager has to join again.
                    return Err(StoreError::Removed { dir, node_id: own.into() });
                }
                self.become_leader().await
            }
            _ => Ok(()), // the managers elect a leader
        }
    }

    /// The voters according to the log on the disk, and whether this manager is a member.
    async fn voters(&self) -> Result<(BTreeSet<ManagerId>, bool), StoreError> {
        let own = self.0.node_id;
        let members = self.raft().with_raft_state(move |state| {
            let membership = state.membership_state.effective().membership();
            (membership.voter_ids().collect(), membership.get_node(&own).is_some())
        });
        Ok(members.await?)
    }

    /// Makes the only voter the leader, and waits until its whole log is applied.
    async fn become_leader(&self) -> Result<(), StoreError> {
        self.raft().trigger().elect().await?;
        self.raft()
            .wait(Some(OPEN_TIMEOUT))
            .metrics(
                |m| {
                    m.state == ServerState::Leader
                        && m.last_applied.as_ref().map(|id| id.index) == m.last_log_index
                },
                "the log is applied",
            )
            .await
            .map_err(StoreError::raft)?;
        let mut leadership = self.leadership();
        let ours = leadership.wait_for(|leadership| leadership.ours);
        match tokio::time::timeout(OPEN_TIMEOUT, ours).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(self.not_leader()),
        }
    }
}
