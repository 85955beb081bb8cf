//! Answers a node that needs an image with the node that can send it. Images do not pass through
//! the manager, and the store has no data about them: after a change of the leader, all nodes
//! report their images to the new one.
//!
//! Each node has a gRPC stream for this besides its session, and a tokio task here reads it.
//! [`ImageDirectory`] decides.
use crate::{Manager, manager::Shared};
use futures_util::{StreamExt, stream::BoxStream};
use parking_lot::{Mutex, MutexGuard};
use shoal_common::boxed;
use shoal_decisions::{HeldImage, ImageDirectory};
use shoal_identity::{Members, MembershipStatus, Peer};
use shoal_images::Reference;
use shoal_model::{
    ClusterStatus, Holdings, Node, Role, Service, State, docker, previews::ImageInUse,
};
use shoal_rpc::{
    ImageMessage, ImageSource, MemberReply, MemberRequest, ReleaseReply, ReleaseRequest,
    image_message::Kind, images_server::Images,
};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// Maximum number of answers that wait for a node. If there are more, the manager closes the
/// stream, and the node asks again.
const QUEUE: usize = 128;

type Answer = Result<ImageSource, Status>;

/// Which nodes have which images, during one term.
#[derive(Default)]
pub(crate) struct ImageSources(Mutex<Streams>);

#[derive(Default)]
struct Streams {
    directory: ImageDirectory,
    /// The senders for answers, by node, with the number of the node's stream. An old stream may
    /// end after a new one has begun.
    senders: BTreeMap<String, (u64, mpsc::Sender<Answer>)>,
    last_number: u64,
}

impl ImageSources {
    /// The image that a name (in normal form) refers to, according to the managers' nodes.
    pub(crate) fn image_of(&self, name: &str) -> Option<String> {
        self.streams().directory.image_of(name).map(str::to_owned)
    }

    /// The loaded image that a deployment should give to each service.
    pub(crate) fn loaded(&self, images: &[ImageInUse]) -> Vec<Option<String>> {
        let find = |image: &ImageInUse| {
            let tag = Reference::parse(&image.name).ok().filter(|name| name.digest.is_none())?;
            let running = image.running.as_deref();
            self.streams().directory.successor(&tag.to_string(), running).map(str::to_owned)
        };
        images.iter().map(find).collect()
    }

    /// Adds the findings about the nodes' images to a status.
    pub(crate) fn complete(&self, state: &State, status: ClusterStatus) -> ClusterStatus {
        let findings = self.streams().directory.findings(state);
        status.with_findings(findings)
    }

    /// Nodes that have an image.
    fn holders_of(&self, image: &str) -> Vec<String> {
        self.streams().directory.holders_of(image).map(str::to_owned).collect()
    }

    fn streams(&self) -> MutexGuard<'_, Streams> {
        self.0.lock()
    }

    /// Adds a node's stream. Returns its number, and the answers to send.
    fn open(&self, node: &str, manager: bool) -> (u64, mpsc::Receiver<Answer>) {
        let (answers, queued) = mpsc::channel(QUEUE);
        let mut streams = self.streams();
        streams.last_number += 1;
        let number = streams.last_number;
        streams.senders.insert(node.to_owned(), (number, answers));
        streams.directory.handle_join(node, manager);
        streams.send_answers();
        (number, queued)
    }

    /// Handles a node's message. Returns `false` if its stream was replaced or closed.
    fn handle(&self, node: &str, number: u64, kind: Kind) -> bool {
        let mut streams = self.streams();
        if streams.senders.get(node).is_none_or(|(present, _)| *present != number) {
            return false;
        }
        let directory = &mut streams.directory;
        match kind {
            Kind::Held(held) => {
                let images = held.images.into_iter().map(|image| HeldImage {
                    id: image.id,
                    names: image.names,
                    since: image.since,
                    architecture: image.architecture,
                });
                directory.handle_images(node, held.addr, images.collect(), &held.gone);
            }
            Kind::Wanted(wanted) => {
                let image = Some(wanted.id).filter(|id| !id.is_empty());
                let name = (wanted.name, wanted.architecture);
                directory.handle_request(node, wanted.ticket, name, image);
            }
            Kind::Failed(failed) => directory.handle_failure(node, failed.ticket),
            Kind::Ended(ended) => directory.handle_end(node, ended.ticket),
        }
        streams.send_answers();
        true
    }

    fn close(&self, node: &str, number: u64) {
        let mut streams = self.streams();
        if streams.senders.get(node).is_some_and(|(present, _)| *present == number) {
            streams.senders.remove(node);
            streams.directory.handle_leave(node);
            streams.send_answers();
        }
    }
}

impl Streams {
    fn send_answers(&mut self) {
        while let Some(answer) = self.directory.poll_answer() {
            let source = answer.source.map(|source| ImageSource {
                node_id: source.node,
                addr: source.addr,
                id: source.image,
                since: source.since,
                unproven: !source.proven,
                ..Default::default()
            });
            let source = ImageSource { ticket: answer.ticket, ..source.unwrap_or_default() };
            let Some((_, answers)) = self.senders.get(&answer.node) else { continue };
            if answers.try_send(Ok(source)).is_err() {
                self.senders.remove(&answer.node);
                self.directory.handle_leave(&answer.node);
            }
        }
    }
}

/// The name of a service's image.
pub fn image_name(spec: &docker::ServiceSpec) -> Option<&str> {
    spec.task_template.as_ref()?.container_spec.as_ref()?.image.as_deref()
}

impl Manager {
    /// The id of a service's image, if its name is a tag that was loaded from an archive on a
    /// manager's node.
    pub fn loaded_image(&self, spec: &docker::ServiceSpec) -> Option<String> {
        let name = Reference::parse(image_name(spec)?).ok().filter(|name| name.digest.is_none())?;
        self.image_of(&name.to_string())
    }

    /// Whether any node has this tag from an archive or a build, rather than from a registry.
    pub fn is_loaded_anywhere(&self, name: &str) -> bool {
        let tag = Reference::parse(name).ok().filter(|name| name.digest.is_none());
        tag.zip(self.term().ok()).is_some_and(|(tag, term)| {
            term.image_sources.streams().directory.has_name(&tag.to_string())
        })
    }

    /// The image that a name (in normal form) refers to in the cluster. `None` on a manager that
    /// does not lead.
    pub fn image_of(&self, name: &str) -> Option<String> {
        self.0.term.borrow().as_ref()?.image_sources.image_of(name)
    }

    /// See [`ImageDirectory::copy_targets`]. Empty on a manager that does not lead.
    pub fn image_copy_targets<'a>(
        &self,
        state: &'a State,
        service: &Service,
        name: &str,
    ) -> Vec<&'a Node> {
        let Some(term) = self.0.term.borrow().clone() else { return Vec::new() };
        term.image_sources.streams().directory.copy_targets(state, service, name, self.node_id())
    }

    /// Nodes that have an image. Empty on a manager that does not lead.
    pub fn holders_of(&self, image: &str) -> Vec<String> {
        let term = self.0.term.borrow();
        term.as_ref().map_or_else(Vec::new, |term| term.image_sources.holders_of(image))
    }
}

/// The gRPC service.
pub(crate) struct ImagesService(pub(crate) Arc<Shared>);

#[boxed]
impl Images for ImagesService {
    type ShareStream = BoxStream<'static, Answer>;

    async fn share(
        &self,
        request: Request<Streaming<ImageMessage>>,
    ) -> Result<Response<Self::ShareStream>, Status> {
        let node = Peer::of(&request)?.node()?.node_id.clone();
        let term = self.0.term()?;
        // The state decides about the role, because a demoted manager may still have a manager's
        // certificate.
        let manager =
            matches!(self.0.membership_status(&node), MembershipStatus::Member(Role::Manager));
        let (number, answers) = term.image_sources.open(&node, manager);
        let (sources, stop) = (term.image_sources.clone(), term.stop.clone());
        let stream = (node, number, request.into_inner());
        term.tasks.spawn(boxed(read(self.0.clone(), sources, stop, stream)));
        Ok(Response::new(ReceiverStream::new(answers).boxed()))
    }

    async fn release(
        &self,
        request: Request<ReleaseRequest>,
    ) -> Result<Response<ReleaseReply>, Status> {
        let (node, term) = (Peer::of(&request)?.node()?.node_id.clone(), self.0.term()?);
        let image = request.into_inner();
        self.0.store.barrier().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let images = image.names.into_iter().chain([image.id.clone()]).collect();
        let held = Holdings { images, ..Holdings::default() };
        let released = held.images.len() <= Holdings::MAX_PER_REQUEST
            && super::unneeded::unneeded(&self.0.store, &node, held.clone()) == held
            && term.image_sources.streams().directory.handle_release(
                &node,
                &image.id,
                image.in_registry,
            );
        Ok(Response::new(ReleaseReply { released }))
    }

    async fn member(
        &self,
        request: Request<MemberRequest>,
    ) -> Result<Response<MemberReply>, Status> {
        let member = !matches!(
            self.0.membership_status(&request.into_inner().node_id),
            MembershipStatus::Removed
        );
        Ok(Response::new(MemberReply { member }))
    }
}

/// Handles a node's messages until the stream ends or is replaced, the term ends, or the node is
/// removed from the cluster.
async fn read(
    shared: Arc<Shared>,
    sources: Arc<ImageSources>,
    stop: CancellationToken,
    (node, number, mut messages): (String, u64, Streaming<ImageMessage>),
) {
    let reading = async {
        while let Ok(Some(message)) = messages.message().await {
            let Some(kind) = message.kind else { continue };
            if shared.membership_status(&node) == MembershipStatus::Removed
                || !sources.handle(&node, number, kind)
            {
                break;
            }
        }
    };
    let _ = stop.run_until_cancelled(reading).await;
    sources.close(&node, number);
}
