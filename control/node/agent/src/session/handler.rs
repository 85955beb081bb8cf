//! The interface between a session and the node that it belongs to.
use crate::reports::Reports;
use anyhow::Result;
use shoal_identity::NodeCertificate;
use shoal_model::WrongBase;
use shoal_rpc::{Assignment, LogSubscription, Section};
use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};
use tokio::sync::watch;
use tonic::transport::Channel;

/// A node, as its session uses it.
///
/// The agent implements it with containers and a data plane. Benchmarks of managers implement it
/// without either.
pub trait SessionHandler: Send + Sync + 'static {
    /// State between messages: the parts of assignments received so far.
    type AssignmentAssembler: Default + Send;

    /// Whether it stands in for a daemon, so that the node must not count as ready.
    const ONLY_FOLLOWS: bool = false;

    /// A session begins. Returns the sections that earlier sessions delivered, so that the manager
    /// need not send them again.
    fn begin(&self, assembler: &mut Self::AssignmentAssembler) -> Vec<Section>;

    /// The newest generation this node has received. Managers whose state was restored from a
    /// backup continue from it.
    fn generation(&self) -> u64 {
        0
    }

    /// The addresses of this node's containers. A restored state may lack some of them.
    fn addresses(&self) -> Vec<Ipv4Addr> {
        Vec::new()
    }

    /// Ids of the tasks that run without an order to stop.
    fn running_tasks(&self) -> Vec<String> {
        Vec::new()
    }

    /// Statuses of this node's tasks, to be sent.
    fn reports(&self) -> &Reports;

    /// The generation applied to the data plane.
    fn applied(&self) -> watch::Receiver<u64>;

    /// Handles a part of an assignment. `Some`: the whole assignment must be requested.
    ///
    /// # Errors
    /// When the part cannot be decoded. The session then ends.
    fn take(
        &self,
        assembler: &mut Self::AssignmentAssembler,
        part: Assignment,
    ) -> Result<Option<WrongBase>>;

    /// These tasks are in no node's load balancer now. They may get their stop signal.
    fn release(&self, tasks: Vec<String>);

    /// Sends the requested logs until they end or the future is dropped.
    fn publish(
        self: &Arc<Self>,
        channel: Channel,
        subscription: LogSubscription,
    ) -> impl Future<Output = ()> + Send + 'static;

    /// Probes the paths to the other nodes, and sends the report that the manager has requested.
    fn report_paths(
        self: &Arc<Self>,
        _channel: Channel,
        _probe: shoal_rpc::ProbePaths,
    ) -> impl Future<Output = ()> + Send + 'static {
        std::future::ready(())
    }

    /// Ids of the peers that do not answer this node's packets.
    fn silent_peers(&self) -> watch::Receiver<BTreeSet<String>> {
        watch::channel(BTreeSet::new()).1
    }

    /// Those of these peers whose tunnel answers.
    fn answering_tunnels(&self, _nodes: Vec<String>) -> impl Future<Output = Vec<String>> + Send {
        std::future::ready(Vec::new())
    }

    /// Reports the node's health while the session lasts.
    fn report_health(&self, _channel: Channel) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Follows the cluster's bans while the session lasts.
    fn follow_bans(&self, _channel: Channel) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Follows the routes and certificates of the HTTP proxy while the session lasts.
    fn follow_http(&self, _channel: Channel) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Reports requests and the use of CPU while the session lasts.
    fn report_traffic(&self, _channel: Channel) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Exchanges images with other nodes, coordinated by the leader, while the session lasts.
    fn share(
        &self,
        _channel: Channel,
        _certificate: watch::Receiver<Arc<NodeCertificate>>,
    ) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}
