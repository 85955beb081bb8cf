//! Sends the leader what this node's proxies count, and some tasks' CPU use and calls. All of
//! it runs within the session's tokio task. What happens without a session is not reported.
mod calls;

use crate::{container::task_of, runner::RunnerContext};
use prost::Message as _;
use shoal_common::{Backoff, tick};
use shoal_model::NodeAssignment;
use shoal_network::SleeperWatch;
use shoal_routes::{ServiceTraffic, Traffic};
use shoal_rpc::{MAX_TRAFFIC_REPORT, TrafficReport, dispatcher_client::DispatcherClient};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{broadcast::error::RecvError, mpsc, watch},
    time::{Instant, sleep},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

/// Time between two readings of the tasks' CPU time.
const CPU_PERIOD: Duration = Duration::from_secs(2);
/// Time between two reports that figures are missing.
const GAP_PERIOD: Duration = Duration::from_secs(1);
/// Keeps floods to many sleeping services well below the rate of reports that the leader accepts.
const CONNECTIONS_PAUSE: Duration = Duration::from_millis(200);
/// First and longest pause after the stream has ended while the session lasts.
const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(8);

type Assignments = watch::Receiver<Option<Arc<NodeAssignment>>>;

/// Reports while the session lasts. Never returns.
pub(crate) async fn report(
    context: Arc<RunnerContext>,
    mut assignments: Assignments,
    samples_calls: watch::Receiver<bool>,
    channel: Channel,
) {
    let mut leader = DispatcherClient::new(channel);
    let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
    loop {
        let began = Instant::now();
        let (reports, queued) = mpsc::channel(1);
        let ended = tokio::select! {
            ended = leader.report_traffic(ReceiverStream::new(queued)) => ended.map(drop),
            _ = pass_requests(&context, &reports) => Ok(()),
            Err(error) = pass_connections(&context, &reports) => {
                tracing::debug!("cannot report connections to sleeping services: {error:#}");
                Ok(())
            }
            _ = admit_gaps(&context, &reports) => Ok(()),
            _ = calls::report(&context, assignments.clone(), samples_calls.clone(), &reports) => Ok(()),
            _ = measure_cpu(&context, &mut assignments, &reports) => Ok(()),
        };
        if let Err(status) = ended {
            tracing::debug!(%status, "the leader takes no reports of traffic");
        }
        if began.elapsed() > MAX_RETRY {
            backoff.reset();
        }
        sleep(backoff.advance_with_jitter()).await;
    }
}

/// Returns when the stream has ended.
async fn pass_requests(
    context: &RunnerContext,
    reports: &mpsc::Sender<TrafficReport>,
) -> Option<()> {
    let mut counted = context.plane.traffic();
    loop {
        match counted.recv().await {
            Ok(traffic) if !traffic.has_counts() => {}
            Ok(traffic) => reports.send(encoded(&traffic)?).await.ok()?,
            Err(RecvError::Lagged(_)) => reports.send(incomplete()).await.ok()?,
            Err(RecvError::Closed) => return None,
        }
    }
}

/// Reports TCP connections to services that scale to zero. For the scaler they are like a request
/// that waits in a proxy: they need a task, but add no load.
async fn pass_connections(
    context: &RunnerContext,
    reports: &mpsc::Sender<TrafficReport>,
) -> anyhow::Result<()> {
    let mut sleepers = SleeperWatch::open(Arc::clone(&context.plane)).await?;
    let waiting = ServiceTraffic { waiting: 1, ..ServiceTraffic::default() };
    loop {
        let services = sleepers.used().await?.into_iter().map(|id| (id, waiting.clone())).collect();
        if let Some(report) = encoded(&Traffic { services, ..Traffic::default() }) {
            reports.send(report).await?;
        }
        sleep(CONNECTIONS_PAUSE).await;
    }
}

/// Says so while a proxy is down, since silence would mean that nobody calls. Returns when the stream has ended.
async fn admit_gaps(context: &RunnerContext, reports: &mpsc::Sender<TrafficReport>) -> Option<()> {
    let of_routes = context.plane.proxy_report();
    let is_down = || {
        let report = of_routes.borrow();
        report.is_wanted == Some(true) && report.error.is_some() && report.ports.is_empty()
    };
    loop {
        if is_down() || context.plane.requests_error().is_some() {
            reports.send(incomplete()).await.ok()?;
        }
        tick(GAP_PERIOD).await;
    }
}

fn incomplete() -> TrafficReport {
    TrafficReport { incomplete: true, ..TrafficReport::default() }
}

/// The report without its spans. One that is too long keeps only the services' load.
fn encoded(traffic: &Traffic) -> Option<TrafficReport> {
    let (micros, services) = (traffic.micros, traffic.services.clone());
    let mut traffic =
        Traffic { micros, services, routes: traffic.routes.clone(), spans: Vec::new() };
    let encode = |traffic: &Traffic| {
        Some(TrafficReport { traffic: serde_json::to_vec(traffic).ok()?, ..Default::default() })
    };
    encode(&traffic).filter(|report| report.encoded_len() <= MAX_TRAFFIC_REPORT).or_else(|| {
        traffic.routes.clear();
        for service in traffic.services.values_mut() {
            service.tasks.clear();
            service.callers.clear();
        }
        encode(&traffic)
    })
}

/// Returns when the stream has ended.
async fn measure_cpu(
    context: &RunnerContext,
    assignments: &mut Assignments,
    reports: &mpsc::Sender<TrafficReport>,
) -> Option<()> {
    let mut before = BTreeMap::new();
    loop {
        let measured = measured_tasks(assignments.borrow_and_update().as_deref());
        if measured.is_empty() {
            before.clear();
            assignments.changed().await.ok()?;
            continue;
        }
        let (mut now, mut report) = (BTreeMap::new(), TrafficReport::default());
        for container in context.runtime.list() {
            let Some(task) = task_of(&container).filter(|task| measured.contains(*task)) else {
                continue;
            };
            let Ok(stats) = context.runtime.stats(&container.id).await else { continue };
            let reading = (Instant::now(), stats.cpu.total);
            let used = before.get(task).and_then(|earlier| millicores(*earlier, reading));
            report.cpu.extend(used.map(|used| (task.to_owned(), used)));
            now.insert(task.to_owned(), reading);
        }
        before = now;
        if !report.cpu.is_empty() {
            reports.send(report).await.ok()?;
        }
        sleep(CPU_PERIOD).await;
    }
}

fn measured_tasks(assignment: Option<&NodeAssignment>) -> BTreeSet<String> {
    let tasks = assignment.into_iter().flat_map(|assignment| &assignment.tasks);
    let tasks = tasks.filter(|one| one.config().scales_by_cpu);
    tasks.filter(|one| one.task.is_wanted()).map(|one| one.task.id.clone()).collect()
}

/// Thousandths of a CPU between two readings of a counter of nanoseconds.
fn millicores(earlier: (Instant, u64), later: (Instant, u64)) -> Option<u64> {
    let micros = u64::try_from((later.0 - earlier.0).as_micros()).ok()?;
    later.1.checked_sub(earlier.1)?.checked_div(micros)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_routes::{Span, Tally};

    fn sent(tasks: usize) -> Traffic {
        let tasks = (0..tasks).map(|task| (format!("{task:025}"), Tally::default())).collect();
        let service = ServiceTraffic { tasks, busy_micros: 7, waiting: 1, ..Default::default() };
        let services = [("s".to_owned(), service)].into();
        let report = encoded(&Traffic {
            micros: 9,
            services,
            spans: vec![Span::default()],
            ..Traffic::default()
        });
        serde_json::from_slice(&report.unwrap().traffic).unwrap()
    }

    #[test]
    fn spans_stay_on_the_node_and_a_long_report_keeps_the_load() {
        let short = sent(3);
        assert_eq!((short.spans.len(), short.services["s"].tasks.len()), (0, 3));
        let long = &sent(40_000).services["s"];
        assert_eq!((long.tasks.len(), long.busy_micros, long.waiting), (0, 7, 1));
    }

    #[test]
    fn a_second_of_cpu_time_in_two_is_half_a_cpu() {
        let (start, second) = (Instant::now(), 1_000_000_000);
        assert_eq!(millicores((start, second), (start + CPU_PERIOD, 2 * second)), Some(500));
        assert_eq!(millicores((start, second), (start + CPU_PERIOD, 0)), None);
    }
}
