//! A node's part in standby copies: it follows the leader's directions, and serves its pairs.
//!
//! Each pair has a blocking thread on both nodes: `keeper` on the standby, which connects, and `rounds`
//! on the writer. They end with their duty. The daemon runs [`Standbys::run`].
mod keeper;
mod link;
mod progress;
mod renewal;
mod rounds;
mod salvages;

pub use renewal::renew_saved_leases;

use keeper::{Keeper, Purpose};
use link::{Link, Outgoing, Word};
use parking_lot::Mutex;
use progress::Progress;
use shoal_common::{
    Boxed, Durability, JsonFile, OnDamage, boxed, next_tick, replace_file, spawn_blocking, tick,
};
use shoal_containers::{Runtime, RuntimeError, uptime};
use shoal_decisions::standby::StandbyNode;
use shoal_feature_registration::{NodeContext, NodePart, Opened};
use shoal_identity::Peer;
use shoal_model::{
    AssignedTask, Timestamp,
    standby::{Directions, Duties, Duty, PairId, Report, StandbyCopy, Step},
};
use shoal_node_server::check_caller;
use shoal_rpc::{
    Json, LeaseRequest, StandbyPiece, VolumeAck,
    standby_server::{Standby, StandbyServer},
};
use shoal_volume_copies::{Member, content_id, refused, writers};
use std::{collections::BTreeMap, fs, io, path::Path, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Request, Response, Status, Streaming, service::Routes};

const DUTIES: &str = "duties.json";
/// How often a standby makes sure of a task's image, which may have been pruned, and after a failure.
const IMAGE_INTERVALS: [Duration; 2] = [Duration::from_secs(3_600), Duration::from_secs(60)];
/// How often a node without duties checks for leftover files.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// The standby copies on this node, and its volumes that have one elsewhere.
struct Standbys {
    runtime: Runtime,
    member: Arc<dyn Member>,
    /// Held while leases are written, and never while the disk is waited for.
    node: Mutex<StandbyNode>,
    /// Held while directions are followed, so that they take effect in the order of their tickets.
    keepers: Mutex<BTreeMap<PairId, Keeper>>,
    senders: Mutex<BTreeMap<PairId, Sending>>,
    tasks: Mutex<Vec<AssignedTask>>,
    /// Wakes the idle loops after the node has followed directions.
    directed: watch::Sender<()>,
    started: Timestamp,
}

/// The rounds that this node sends for a pair. Dropping this ends them.
struct Sending {
    progress: Progress,
    _end: DropGuard,
}

impl Standbys {
    /// Reads the node's duties. No container may be started before, since it might need a lease.
    ///
    /// # Errors
    /// If the leases cannot be written.
    fn open(runtime: Runtime, member: Arc<dyn Member>) -> Result<Arc<Standbys>, RuntimeError> {
        let (volumes, mut node) = (runtime.volumes(), StandbyNode::default());
        let duties = saved_duties(&volumes.standby_directory()).unwrap_or_else(|error| {
            tracing::error!(%error, "{DUTIES} cannot be read; volumes of tasks wait for the leader");
            let of_tasks = volumes.held().into_iter().filter(|volume| volume.mark.is_current());
            let unused = of_tasks.filter(|volume| writers(&runtime, &volume.name).is_empty() || runtime.leases().is_required(&volume.name));
            Duties { leased: unused.map(|volume| volume.name).collect(), ..Duties::default() }
        });
        runtime.leases().require(&duties.leased)?;
        protect(&runtime, &duties);
        node.handle_saved(duties, uptime());
        let started = std::time::SystemTime::now().into();
        let (keepers, senders, tasks) = Default::default();
        Ok(Arc::new(Standbys {
            runtime,
            member,
            node: node.into(),
            keepers,
            senders,
            tasks,
            directed: watch::Sender::default(),
            started,
        }))
    }

    /// Renews leases, keeps the rounds going without a leader, and fetches images. Never returns.
    #[boxed]
    async fn run(self: Arc<Self>) {
        let leases = self.runtime.leases();
        let chores = async {
            let mut directed = self.directed.subscribe();
            loop {
                let own = Arc::clone(&self);
                let is_idle = spawn_blocking(move || own.tend()).await.unwrap_or(false);
                if is_idle {
                    let _ = timeout_at(next_tick(IDLE_INTERVAL), directed.changed()).await;
                }
                tick(renewal::INTERVAL).await;
            }
        };
        tokio::join!(
            renewal::run(&self.node, &leases, self.member.dialer(), || self.member.certificate()),
            chores,
            self.fetch_images()
        );
    }

    /// Returns whether the node has no duties and no copies.
    fn tend(&self) -> bool {
        let mut keepers = self.keepers.lock();
        let mut directions = Directions::default();
        if self.member.has_left() {
            directions.retire = self.copies();
            if let Err(error) = self.adopt(&directions, Duration::ZERO) {
                tracing::warn!(%error, "cannot drop the standby duties of the former cluster");
            }
        }
        self.keep(&mut keepers, &directions);
        let has_duties = *self.node.lock().duties() != Duties::default();
        !has_duties && keepers.is_empty() && !self.runtime.volumes().standby_directory().exists()
    }

    async fn fetch_images(&self) {
        let mut due: BTreeMap<String, Instant> = BTreeMap::new();
        let mut directed = self.directed.subscribe();
        loop {
            let tasks = self.tasks.lock().clone();
            due.retain(|id, at| Instant::now() < *at && tasks.iter().any(|it| it.task.id == *id));
            let Some(next) = tasks.iter().find(|it| !due.contains_key(&it.task.id)) else {
                if tasks.is_empty() {
                    // This cannot fail, since `self` has the sender.
                    let _ = directed.changed().await;
                }
                tick(renewal::INTERVAL).await;
                continue;
            };
            let provided = self.member.provide_image(next).await.inspect_err(|error| {
                tracing::warn!(
                    service = next.service_name,
                    error,
                    "the image that a takeover needs is not available on this node"
                );
            });
            due.insert(
                next.task.id.clone(),
                Instant::now() + IMAGE_INTERVALS[usize::from(provided.is_err())],
            );
        }
    }

    fn follow(&self, directions: Directions) -> Report {
        let mut keepers = self.keepers.lock();
        let mut report = Report { ticket: rand::random(), ..Report::default() };
        let until = self.node.lock().handle_ticket(directions.ticket, report.ticket, uptime());
        if let Some(until) = until {
            match self.adopt(&directions, until) {
                Ok(()) => self.keep(&mut keepers, &directions),
                Err(error) => report.error = format!("it cannot save its duties: {error}"),
            }
            self.directed.send_replace(());
        }
        for id in self.copies().into_iter().chain(keepers.keys().copied()) {
            let round = keeper::last_round(&self.runtime, id);
            let fenced = self.node.lock().fenced(id, uptime());
            let progress = keepers.get(&id).map(Keeper::progress).unwrap_or_default();
            report.copies.insert(id, StandbyCopy { round, fenced, ..progress });
        }
        let content = |name: &String| (name.clone(), content_id(self.runtime.volumes(), name));
        report.contents = directions.inquired.iter().map(content).collect();
        for (id, sending) in &*self.senders.lock() {
            report.sending.extend(sending.progress.read().map(|transferred| (*id, transferred)));
        }
        report.started = self.started;
        let node = self.node.lock();
        let duties = node.duties();
        for (id, duty) in duties.writes.iter().chain(&duties.keeps) {
            if duty.pair.shared.is_some() {
                report.shared.insert(*id, node.fenced(*id, uptime()));
            }
        }
        Report { leased: duties.leased.clone(), with_standby: duties.with_standby(), ..report }
    }

    /// A duty counts only once it is on the disk, but a full disk must end no lease.
    fn adopt(&self, directions: &Directions, until: Duration) -> io::Result<()> {
        let Directions { duties, granted, tasks, .. } = directions;
        protect(&self.runtime, duties);
        let is_same = self.node.lock().duties() == duties;
        let saved = if is_same { Ok(()) } else { self.save(duties) };
        let (mut node, leases) = (self.node.lock(), self.runtime.leases());
        let leased = if saved.is_ok() { &duties.leased } else { &node.duties().leased };
        let renewed = granted.intersection(leased).try_for_each(|name| leases.extend(name, until));
        renewed.and_then(|()| leases.require(leased)).map_err(io::Error::other).and(saved)?;
        node.handle_saved(duties.clone(), uptime());
        self.senders.lock().retain(|id, _| duties.writes.contains_key(id));
        self.tasks.lock().clone_from(tasks);
        Ok(())
    }

    fn save(&self, duties: &Duties) -> io::Result<()> {
        let directory = self.runtime.volumes().standby_directory();
        fs::create_dir_all(&directory)?;
        fs::File::open(directory.join(".."))?.sync_all()?;
        self.runtime.volumes().note_standby_change();
        replace_file(&directory.join(DUTIES), &serde_json::to_vec(duties)?, Durability::PowerCut)
    }

    /// Gives each copy the thread that its duty or the directions ask for.
    fn keep(&self, keepers: &mut BTreeMap<PairId, Keeper>, directions: &Directions) {
        let duties = self.node.lock().duties().clone();
        // A keeper is reported like a copy, so one for a deleted copy would be ordered again for ever.
        let present = self.copies();
        let discarded = directions.discard.iter().filter(|id| present.contains(id));
        let discarded = discarded.map(|id| (*id, Purpose::Discard));
        let retired = directions.retire.iter().map(|id| (*id, Purpose::Retire));
        let copied = duties.keeps.iter().filter(|(_, duty)| duty.pair.shared.is_none());
        let kept = copied.map(|(id, duty)| {
            let pair = &duty.pair;
            let purpose = match pair.takeover.as_ref().map(|takeover| &takeover.step) {
                Some(Step::Installing(generations)) => Purpose::Install(generations.clone()),
                _ => Purpose::Follow(keeper::Source::of(duty)),
            };
            (*id, purpose)
        });
        let wanted = BTreeMap::from_iter(discarded.chain(retired).chain(kept));
        keepers
            .retain(|id, keeper| wanted.contains_key(id) && keeper.is_lasting() || !keeper.end());
        for (id, purpose) in wanted {
            keepers.entry(id).or_default().pursue(purpose, id, &self.runtime, &self.member);
        }
        let (volumes, is_idle) =
            (self.runtime.volumes(), keepers.is_empty() && duties == Duties::default());
        if is_idle
            && self.copies().is_empty()
            && fs::remove_dir_all(volumes.standby_directory()).is_ok()
        {
            volumes.note_standby_change();
        }
    }

    fn copies(&self) -> Vec<PairId> {
        let entries =
            fs::read_dir(self.runtime.volumes().standby_directory()).into_iter().flatten();
        entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect()
    }
}

/// Tells the node's other parts which volumes need care.
fn protect(runtime: &Runtime, duties: &Duties) {
    let volumes = runtime.volumes();
    volumes.set_protected(&duties.protected);
    volumes.set_with_standby(duties.with_standby());
}

fn saved_duties(directory: &Path) -> io::Result<Duties> {
    Ok(JsonFile::new(directory.join(DUTIES), OnDamage::Fail).read()?.unwrap_or_default())
}

pub(crate) fn open(node: &NodeContext, runtime: &Runtime) -> Opened {
    Ok(Box::new(StandbyService(Standbys::open(runtime.clone(), Arc::clone(&node.member))?)))
}

/// Handles the calls of the leader and of the other node of each pair.
#[derive(Clone)]
struct StandbyService(Arc<Standbys>);

impl NodePart for StandbyService {
    fn run(&self) -> Boxed<'static, ()> {
        Arc::clone(&self.0).run()
    }

    fn add_service(&self, services: Routes) -> Routes {
        services.add_service(StandbyServer::new(self.clone()))
    }
}

#[boxed]
impl Standby for StandbyService {
    type FollowStream = futures_util::stream::BoxStream<'static, Result<StandbyPiece, Status>>;

    async fn direct(&self, request: Request<Json>) -> Result<Response<Json>, Status> {
        let own = Arc::clone(&self.0);
        own.member.certificate().ok_or_else(|| Status::unavailable("its daemon is starting"))?;
        check_caller(&*own.member, &request)?;
        let directions = serde_json::from_slice(&request.into_inner().json).map_err(refused)?;
        let report = spawn_blocking(move || own.follow(directions)).await.map_err(refused)?;
        Ok(Response::new(Json { json: serde_json::to_vec(&report).map_err(refused)? }))
    }

    async fn lease(&self, request: Request<LeaseRequest>) -> Result<Response<VolumeAck>, Status> {
        match self
            .0
            .node
            .lock()
            .grants(request.get_ref().pair, &Peer::of(&request)?.node()?.node_id)
        {
            true => Ok(Response::new(VolumeAck {})),
            false => Err(Status::permission_denied("this node grants no such lease")),
        }
    }

    async fn follow(
        &self,
        request: Request<Streaming<StandbyPiece>>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let (caller, own) = (Peer::of(&request)?.node()?.node_id.clone(), Arc::clone(&self.0));
        let mut incoming = request.into_inner();
        let first = incoming.message().await?.unwrap_or_default();
        let Ok(Word::Pair(id)) = serde_json::from_slice(&first.word) else {
            return Err(Status::invalid_argument("no pair is named"));
        };
        let keeps_copy = |duty: &Duty| duty.pair.standby == caller && duty.pair.shared.is_none();
        if !own.node.lock().duties().writes.get(&id).is_some_and(keeps_copy) {
            return Err(Status::unavailable("the leader has not told the writer of this standby"));
        }
        let (ended, (outgoing, pieces)) = (CancellationToken::new(), Outgoing::new());
        let progress = Progress::default();
        let sending = Sending { progress: progress.clone(), _end: ended.clone().drop_guard() };
        own.senders.lock().insert(id, sending);
        spawn_blocking(move || {
            rounds::send(&own, id, Link { outgoing, incoming, ended }, progress)
        });
        Ok(Response::new(pieces))
    }
}
