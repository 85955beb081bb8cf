//! What the transport needs of the overlay: connections to other nodes, and theirs to this one.

use shoal_common::boxed;
use std::{io, sync::Arc};
use tokio::{
    net::TcpStream,
    sync::{Mutex, mpsc},
};

/// Accepted connections that wait for the server. Further ones wait in the kernel's backlog.
const INBOX: usize = 16;

/// What a connection carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Traffic {
    /// Requests and streams that somebody waits for.
    Calls,
    /// Volumes and images, which get the capacity that other traffic leaves.
    Bulk,
}

impl Traffic {
    /// The mark of its packets in the tunnel: the default, or Lower Effort (RFC 8622).
    pub fn dscp(self) -> u8 {
        match self {
            Traffic::Calls => 0,
            Traffic::Bulk => 1,
        }
    }
}

/// Opens TCP connections over the overlay's paths.
#[boxed]
pub trait Tunnel: Send + Sync {
    /// Connects to the control port of the node with this id. The caller limits the time.
    async fn connect(&self, node_id: &str, traffic: Traffic) -> io::Result<TcpStream>;

    /// Whether the path to the node leaves the site, and needs no relay.
    fn has_direct_internet_path(&self, node_id: &str) -> bool;
}

/// Passes the tunnel's connections to whichever server has the control port. Clones share them.
#[derive(Clone, Debug)]
pub struct TunnelInbox {
    sender: mpsc::Sender<TcpStream>,
    receiver: Arc<Mutex<mpsc::Receiver<TcpStream>>>,
}

impl Default for TunnelInbox {
    fn default() -> TunnelInbox {
        let (sender, receiver) = mpsc::channel(INBOX);
        TunnelInbox { sender, receiver: Arc::new(Mutex::new(receiver)) }
    }
}

impl TunnelInbox {
    /// Takes connections before their TLS handshake.
    pub fn sender(&self) -> mpsc::Sender<TcpStream> {
        self.sender.clone()
    }

    pub(super) async fn next(&self) -> TcpStream {
        self.receiver.lock().await.recv().await.expect("the inbox has a sender itself")
    }
}
