//! Requests reports of the nodes' paths to the other nodes.
use super::SessionHandle;
use parking_lot::{Mutex, MutexGuard};
use shoal_decisions::SiteProbe;
use shoal_identity::id;
use shoal_model::Overlay;
use shoal_rpc::{PathReport, ProbePaths, manager_message::Kind};
use std::{collections::BTreeMap, time::Duration};
use tokio::{sync::oneshot, time::timeout};
use tonic::Status;

/// Timeout for a node with few peers to probe its paths and to report the result.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// In a cluster up to this size, a node probes all its peers at once.
const FEW_NODES: usize = 8;
/// In a larger one it probes them in turn. These two exceed the node's own limit.
const PACED_REPORT_TIMEOUT: Duration = Duration::from_secs(25);
const TIME_PER_PEER: Duration = Duration::from_millis(150);
/// Nodes that probe at the same time, unless that would take more than [`MAX_ROUNDS`].
const MIN_AT_ONCE: usize = 10;
const MAX_ROUNDS: usize = 10;

/// How the nodes take turns at probing, so that the probes do not cause the loss that they measure.
pub(crate) struct ProbePace {
    pub(crate) nodes_at_once: usize,
    pub(crate) node_timeout: Duration,
    pub(crate) total_timeout: Duration,
}

impl ProbePace {
    pub(crate) fn for_nodes(nodes: usize) -> ProbePace {
        let nodes_at_once = nodes.div_ceil(MAX_ROUNDS).max(MIN_AT_ONCE);
        let node_timeout = if nodes <= FEW_NODES {
            REPORT_TIMEOUT
        } else {
            PACED_REPORT_TIMEOUT + TIME_PER_PEER * nodes as u32
        };
        let rounds = nodes.div_ceil(nodes_at_once).max(1);
        ProbePace { nodes_at_once, node_timeout, total_timeout: node_timeout * rounds as u32 }
    }
}

/// A report that was requested from a node.
struct Expected {
    node: String,
    report: oneshot::Sender<PathReport>,
}

/// The reports that were requested in this term and have not arrived, by id.
#[derive(Default)]
pub(crate) struct PathReports(Mutex<BTreeMap<String, Expected>>);

impl PathReports {
    fn expected(&self) -> MutexGuard<'_, BTreeMap<String, Expected>> {
        self.0.lock()
    }

    /// Makes a node probe its paths, and returns its report. An error has the reason for the user.
    pub(crate) async fn request(
        &self,
        node: &str,
        session: &SessionHandle,
        limit: Duration,
    ) -> Result<Overlay, String> {
        let report = self.ask(node, session, Vec::new(), limit).await?;
        serde_json::from_slice(&report.overlay)
            .map_err(|e| format!("its report cannot be read: {e}"))
    }

    /// Makes a landmark measure its round trips to some nodes, and returns them by node id.
    pub(crate) async fn round_trips(
        &self,
        probe: &SiteProbe,
        session: &SessionHandle,
    ) -> Result<BTreeMap<String, Duration>, String> {
        let limit = ProbePace::for_nodes(probe.nodes.len()).node_timeout;
        let report = self.ask(&probe.landmark, session, probe.nodes.clone(), limit).await?;
        let round_trips = report.round_trips.into_iter();
        Ok(round_trips.map(|trip| (trip.node, Duration::from_micros(trip.micros))).collect())
    }

    async fn ask(
        &self,
        node: &str,
        session: &SessionHandle,
        nodes: Vec<String>,
        limit: Duration,
    ) -> Result<PathReport, String> {
        let (id, (report, received)) = (id::new(), oneshot::channel());
        self.expected().insert(id.clone(), Expected { node: node.to_owned(), report });
        let sent = session.send(Kind::ProbePaths(ProbePaths { id: id.clone(), nodes }));
        let received = match sent {
            true => timeout(limit, received).await.ok().and_then(Result::ok),
            false => None,
        };
        self.expected().remove(&id);
        let report = received.ok_or(NO_ANSWER)?;
        if report.error.is_empty() { Ok(report) } else { Err(report.error) }
    }

    /// Receives a node's report.
    pub(crate) fn receive(&self, node: &str, report: PathReport) -> Result<(), Status> {
        let expected = {
            let mut all = self.expected();
            let own = all.get(&report.id).is_some_and(|expected| expected.node == node);
            own.then(|| all.remove(&report.id)).flatten()
        };
        let expected = expected.ok_or_else(|| {
            Status::not_found(format!("no report {} of this node is expected", report.id))
        })?;
        let _ = expected.report.send(report); // the user may have disconnected
        Ok(())
    }
}

/// The error for a node that is connected and sends no report.
const NO_ANSWER: &str = "no response; see the log of its daemon";
