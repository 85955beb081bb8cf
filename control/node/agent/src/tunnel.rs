//! Lets the dialer use the data plane's tunnel.
use shoal_common::{boxed, supervised};
use shoal_identity::{Dialer, Traffic, Tunnel};
use shoal_network::Plane;
use std::{future::pending, io, sync::Arc};
use tokio::{net::TcpStream, task::JoinSet};

struct PlaneTunnel(Arc<Plane>);

#[boxed]
impl Tunnel for PlaneTunnel {
    async fn connect(&self, node_id: &str, traffic: Traffic) -> io::Result<TcpStream> {
        self.0.connect_to_peer(node_id, traffic.dscp()).await
    }

    fn has_direct_internet_path(&self, node_id: &str) -> bool {
        self.0.has_direct_internet_path(node_id)
    }
}

/// The dialer has the tunnel until `tasks` end.
pub(crate) fn lend_tunnel(tasks: &mut JoinSet<()>, plane: &Arc<Plane>, dialer: &Dialer) {
    let tunnel: Arc<dyn Tunnel> = Arc::new(PlaneTunnel(Arc::clone(plane)));
    dialer.set_tunnel(&tunnel);
    tasks.spawn(supervised("the control veth", Arc::clone(plane), Plane::keep_control_veth));
    tasks.spawn(async move {
        let _lent = tunnel;
        pending().await
    });
}
