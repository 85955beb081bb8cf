//! The API's connections to the APIs of the cluster's other nodes.
use super::{
    Membership,
    errors::{NO_SWARM, not_a_manager, unavailable, unknown},
};
use shoal_api::NodeApis;
use shoal_common::boxed;
use shoal_identity::{Traffic, node_config};
use shoal_model::{ControlError, Node};
use tokio::io::DuplexStream;

#[boxed]
impl NodeApis for Membership {
    async fn connect(&self, node: &Node) -> Result<DuplexStream, ControlError> {
        self.connect_for(node, Traffic::Calls).await
    }

    async fn connect_for_bulk(&self, node: &Node) -> Result<DuplexStream, ControlError> {
        self.connect_for(node, Traffic::Bulk).await
    }
}

impl Membership {
    async fn connect_for(
        &self,
        node: &Node,
        traffic: Traffic,
    ) -> Result<DuplexStream, ControlError> {
        let member = self.member().ok_or_else(|| not_a_manager(NO_SWARM))?;
        let addr = node.description.as_ref().and_then(|description| description.control_addr);
        let addr = addr.ok_or_else(|| unavailable("it has not reported an address for that"))?;
        let certificate = member.certificate.borrow().clone();
        let tls = node_config(&certificate, &node.id).map_err(|e| unknown(e.into()))?;
        let to = self.host.dialer.node(&node.id, addr).carrying(traffic);
        shoal_node_server::connect(to, tls).await.map_err(|e| unavailable(&e.to_string()))
    }
}
