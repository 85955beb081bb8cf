//! The gRPC service, and who may do what there.
use crate::{
    source::{self, refused},
    target,
    writers::{service_of, writers},
};
use futures_util::{
    StreamExt as _,
    stream::{BoxStream, unfold},
};
use parking_lot::Mutex;
use shoal_common::{boxed, spawn_blocking};
use shoal_containers::{ContainerState, Runtime};
use shoal_identity::{Dialer, NodeCertificate, Peer};
use shoal_model::AssignedTask;
use shoal_node_server::{KnownManagers, check_caller};
use shoal_rpc::{
    FetchOrder, ReceiveOrder, ReceiveReport, VolumeAck, VolumeDiscard, VolumeMark, VolumeOffer,
    VolumePiece,
    fetch_order::Kind,
    volume_mark,
    volumes_server::{Volumes, VolumesServer},
};
use shoal_volumes::Standing;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedMutexGuard, mpsc},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// How long an offer waits for its node.
const OFFER_LIFE: Duration = Duration::from_secs(60);
/// An unfinished copy is deleted if no move has taken it up for this long.
const UNFINISHED_LIFE: Duration = Duration::from_secs(24 * 3_600);
const CLEAN_INTERVAL: Duration = Duration::from_secs(3_600);

/// This node as a member of its cluster.
#[boxed]
pub trait Member: KnownManagers {
    /// Its certificate.
    fn certificate(&self) -> Option<Arc<NodeCertificate>>;
    /// Connects to other nodes.
    fn dialer(&self) -> &Dialer;
    /// Whether it is known to be in no cluster.
    fn has_left(&self) -> bool;
    /// Gets the image of a task that will come to this node. The error is for users.
    async fn provide_image(&self, task: &AssignedTask) -> Result<(), String>;
}

/// Ends the present user of an unfinished copy, and is held by it.
type Turn = (CancellationToken, Arc<tokio::sync::Mutex<()>>);

/// The moves to and from this node.
pub struct Transfers {
    runtime: Runtime,
    member: Arc<dyn Member>,
    /// By volume.
    offers: Mutex<BTreeMap<String, (VolumeOffer, Instant)>>,
    turns: Mutex<BTreeMap<String, Turn>>,
}

impl Transfers {
    /// For the volumes of this runtime.
    pub fn new(runtime: Runtime, member: Arc<dyn Member>) -> Arc<Transfers> {
        Arc::new(Transfers { runtime, member, offers: Mutex::default(), turns: Mutex::default() })
    }

    /// The service for the node's server.
    pub fn service(self: &Arc<Self>) -> VolumesServer<Transfers> {
        VolumesServer::from_arc(Arc::clone(self))
    }

    /// Deletes the copies of moves that ended while this node was away. Never returns.
    #[boxed]
    pub async fn clean_up(self: Arc<Self>) {
        loop {
            sleep(CLEAN_INTERVAL).await;
            self.turns.lock().retain(|_, (_, lock)| Arc::strong_count(lock) > 1);
            let (own, volumes) = (Arc::clone(&self), self.runtime.volumes().clone());
            let is_over = move |name: &str, age| {
                age > UNFINISHED_LIFE && !own.turns.lock().contains_key(name)
            };
            drop(spawn_blocking(move || volumes.discard_incoming(is_over)).await);
        }
    }

    fn check_manager<T>(&self, request: &Request<T>) -> Result<(), Status> {
        // Until then the node does not know its managers.
        self.member.certificate().ok_or_else(|| Status::unavailable("its daemon is starting"))?;
        check_caller(&*self.member, request)
    }

    /// Ends whatever works on the unfinished copy of a volume, such as the order of a former leader.
    async fn take_turn(&self, volume: &str) -> (CancellationToken, OwnedMutexGuard<()>) {
        let (ended, lock) = {
            let mut turns = self.turns.lock();
            let turn = turns.entry(volume.to_owned()).or_default();
            std::mem::take(&mut turn.0).cancel();
            turn.clone()
        };
        (ended, lock.lock_owned().await)
    }
}

#[boxed]
impl Volumes for Transfers {
    type ReceiveStream = BoxStream<'static, Result<ReceiveReport, Status>>;
    type FetchStream = BoxStream<'static, Result<VolumePiece, Status>>;

    async fn offer(&self, request: Request<VolumeOffer>) -> Result<Response<VolumeAck>, Status> {
        self.check_manager(&request)?;
        let (offer, runtime) = (request.into_inner(), self.runtime.clone());
        runtime.volumes().content(&offer.volume).map_err(refused)?;
        let volume = offer.volume.clone();
        if runtime.volumes().mark(&volume).superseded {
            return Err(Status::unavailable(format!("the source's copy of {volume} is outdated")));
        }
        for writer in spawn_blocking(move || writers(&runtime, &volume)).await.map_err(refused)? {
            if service_of(&writer).is_none_or(|service| !offer.services.contains(service)) {
                let (name, volume) = (writer.name, offer.volume);
                return Err(refused(format!(
                    "container {name} writes {volume} and cannot follow it: stop it"
                )));
            }
        }
        self.offers.lock().insert(offer.volume.clone(), (offer, Instant::now() + OFFER_LIFE));
        Ok(Response::new(VolumeAck {}))
    }

    async fn receive(
        &self,
        request: Request<Streaming<ReceiveOrder>>,
    ) -> Result<Response<Self::ReceiveStream>, Status> {
        self.check_manager(&request)?;
        let mut orders = request.into_inner();
        let first = orders.message().await?.unwrap_or_default();
        let (ended, turn) = self.take_turn(&first.volume).await;
        let ((reports, queued), ends) = (mpsc::channel(4), ended.clone().drop_guard());
        let (runtime, member) = (self.runtime.clone(), Arc::clone(&self.member));
        spawn_blocking(move || {
            target::Target { runtime, member, ended, reports }.run(&first, orders, turn)
        });
        // The guard lives in the stream, so the work ends when the leader drops that.
        let reports =
            unfold((queued, ends), |mut held| async { Some((held.0.recv().await?, held)) });
        Ok(Response::new(reports.boxed()))
    }

    async fn discard(
        &self,
        request: Request<VolumeDiscard>,
    ) -> Result<Response<VolumeAck>, Status> {
        self.check_manager(&request)?;
        let VolumeDiscard { volume, unfinished } = request.into_inner();
        let (turn, volumes) = (self.take_turn(&volume).await, self.runtime.volumes().clone());
        if !unfinished && volumes.mark(&volume).is_current() {
            return Err(refused("its node knows of no newer copy"));
        }
        // The containers of ended tasks are kept as history, and would keep the volume.
        for container in self.runtime.list().iter().filter(|_| !unfinished) {
            if service_of(container).is_some()
                && container.state != ContainerState::Running
                && container.mounts.iter().any(|mount| mount.name == volume)
            {
                self.runtime.remove_with_volumes(&container.id, false).await.map_err(refused)?;
            }
        }
        let removed = spawn_blocking(move || {
            let _turn = turn;
            volumes.discard_incoming(|name, _| name == volume);
            if unfinished { Ok(()) } else { volumes.remove(&volume, true) }
        });
        removed.await.map_err(refused)?.map_err(refused)?;
        Ok(Response::new(VolumeAck {}))
    }

    async fn mark(&self, request: Request<VolumeMark>) -> Result<Response<VolumeAck>, Status> {
        self.check_manager(&request)?;
        let (mark, volumes) = (request.into_inner(), self.runtime.volumes().clone());
        let standing = match mark.standing() {
            volume_mark::Standing::Current => Standing::Current,
            volume_mark::Standing::Superseded => Standing::Superseded,
            volume_mark::Standing::Disputed => Standing::Disputed,
        };
        let marked =
            spawn_blocking(move || volumes.set_mark(&mark.volume, standing, mark.generation));
        marked.await.map_err(refused)?.map_err(refused)?;
        Ok(Response::new(VolumeAck {}))
    }

    async fn fetch(
        &self,
        request: Request<Streaming<FetchOrder>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let caller = Peer::of(&request)?.node()?.node_id.clone();
        let mut orders = request.into_inner();
        let Some(Kind::Volume(volume)) = orders.message().await?.and_then(|order| order.kind)
        else {
            return Err(Status::invalid_argument("no volume is named"));
        };
        let mut offers = self.offers.lock();
        let mut valid = offers.extract_if(.., |name, (offer, end)| {
            *name == volume && offer.node_id == caller && Instant::now() < *end
        });
        let Some((_, (offer, _))) = valid.next() else {
            return Err(Status::permission_denied(format!(
                "no manager has offered {volume} to this node"
            )));
        };
        Ok(Response::new(source::serve(self.runtime.clone(), offer, orders)))
    }
}
