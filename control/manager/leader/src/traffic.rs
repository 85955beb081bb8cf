//! What the nodes report of requests and of CPU use. The leader checks each report and passes it on to its
//! readers. Nothing is stored: a new leader counts again.
//!
//! Each node has one stream, which the tokio task of its call reads.
use futures_util::{Stream, StreamExt as _};
use parking_lot::Mutex;
use prost::Message as _;
use serde::Deserialize;
use shoal_model::{CallReport, State};
use shoal_routes::{OUTSIDE_CALLER, ServiceTraffic, Tally, Traffic};
use shoal_rpc::{MAX_TRAFFIC_REPORT, TrafficReport};
use shoal_store::Store;
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::broadcast,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Reports that wait for a slow reader. It loses older ones.
const MAX_QUEUED: usize = 4096;
/// The share of a node's time that a report takes: it may send 20 a second. Further ones wait at the node.
const REPORT_COST: Duration = Duration::from_millis(50);
/// The same for each byte: 4 MB a second.
const BYTE_COST: Duration = Duration::from_nanos(250);
/// How far a node may be ahead of these rates.
const BURST: Duration = Duration::from_secs(3);
/// A node that lacks figures says so every second. It counts as complete again after this time.
const INCOMPLETE: Duration = Duration::from_secs(3);
/// Longest time that a report may cover, microseconds.
const MAX_MICROS: u64 = 60_000_000;
/// Most CPU that a task is believed to use, thousandths.
const MAX_MILLICORES: u64 = 1_024_000;

/// One report of a node. It names only services, tasks and callers that exist. Its numbers and its
/// routes may be lies.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct NodeTraffic {
    /// Id of the node.
    pub(crate) node: String,
    /// What one of its proxies has counted. It is empty in a report of CPU use.
    pub(crate) traffic: Traffic,
    /// Thousandths of a CPU that its own tasks have used in the last seconds, by their ids.
    pub(crate) cpu: BTreeMap<String, u64>,
    /// The lookups and connections of its own tasks.
    pub(crate) calls: CallReport,
    /// The services that its own tasks have called during a sample.
    pub(crate) sampled_calls: CallReport,
}

/// The reports of one term.
pub(crate) struct Reports {
    readers: broadcast::Sender<Arc<NodeTraffic>>,
    nodes: Mutex<BTreeMap<String, Reporter>>,
}

/// A node that has opened a stream in this term.
struct Reporter {
    /// Cancelled when its newest stream has ended.
    stream: CancellationToken,
    /// When the cost of its reports is paid. It outlasts a stream, so that a new one gains nothing.
    paid: Instant,
    /// When it last said that figures are missing.
    incomplete: Option<Instant>,
}

impl Reporter {
    fn is_incomplete(&self) -> bool {
        self.incomplete.is_some_and(|said| said.elapsed() < INCOMPLETE)
    }
}

impl Default for Reports {
    fn default() -> Reports {
        Reports { readers: broadcast::Sender::new(MAX_QUEUED), nodes: Mutex::default() }
    }
}

impl Reports {
    /// The reports from now on.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<NodeTraffic>> {
        self.readers.subscribe()
    }

    /// Ids of the nodes whose silence means that they have no traffic.
    pub(crate) fn reporting(&self) -> BTreeSet<String> {
        let nodes = self.nodes.lock();
        let open = nodes
            .iter()
            .filter(|(_, reporter)| !reporter.stream.is_cancelled() && !reporter.is_incomplete());
        open.map(|(node, _)| node.clone()).collect()
    }

    /// Ids of the nodes that say that they miss requests.
    pub(crate) fn incomplete(&self) -> BTreeSet<String> {
        let nodes = self.nodes.lock();
        nodes.iter().filter(|(_, one)| one.is_incomplete()).map(|(node, _)| node.clone()).collect()
    }

    /// Reads a node's stream until it ends or the node opens another.
    pub(crate) async fn receive(
        &self,
        store: &Store,
        node: &str,
        reports: impl Stream<Item = Result<TrafficReport, Status>>,
    ) -> Result<(), Status> {
        let stream = store.read(|state| self.open(state, node));
        let _ends = stream.clone().drop_guard();
        let read = async {
            let mut reports = pin!(reports);
            while let Some(report) = reports.next().await.transpose()? {
                if let Some(turn) = self.charge(node, report.encoded_len()) {
                    sleep_until(turn).await;
                }
                if report.incomplete
                    && let Some(reporter) = self.nodes.lock().get_mut(node)
                {
                    reporter.incomplete = Some(Instant::now());
                }
                let report = decoded(node, report)?;
                let known = store.read(|state| known(state, report));
                let known = known.ok_or_else(|| shoal_identity::unknown_node(node))?;
                let has_calls = !known.calls.is_empty() || !known.sampled_calls.is_empty();
                if known.traffic.has_counts() || !known.cpu.is_empty() || has_calls {
                    // There may be no reader.
                    let _ = self.readers.send(Arc::new(known));
                }
            }
            Ok(())
        };
        stream.run_until_cancelled(read).await.unwrap_or(Ok(()))
    }

    fn open(&self, state: &State, node: &str) -> CancellationToken {
        let (mut nodes, stream) = (self.nodes.lock(), CancellationToken::new());
        if nodes.len() > state.nodes.len() {
            nodes.retain(|node, _| state.nodes.contains_key(node));
        }
        let earlier = nodes.remove(node).inspect(|earlier| earlier.stream.cancel());
        let paid = earlier.map_or_else(Instant::now, |earlier| earlier.paid);
        nodes.insert(node.to_owned(), Reporter { stream: stream.clone(), paid, incomplete: None });
        stream
    }

    /// The time until which a report of this length has to wait, if the node sends too much.
    fn charge(&self, node: &str, bytes: usize) -> Option<Instant> {
        let (mut nodes, now) = (self.nodes.lock(), Instant::now());
        let paid = &mut nodes.get_mut(node)?.paid;
        *paid = now.max(*paid) + REPORT_COST + BYTE_COST * bytes as u32;
        (*paid > now + BURST).then(|| *paid - BURST)
    }
}

fn decoded(node: &str, report: TrafficReport) -> Result<NodeTraffic, Status> {
    if report.encoded_len() > MAX_TRAFFIC_REPORT {
        return Err(Status::invalid_argument("the report of the node's traffic is too long"));
    }
    /// [`Traffic`] without spans, of which three bytes of a report would make hundreds.
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Counts {
        micros: u64,
        services: BTreeMap<String, ServiceTraffic>,
        routes: BTreeMap<String, Tally>,
    }
    let Counts { micros, services, routes } = match report.traffic.as_slice() {
        [] => Counts::default(),
        json => serde_json::from_slice(json).map_err(|e| {
            Status::invalid_argument(format!("cannot read the report of the node's traffic: {e}"))
        })?,
    };
    let traffic = Traffic { micros: micros.min(MAX_MICROS), services, routes, spans: Vec::new() };
    Ok(NodeTraffic {
        node: node.to_owned(),
        traffic,
        calls: decoded_calls(&report.calls)?,
        sampled_calls: decoded_calls(&report.sampled_calls)?,
        cpu: report.cpu.into_iter().collect(),
    })
}

fn decoded_calls(json: &[u8]) -> Result<CallReport, Status> {
    if json.is_empty() {
        return Ok(CallReport::new());
    }
    serde_json::from_slice(json).map_err(|e| {
        Status::invalid_argument(format!("cannot read the report of the tasks' calls: {e}"))
    })
}

/// What the state knows of a report. `None` if the node was removed.
fn known(state: &State, mut report: NodeTraffic) -> Option<NodeTraffic> {
    let node = state.nodes.get(&report.node)?;
    let is_caller = |name: &str| {
        name == OUTSIDE_CALLER
            || state.service_named(name).is_some()
            || node.attachments.iter().any(|container| container.name == name)
    };
    report.traffic.services.retain(|id, counted| {
        let Some(service) = state.services.get(id) else { return false };
        counted.name = service.name().to_owned();
        counted.callers.retain(|name, _| is_caller(name));
        counted.tasks.retain(|task, _| state.tasks.contains_key(task));
        for tally in counted.callers.values_mut().chain(counted.tasks.values_mut()) {
            // The sum has no more errors than requests, and no classes that do not exist.
            let reported = std::mem::take(tally);
            Tally::add(tally, &reported);
        }
        true
    });
    let is_own = |task: &str| {
        state.tasks.get(task).is_some_and(|task| task.node_id.as_ref() == Some(&node.id))
    };
    report.cpu.retain(|task, used| {
        *used = MAX_MILLICORES.min(*used);
        is_own(task)
    });
    report.calls.retain(|task, _| is_own(task));
    report.sampled_calls.retain(|task, _| is_own(task));
    Some(report)
}

#[cfg(test)]
mod tests;
