//! The API server's view of this node's load balancer. The daemon implements it on top of its
//! agent.
use futures_util::stream::BoxStream;
use shoal_common::boxed;
use shoal_model::{
    Balancer, BanOutcome, BanRequest, ControlError, FlowLine, FlowTrace, ListedBan, TraceRequest,
};
use shoal_network::{NodeRecords, OpenConnections, PortBinding};
use shoal_policy::Observation;
use std::sync::Arc;

/// A node's load balancer, as the API uses it. Errors have the text that users read.
#[boxed]
pub trait Balancing: Send + Sync + 'static {
    /// Streams the flows seen from now on, sampled at random: at least one in `one_in`.
    fn flows(&self, one_in: u32) -> Result<BoxStream<'static, Arc<FlowLine>>, ControlError>;

    /// Returns the state of the services that this node balances. Takes some milliseconds.
    fn balancer(&self) -> Result<Balancer, ControlError>;

    /// Returns the connections that this node's containers have open. Blocks.
    fn connections(&self) -> Vec<OpenConnections>;

    /// Returns the open and recent connections, with the records of these watched services. Blocks.
    fn connection_records(&self, watched: &[&str]) -> Result<NodeRecords, ControlError>;

    /// Returns what this node has seen of a watched service, by its id. Blocks.
    fn observation(&self, service: &str) -> Result<Observation, ControlError>;

    /// Traces what the node would do with a connection, and why. Takes some tenths of a second with
    /// full tables.
    fn trace(&self, question: &TraceRequest) -> Result<FlowTrace, ControlError>;

    /// Returns the ports of this node that are published for one of its tasks (publish mode
    /// `host`).
    fn host_ports(&self, task: &str) -> Vec<PortBinding>;

    /// Returns the bans that hold on this node. May wait for a change in progress.
    fn bans(&self) -> Vec<ListedBan>;

    /// Changes the bans of the cluster, or without one those of this node.
    async fn change_bans(&self, request: BanRequest) -> Result<BanOutcome, ControlError>;
}
