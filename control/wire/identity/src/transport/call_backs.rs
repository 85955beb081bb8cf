//! The last way to a node: it calls back through the leader, which joins the two connections.
//!
//! This is for pairs that the tunnel does not connect: one node runs the kernel's WireGuard
//! without a direct path, or a firewall hides it in a cluster without relays. The leader and the agent
//! only pass the tickets on, in the nodes' sessions.

mod switchboard;
mod ticket;

pub use switchboard::{Booking, Switchboard, TooManyCallBacks};
pub(super) use ticket::MAGIC;
pub use ticket::{Rendezvous, Ticket};

use super::Traffic;
use shoal_common::boxed;
use std::{future::pending, io, time::Duration};
use tokio::{net::TcpStream, time::sleep};

/// Time for the overlay to find a path, and to send a lost SYN again.
const TUNNEL_HEAD_START: Duration = Duration::from_secs(2);

/// Requests call-backs from the leader.
#[boxed]
pub trait CallBackBroker: Send + Sync {
    /// Asks for a call-back from the node with this id.
    async fn request(&self, node_id: &str) -> io::Result<Rendezvous>;
}

/// Returns when a call-back is due although the attempt through the tunnel has not failed yet.
pub(super) async fn wait_for_tunnel(traffic: Traffic) {
    match traffic {
        Traffic::Calls => sleep(TUNNEL_HEAD_START).await,
        // A transfer would stay on the leader's line until its end.
        Traffic::Bulk => pending().await,
    }
}

/// Opens a connection that leads to the node's control port.
pub(super) async fn connect(broker: &dyn CallBackBroker, node_id: &str) -> io::Result<TcpStream> {
    tracing::debug!(node = node_id, "no connection through the tunnel; requesting a call-back");
    broker.request(node_id).await?.connect().await
}
