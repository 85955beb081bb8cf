//! Reports a task as running when it can serve, and which ports it serves.
use super::{Order, RunnerContext};
use crate::{
    failure::Failure,
    prober::Prober,
    readiness::{INHERITED, Readiness, Verdict},
};
use shoal_links::Listener;
use shoal_model::{
    AssignedTask, ContainerStatus, FailureCause, MAX_AWAITED_PORTS, START_TIMEOUT_LABEL, TaskState,
};
use shoal_routes::{ServiceLabels, task_ports};
use std::{net::Ipv4Addr, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

/// Shortest and longest pause between two looks. Between these it is a sixteenth of the time so far.
const PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(250));
/// The pause when a port is no longer expected.
const SELDOM: Duration = Duration::from_secs(15);
/// A start that takes longer is explained. The explanation changes no more often, since the managers store it.
const EXPLAIN_AFTER: Duration = Duration::from_secs(5);
/// The node's name server listens there in every container.
const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The index of `lo`, to which the listener of the proxy between services is bound.
const LOOPBACK: u32 = 1;
const TCP: u8 = 6;

impl RunnerContext {
    /// Follows a container that is started and healthy. Returns only if its task fails by not serving.
    pub(super) async fn follow_ports(
        &self,
        task: &str,
        id: &str,
        mut orders: watch::Receiver<Order>,
        mut runs: bool,
    ) -> Failure {
        let prober = Prober { context: self, task, container: id };
        let (began, mut readiness) = (Instant::now(), Readiness::default());
        let (mut reported, mut reported_at) = ((false, Vec::new(), None), Duration::ZERO);
        loop {
            if let Order::Assigned(assigned) = &*orders.borrow_and_update() {
                self.read_order(assigned, &mut readiness);
            }
            loop {
                let look = prober.look(readiness.missing().cloned().collect()).await;
                let now = began.elapsed();
                let verdict =
                    look.as_ref().map_or(Verdict::Serves, |look| readiness.handle_look(look, now));
                runs |= matches!(verdict, Verdict::Serves | Verdict::Tolerate(_));
                let lack = match verdict {
                    Verdict::Fail(lack) if !runs => {
                        let text =
                            format!("{lack}, after {} s ({START_TIMEOUT_LABEL})", now.as_secs());
                        return Failure::new(FailureCause::NotServing, text);
                    }
                    Verdict::Serves => None,
                    _ if runs == reported.0 && now < reported_at + EXPLAIN_AFTER => {
                        reported.2.clone()
                    }
                    Verdict::Wait(lack) | Verdict::Tolerate(lack) | Verdict::Fail(lack) => {
                        Some(lack)
                    }
                };
                let present = (runs, Vec::from_iter(readiness.served.iter().copied()), lack);
                if present != reported {
                    (reported, reported_at) = (present.clone(), now);
                    self.report_ports(task, id, present).await;
                }
                let pause = match &look {
                    _ if runs && now > INHERITED => SELDOM,
                    Some(look) if !look.failed_checks.is_empty() => PAUSE.1 * 2,
                    _ => (now / 16).clamp(PAUSE.0, PAUSE.1),
                };
                tokio::select! {
                    Ok(()) = orders.changed() => break,
                    () = sleep(pause), if look.is_some() => {}
                    // The daemon ends.
                    else => std::future::pending().await,
                }
            }
        }
    }

    async fn report_ports(
        &self,
        task: &str,
        id: &str,
        (runs, served, lack): (bool, Vec<u16>, Option<String>),
    ) {
        let (state, message) =
            if runs { (TaskState::Running, "started") } else { (TaskState::Starting, "starting") };
        let status = self.status_of(task, id).await.map(|own| ContainerStatus { served, ..own });
        let failure = lack.map(|text| Failure::new(FailureCause::NotServing, text));
        self.report(task, state, message, failure, status);
    }

    /// Labels change without a new task, so a wrong port or too short a time can be mended during a start.
    fn read_order(&self, assigned: &AssignedTask, readiness: &mut Readiness) {
        let AssignedTask { task, service_labels: labels, .. } = assigned;
        let published = self.plane.published_by(&task.service_id);
        let published =
            published.iter().chain(&task.host_ports).filter(|port| port.protocol == TCP);
        let service = ServiceLabels {
            name: &assigned.service_name,
            labels: labels.iter().map(|(label, value)| (label.as_str(), value.as_str())).collect(),
            target_ports: published.map(|port| port.target).collect(),
            ..ServiceLabels::default()
        };
        readiness.expectation = task.expectation.as_deref().cloned().unwrap_or_default();
        readiness.timeout = assigned.config().start_timeout;
        let is_exempt = task.job_iteration.is_some() || readiness.timeout == Some(Duration::ZERO);
        readiness.ports = task_ports(&service, !self.plane.proxy_addresses().is_empty());
        readiness.ports.truncate(if is_exempt { 0 } else { MAX_AWAITED_PORTS });
        readiness.ports.shrink_to_fit();
    }
}

/// Whether a listener is the container's own, and not one that the node has put into its namespace.
pub(crate) fn is_of_container(listener: &Listener) -> bool {
    listener.at.ip() != NAME_SERVER && listener.interface != LOOPBACK
}
