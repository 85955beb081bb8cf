//! A cluster without containers, whose nodes only have images.
#![expect(clippy::unwrap_used, reason = "a test ends at the first surprise")]

use futures_util::{StreamExt, stream, stream::BoxStream};
use serde_json::json;
use sha2::{Digest, Sha256};
use shoal_common::boxed;
use shoal_identity::{
    JoinToken, Members, MembershipStatus, NodeCertificate, NodeKey, Trust, client_config, connect,
    fetch_root, node_config, server_config,
};
use shoal_image_sharing::{Exchange, Wanted};
use shoal_images::{Cancel, ImageStore, Intake, NewImage, Reference, host_architecture};
use shoal_manager::{InitRequest, Manager, ManagerConfig};
use shoal_node_server::PeerServer;
use shoal_rpc::{
    ContentPiece, ContentRequest, HeldImage, ImageMessage, ImagesHeld, IssueRequest,
    certificates_client::CertificatesClient,
    image_message::Kind,
    images_client::ImagesClient,
    layers_client::LayersClient,
    layers_server::{Layers, LayersServer},
};
use shoal_test_support::{PATIENCE, until};
use std::{
    net::{SocketAddr, TcpListener},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, service::Routes, transport::Channel};

pub(crate) fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

pub(crate) fn wanted(name: &str) -> Wanted {
    Wanted { name: Reference::parse(name).unwrap(), image: None }
}

/// Configuration and layers of an image whose layers have one file each.
pub(crate) fn image_of(files: &[&[u8]]) -> (Vec<u8>, Vec<Vec<u8>>) {
    let layer = |content: &&[u8]| {
        let mut tar = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, "file", *content).unwrap();
        tar.into_inner().unwrap()
    };
    let layers: Vec<Vec<u8>> = files.iter().map(layer).collect();
    let diff_ids: Vec<String> = layers.iter().map(|layer| digest(layer)).collect();
    let rootfs = json!({ "type": "layers", "diff_ids": diff_ids });
    let config = json!({ "architecture": host_architecture(), "os": "linux", "rootfs": rootfs });
    (config.to_string().into_bytes(), layers)
}

pub(crate) struct Node {
    pub(crate) images: Arc<ImageStore>,
    exchange: Arc<Exchange>,
    server: Arc<PeerServer>,
    certificate: watch::Sender<Arc<NodeCertificate>>,
    addr: SocketAddr,
    tasks: JoinSet<()>,
    dir: TempDir,
}

impl Node {
    fn store() -> (TempDir, Arc<ImageStore>) {
        let dir = TempDir::new().unwrap();
        let images = ImageStore::open(&dir.path().join("images")).unwrap();
        (dir, Arc::new(images))
    }

    fn exchange(images: &Arc<ImageStore>) -> (Arc<Exchange>, Arc<PeerServer>) {
        let (addr, served_at) = watch::channel(None);
        let exchange = Exchange::new(images.clone(), served_at, Default::default());
        let server = PeerServer::new(Routes::new(exchange.service()), addr);
        (exchange, server)
    }

    fn id(&self) -> String {
        self.certificate.borrow().identity().node_id.clone()
    }

    async fn start(
        (dir, images): (TempDir, Arc<ImageStore>),
        (exchange, server): (Arc<Exchange>, Arc<PeerServer>),
        certificate: NodeCertificate,
        (addr, leader): (SocketAddr, SocketAddr),
    ) -> Node {
        let tls = client_config(certificate.trust(), Some(&certificate)).unwrap();
        let channel = connect(leader, tls).await.unwrap();
        let certificate = watch::Sender::new(Arc::new(certificate));
        let mut tasks = JoinSet::new();
        tasks.spawn(exchange.clone().share(channel, certificate.subscribe()));
        Node { images, exchange, server, certificate, addr, tasks, dir }
    }

    fn serve(&mut self) {
        let certificate = self.certificate.subscribe();
        self.tasks.spawn(self.server.clone().serve(
            self.addr,
            self.addr,
            Default::default(),
            certificate,
        ));
    }

    fn add(&self, new: NewImage, layers: &[Vec<u8>]) -> String {
        let intake = Intake::new(&*self.images, Cancel::default());
        for layer in layers {
            intake.add_layer(&digest(layer), layer.as_slice(), "a layer").unwrap();
        }
        intake.finish(vec![new]).unwrap().swap_remove(0).id
    }

    /// As `docker load` does.
    pub(crate) fn load(&self, name: &str, files: &[&[u8]]) -> String {
        let (config_json, layers) = image_of(files);
        let names = vec![Reference::parse(name).unwrap()];
        self.add(NewImage { config_json, names, ..NewImage::default() }, &layers)
    }

    /// As a pull by tag does.
    pub(crate) fn pull_tag(&self, name: &str, files: &[&[u8]]) -> String {
        let (config_json, layers) = image_of(files);
        let names = vec![Reference::parse(name).unwrap()];
        self.add(NewImage { config_json, names, manifest: None, pulled: true }, &layers)
    }

    /// As a pull by digest does.
    pub(crate) fn pull(&self, name: &str, manifest: &str, files: &[&[u8]]) -> String {
        let Reference { repository, digest, .. } = Reference::parse(name).unwrap();
        let texts = serde_json::to_vec(&[manifest]).unwrap();
        self.images.keep_manifests(digest.as_deref().unwrap(), &texts).unwrap();
        let (config_json, layers) = image_of(files);
        let names = vec![Reference { repository, tag: None, digest: None }];
        self.add(NewImage { config_json, names, manifest: digest, pulled: true }, &layers)
    }

    /// Makes the node's store fail: it cannot unpack layers any more.
    pub(crate) fn break_store(&self) {
        std::fs::remove_dir(self.dir.path().join("images/tmp")).unwrap();
    }

    pub(crate) async fn provide(
        &self,
        name: &str,
        pull: impl Future<Output = Result<(), &'static str>>,
    ) -> Result<(), String> {
        let wanted = wanted(name);
        let provided = self.exchange.provide(&wanted, pull);
        let provided = timeout(PATIENCE, provided).await.unwrap();
        provided.map_err(|error| error.to_string())
    }

    /// Requests content from another node directly, without the leader.
    pub(crate) async fn get(&self, from: &Node, digest: &str) -> Result<Vec<u8>, Status> {
        self.get_after(0, from, digest).await
    }

    /// Requests the content without its first `have` bytes.
    pub(crate) async fn get_after(
        &self,
        have: u64,
        from: &Node,
        digest: &str,
    ) -> Result<Vec<u8>, Status> {
        let certificate = self.certificate.borrow().clone();
        let tls = node_config(&certificate, &from.id()).unwrap();
        let channel = connect(from.addr, tls).await.unwrap();
        let request = ContentRequest { digest: digest.to_owned(), from: have };
        let mut content = LayersClient::new(channel).fetch(request).await?.into_inner();
        let mut bytes = Vec::new();
        while let Some(piece) = content.message().await? {
            assert_eq!(piece.from, if bytes.is_empty() { have } else { 0 });
            assert!(!piece.compressed, "the loopback device is quick");
            bytes.extend_from_slice(&piece.data);
        }
        Ok(bytes)
    }
}

pub(crate) struct Cluster {
    pub(crate) manager: Node,
    leader: Manager,
    _dir: TempDir,
}

impl Cluster {
    pub(crate) async fn start() -> Cluster {
        let mut cluster = Cluster::start_without_serving().await;
        cluster.serve_on_manager();
        cluster
    }

    /// The manager's node does not serve images yet.
    pub(crate) async fn start_without_serving() -> Cluster {
        let dir = TempDir::new().unwrap();
        let (images_dir, images) = Node::store();
        let (exchange, server) = Node::exchange(&images);
        let config = ManagerConfig {
            state_dir: dir.path().to_owned(),
            listen: "127.0.0.1:0".parse().unwrap(),
            advertise: "127.0.0.1:2377".parse().unwrap(),
            unlock_key: None,
            routes: server.routes(),
            dialer: Default::default(),
            relay: Default::default(),
            api_host: String::new(),
            features: Vec::new(),
        };
        let leader = Manager::init(config, InitRequest::default()).await.unwrap();
        let (addr, certificate) = (leader.listening(), leader.certificate());
        let store = (images_dir, images);
        let manager = Node::start(store, (exchange, server), certificate, (addr, addr)).await;
        Cluster { manager, leader, _dir: dir }
    }

    pub(crate) fn serve_on_manager(&mut self) {
        self.manager.serve();
    }

    async fn join(&self) -> NodeCertificate {
        let addr = self.leader.listening();
        let token = self
            .leader
            .store()
            .read(|s| s.cluster.as_ref().map(|c| c.join_tokens.worker.clone()).unwrap());
        let root = fetch_root(addr, JoinToken::parse(&token).unwrap().digest()).await.unwrap();
        let tls = client_config(&root.into(), None).unwrap();
        let mut client = CertificatesClient::new(connect(addr, tls).await.unwrap());
        let key = NodeKey::create().unwrap();
        let csr = key.csr_pem().unwrap();
        let request = IssueRequest { csr, token, ..Default::default() };
        let reply = client.issue(request).await.unwrap().into_inner();
        let trust = Trust::from_pem(&reply.root).unwrap();
        NodeCertificate::new(key, &reply.certificate, trust).unwrap()
    }

    /// A worker that shares its images and serves them.
    pub(crate) async fn worker(&self) -> Node {
        let store = Node::store();
        let exchange = Node::exchange(&store.1);
        let addresses = (free(), self.leader.listening());
        let mut node = Node::start(store, exchange, self.join().await, addresses).await;
        node.serve();
        node
    }

    /// Waits until the leader knows which image a name stands for.
    pub(crate) async fn known(&self, name: &str, id: &str) {
        let name = Reference::parse(name).unwrap().to_string();
        until(&name, || self.leader.image_of(&name).as_deref() == Some(id)).await;
    }

    /// Waits until the leader knows that a node has an image.
    pub(crate) async fn held(&self, node: &Node, id: &str) {
        let node = node.id();
        until(&format!("{id} on {node}"), || self.leader.holders_of(id).contains(&node)).await;
    }

    pub(crate) async fn remove(&self, node: &Node) {
        self.leader.remove_node(&node.id(), true).await.unwrap();
    }
}

fn free() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

type Answer = dyn Fn(&str) -> Vec<Result<Vec<u8>, Status>> + Send + Sync;

/// A node that reports an image and sends other content.
pub(crate) struct FakeNode {
    pub(crate) asked: Arc<AtomicUsize>,
    /// The offset in the last request.
    pub(crate) offset: Arc<AtomicU64>,
    node_id: String,
    tasks: JoinSet<()>,
}

struct FakeLayers {
    answer: Box<Answer>,
    asked: Arc<AtomicUsize>,
    offset: Arc<AtomicU64>,
}

#[boxed]
impl Layers for FakeLayers {
    type FetchStream = BoxStream<'static, Result<ContentPiece, Status>>;

    async fn fetch(
        &self,
        request: Request<ContentRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        self.offset.store(request.get_ref().from, Ordering::Relaxed);
        let pieces = (self.answer)(&request.into_inner().digest).into_iter().map(|piece| {
            piece.map(|data| ContentPiece { data: data.into(), ..Default::default() })
        });
        Ok(Response::new(stream::iter(pieces.collect::<Vec<_>>()).boxed()))
    }
}

struct AnyNode;

impl Members for AnyNode {
    fn membership_status(&self, _: &str) -> MembershipStatus {
        MembershipStatus::Unknown
    }

    fn connect_timeout(&self) -> Duration {
        PATIENCE
    }
}

impl FakeNode {
    pub(crate) async fn start(
        cluster: &Cluster,
        image: &str,
        answer: impl Fn(&str) -> Vec<Result<Vec<u8>, Status>> + Send + Sync + 'static,
    ) -> FakeNode {
        let certificate = cluster.join().await;
        let node_id = certificate.identity().node_id.clone();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let asked = Arc::new(AtomicUsize::new(0));
        let offset = Arc::new(AtomicU64::new(0));
        let layers =
            FakeLayers { answer: Box::new(answer), asked: asked.clone(), offset: offset.clone() };
        let routes = Routes::new(LayersServer::new(layers));
        let tls = watch::Sender::new(server_config(&certificate).unwrap());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let (tls, members) = (tls.subscribe(), Arc::new(AnyNode));
            let forever = std::future::pending();
            shoal_identity::serve(listener, tls, routes, None, members, forever).await.unwrap();
        });
        let tls = client_config(certificate.trust(), Some(&certificate)).unwrap();
        let channel: Channel = connect(cluster.leader.listening(), tls).await.unwrap();
        let images =
            vec![HeldImage { id: image.to_owned(), names: Vec::new(), ..Default::default() }];
        let held = Kind::Held(ImagesHeld { addr, images, gone: Vec::new() });
        let (sender, queued) = mpsc::channel(1);
        sender.send(ImageMessage { kind: Some(held) }).await.unwrap();
        tasks.spawn(async move {
            // The stream ends with this task.
            let (_sender, mut client) = (sender, ImagesClient::new(channel));
            let answers = client.share(ReceiverStream::new(queued)).await;
            let mut answers = answers.unwrap().into_inner();
            while let Ok(Some(_)) = answers.message().await {}
        });
        let fake = FakeNode { asked, offset, node_id, tasks };
        until("the fake node", || fake.is_known(cluster, image)).await;
        fake
    }

    fn is_known(&self, cluster: &Cluster, image: &str) -> bool {
        cluster.leader.holders_of(image).contains(&self.node_id)
    }

    pub(crate) async fn end(mut self, cluster: &Cluster, image: &str) {
        self.tasks.shutdown().await;
        until("its end", || !self.is_known(cluster, image)).await;
    }
}
