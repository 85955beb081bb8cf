//! The node's stream to the leader: reports its images, and requests sources of others.
use crate::{
    Exchange,
    difference::{Inventory, messages, offered},
};
use shoal_common::{Backoff, boxed, spawn_blocking};
use shoal_identity::NodeCertificate;
use shoal_images::host_architecture;
use shoal_rpc::{
    ImageEnded, ImageFailed, ImageMessage, ImageSource, ImageWanted, MemberRequest, ReleaseRequest,
    image_message::Kind, images_client::ImagesClient,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, transport::Channel};

/// First and longest pause after the stream has ended while the session continues.
const FIRST_RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_secs(8);
/// Messages buffered for the leader.
const QUEUE: usize = 16;
/// Requests that wait for the stream. An open search takes two places at most, and the leader serves
/// 64 searches of a node at a time. A search that finds no room asks the registry, as those do that
/// the leader does not serve.
const MAX_QUEUED_REQUESTS: usize = 256;
/// Timeout for a manager's answer whether a node is a member.
const MEMBER_WAIT: Duration = Duration::from_secs(5);

/// The leader, while there is a stream to it.
#[derive(Clone, Debug)]
pub(crate) struct Leader {
    pub(crate) requests: mpsc::Sender<Request>,
    channel: Channel,
    pub(crate) certificate: Arc<NodeCertificate>,
}

/// Messages of the node's tasks to the leader.
#[derive(Debug)]
pub(crate) enum Request {
    Wanted { ticket: u64, name: String, id: String, sources: mpsc::Sender<ImageSource> },
    Failed(u64),
    Ended { ticket: u64, here: bool },
}

impl Leader {
    /// Whether a node is a member of the cluster.
    pub(crate) async fn is_member(&self, node_id: &str) -> Result<bool, Status> {
        let request = MemberRequest { node_id: node_id.to_owned() };
        let mut client = ImagesClient::new(self.channel.clone());
        let reply = timeout(MEMBER_WAIT, client.member(request)).await;
        Ok(reply.map_err(|_| Status::unavailable("no manager responds"))??.into_inner().member)
    }
}

/// Removes the leader when the stream ends.
struct LeaderGuard<'a>(&'a watch::Sender<Option<Leader>>);

impl Drop for LeaderGuard<'_> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

impl Exchange {
    /// Shares images with the cluster over a session's connection to the leader, until the future
    /// is dropped.
    #[boxed]
    pub async fn share(
        self: Arc<Self>,
        channel: Channel,
        mut certificate: watch::Receiver<Arc<NodeCertificate>>,
    ) {
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        loop {
            let began = Instant::now();
            let present = certificate.borrow_and_update().clone();
            let role = present.identity().role;
            let other_role =
                async { certificate.wait_for(|c| c.identity().role != role).await.is_ok() };
            tokio::select! {
                ended = self.stream(&channel, present) => {
                    if let Err(status) = ended {
                        tracing::debug!(%status, "images are not shared with the cluster");
                    }
                    if began.elapsed() > MAX_RETRY {
                        backoff.reset();
                    }
                    sleep(backoff.advance_with_jitter()).await;
                }
                // Tags count only from managers, so the leader must see the new role.
                renewed = other_role => if !renewed { return },
            }
        }
    }

    /// Runs `delete` if the leader says that the cluster can do without this node's copy of an image.
    /// `names` are in normal form.
    pub async fn release<T>(
        &self,
        (id, names): (String, Vec<String>),
        in_registry: bool,
        delete: impl Future<Output = T>,
    ) -> Option<T> {
        let _releasing = self.releasing.lock().await;
        let mut leader = ImagesClient::new(self.leader.borrow().as_ref()?.channel.clone());
        let reply =
            timeout(MEMBER_WAIT, leader.release(ReleaseRequest { id, names, in_registry })).await;
        Some(reply.ok()?.ok()?.into_inner().released.then_some(delete)?.await)
    }

    async fn stream(
        &self,
        channel: &Channel,
        certificate: Arc<NodeCertificate>,
    ) -> Result<(), Status> {
        let (messages, queued) = mpsc::channel(QUEUE);
        let mut client = ImagesClient::new(channel.clone());
        let mut answers = client.share(ReceiverStream::new(queued)).await?.into_inner();
        let (mut changes, mut addr) = (self.images.watch(), self.addr.clone());
        changes.borrow_and_update();
        addr.borrow_and_update();
        let mut sent = Inventory::default();
        drop(self.releasing.lock().await);
        self.send_changes(&mut sent, &messages).await?;
        let (requests, mut queued_requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let channel = channel.clone();
        self.leader.send_replace(Some(Leader { requests, channel, certificate }));
        let _guard = LeaderGuard(&self.leader);
        let mut sources_by_ticket = BTreeMap::new();
        loop {
            tokio::select! {
                Ok(()) = changes.changed() => self.send_changes(&mut sent, &messages).await?,
                Ok(()) = addr.changed() => self.send_changes(&mut sent, &messages).await?,
                Some(request) = queued_requests.recv() => {
                    let kind = match request {
                        Request::Wanted { ticket, name, id, sources } => {
                            sources_by_ticket.insert(ticket, sources);
                            let architecture = host_architecture();
                            Kind::Wanted(ImageWanted { ticket, name, id, architecture })
                        }
                        Request::Failed(ticket) => Kind::Failed(ImageFailed { ticket }),
                        Request::Ended { ticket, here } => {
                            sources_by_ticket.remove(&ticket);
                            if here {
                                // First, because the leader next sends the waiting nodes here.
                                self.send_changes(&mut sent, &messages).await?;
                            }
                            Kind::Ended(ImageEnded { ticket, here })
                        }
                    };
                    send(&messages, kind).await?;
                }
                answer = answers.message() => {
                    let Some(source) = answer? else { return Ok(()) };
                    if let Some(sources) = sources_by_ticket.get(&source.ticket) {
                        // The search may be over, or the leader has answered twice.
                        let _ = sources.try_send(source);
                    }
                }
            }
        }
    }

    /// Sends the changes since the last report.
    async fn send_changes(
        &self,
        sent: &mut Inventory,
        to: &mpsc::Sender<ImageMessage>,
    ) -> Result<(), Status> {
        let images = Arc::clone(&self.images);
        let now = spawn_blocking(move || offered(images.inventory())).await;
        let now = now.map_err(|e| Status::internal(e.to_string()))?;
        let addr = self.addr.borrow().map(|addr| addr.to_string()).unwrap_or_default();
        for message in messages(sent, &now, &addr) {
            send(to, Kind::Held(message)).await?;
        }
        *sent = now;
        Ok(())
    }
}

async fn send(to: &mpsc::Sender<ImageMessage>, kind: Kind) -> Result<(), Status> {
    let sent = to.send(ImageMessage { kind: Some(kind) }).await;
    sent.map_err(|_| Status::unavailable("the leader has closed the stream"))
}
