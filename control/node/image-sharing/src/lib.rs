//! Copies images between nodes, so that a cluster needs no registry. The agent and the API server
//! call it when their node lacks an image. It must not use content from another node before it has
//! verified the digests.
//!
//! [`Exchange`] is a node's part. It reports the node's images to the leader ([`Exchange::share`]),
//! serves their layers to other nodes ([`Exchange::service`], over separate connections at the
//! control port), and fetches images that a task needs ([`Exchange::provide`]): from a node that
//! the leader names, else from the registry. The leader decides which node gets an image from which
//! (`control/decisions/src/images.rs`); it does not transfer images itself.
//!
//! Received content is checked before it is used: the configuration against the image's id, each
//! layer against its diff id, and a name with a digest against the manifests that lead from the
//! digest to the image.
//!
//! Tokio tasks: [`Exchange::share`], which the agent runs as long as a session lasts. A download runs
//! in the task that calls [`Exchange::provide`]. Each upload, and each layer that is unpacked, has a
//! blocking thread.

mod difference;
mod download;
mod fetch;
mod layers;
mod leader;
mod proof;
mod provide;
mod uplink;

pub use difference::name_of_pulled;
pub use download::Progress;
pub use layers::Uploads;
pub use provide::{ProvideError, Wanted};

use leader::Leader;
use shoal_identity::Dialer;
use shoal_images::ImageStore;
use shoal_rpc::layers_server::LayersServer;
use std::{
    net::SocketAddr,
    sync::{Arc, atomic::AtomicU64},
};
use tokio::sync::watch;
use uplink::Uplink;

/// A node's part in the exchange of images. It outlives memberships.
#[derive(Debug)]
pub struct Exchange {
    images: Arc<ImageStore>,
    /// Address at which this node serves images; `None` while it serves none.
    addr: watch::Receiver<Option<SocketAddr>>,
    leader: watch::Sender<Option<Leader>>,
    /// Held while an image is released and deleted, so that no later leader is told of it as a copy.
    releasing: tokio::sync::Mutex<()>,
    tickets: AtomicU64,
    uplink: Arc<Uplink>,
    dialer: Dialer,
}

impl Exchange {
    /// Creates the exchange for the images in `images`. `addr` says where other nodes reach
    /// [`Exchange::service`], and is `None` while they cannot.
    pub fn new(
        images: Arc<ImageStore>,
        addr: watch::Receiver<Option<SocketAddr>>,
        dialer: Dialer,
    ) -> Arc<Exchange> {
        Arc::new(Exchange {
            images,
            addr,
            leader: watch::Sender::default(),
            releasing: tokio::sync::Mutex::default(),
            tickets: AtomicU64::default(),
            uplink: Arc::default(),
            dialer,
        })
    }

    /// The service from which other nodes fetch this node's images, for the node's server.
    pub fn service(self: &Arc<Self>) -> LayersServer<Uploads> {
        LayersServer::new(Uploads::new(Arc::clone(self)))
    }

    /// Sets the network device through which other nodes are reached. Uploads leave a part of its
    /// bandwidth free.
    pub fn set_uplink(&self, device: &str) {
        self.uplink.set_device(device);
    }
}
