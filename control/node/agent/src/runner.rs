//! Runs one task, from its assignment to its end, in one tokio task.
//!
//! ```text
//! Accepted → Preparing → Ready → Starting → Running → Complete | Failed
//!                │            │  until it  │
//!                │            │  can serve └─ ordered to stop ──→ Shutdown
//!                └─ Rejected ─┘
//! ```
//! A container that becomes unhealthy is stopped, and its task is `Failed`.
//!
//! The runner is cancelled when the daemon ends. Its container keeps running, and the next daemon's
//! runner adopts it.
mod anonymous;
mod attended;
mod ending;
mod handover;
mod hooks;
mod host_paths;
mod image_progress;
mod kept_files;
mod lost_volumes;
mod offline;
mod project_files;
mod resolvers;
mod serving;
mod shared_network;
mod volumes;

pub(crate) use serving::is_of_container;

pub(crate) use shared_network::NetworkOwners;

use crate::{
    checks::CheckedTask,
    container::{NodeContext, container_spec, node_network_of, task_of},
    failure::Failure,
    files::{Payloads, needs_files},
    grants,
    images::Images,
    inventory::describe_volumes,
    owner_watch::OwnerWatch,
    reports::Reports,
    session::SessionState,
    starts::{Start, Starts},
};
use shoal_common::{short_id, shortened};
use shoal_container_spec::expand_log_tag;
use shoal_containers::{
    ContainerInfo, ContainerState, ExitStatus, HOST_NETNS, Health, HealthStatus, Runtime, new_id,
};
use shoal_model::{
    AssignedTask, ContainerStatus, Content, FailureCause, NODE_RESTARTED, NodeAssignment,
    NodeDescription, NodeNetwork, TaskState, TaskStatus, Timestamp,
};
use shoal_network::Plane;
use std::{
    collections::BTreeSet,
    fs,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::{sync::watch, time::timeout};

/// How long a task waits for its stop order if one of its secrets or configs is gone. Both changes
/// are in one assignment, but this node applies them one after the other.
const STOP_ORDER_TIMEOUT: Duration = Duration::from_secs(1);

/// What the assignment requires for a task.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Order {
    /// Run the assigned task.
    Assigned(Box<AssignedTask>),
    /// The task is no longer assigned. Remove its container and its network.
    Remove,
}

/// Shared by all runners.
pub(crate) struct RunnerContext {
    pub(crate) dialer: shoal_identity::Dialer,
    pub(crate) node_id: String,
    pub(crate) certificate: watch::Receiver<Arc<shoal_identity::NodeCertificate>>,
    pub(crate) description: NodeDescription,
    /// The description that the managers get. It changes with the node's volumes.
    pub(crate) reported: watch::Sender<NodeDescription>,
    /// The assigned tasks that are not ordered to stop.
    pub(crate) wanted: parking_lot::Mutex<BTreeSet<String>>,
    /// The assigned tasks whose service still exists.
    pub(crate) with_service: parking_lot::Mutex<BTreeSet<String>>,
    pub(crate) network_owners: parking_lot::Mutex<NetworkOwners>,
    pub(crate) owner_watch: OwnerWatch,
    /// Secrets and configs of this node's tasks. `None` until a manager has sent them, unless
    /// they were [saved](crate::saved_secrets).
    pub(crate) payloads: watch::Sender<Option<Payloads>>,
    pub(crate) runtime: Runtime,
    pub(crate) images: Images,
    pub(crate) plane: Arc<Plane>,
    pub(crate) reports: Reports,
    pub(crate) session: watch::Receiver<SessionState>,
    pub(crate) starts: Arc<Starts>,
    /// Tasks that are in no node's load balancer, see [`RunnerContext::release`]. Bounded by the
    /// number of assigned tasks.
    pub(crate) released: watch::Sender<BTreeSet<String>>,
}

/// Why a runner stops its task.
enum Stop {
    /// The manager ordered it.
    Requested,
    /// The health check failed.
    Unhealthy,
    /// The task whose network it shares has ended, or is being replaced.
    NetworkLost,
    /// The task has ended without an error.
    Complete,
    /// The task could not be prepared.
    Rejected(Failure),
    /// The task could not be started, or has ended with an error.
    Failed(Failure),
    /// The manager knows that the task had ended before the daemon restarted. Only its container is
    /// kept.
    AlreadyEnded,
}

/// Runs a task until its order is [`Order::Remove`] and its container and network are removed.
pub(crate) async fn run(
    context: Arc<RunnerContext>,
    task: String,
    mut orders: watch::Receiver<Order>,
) {
    let mut container = context.container_of(&task).await;
    let host_paths = context.follow_host_paths(orders.clone());
    let outcome = tokio::select! {
        outcome = context.run_and_restart(&task, &mut orders, &mut container) => outcome,
        never = host_paths => match never {},
    };
    match outcome {
        Err(stop) => context.end_task(&task, stop, &mut orders, container.as_deref()).await,
        // The task has ended, but an earlier daemon ended before it had detached the container.
        Ok(()) if context.plane.netns_of(&task).is_some() => {
            context.stop(container.as_deref()).await;
            context.plane.detach(&task).await;
        }
        Ok(()) => {}
    }
    let _ = orders.wait_for(|order| *order == Order::Remove).await;
    context.remove(&task, container.as_deref()).await;
}

impl RunnerContext {
    /// Records that the manager permits the stop signal for these tasks.
    pub(crate) fn release(&self, tasks: Vec<String>) {
        self.released.send_modify(|released| released.extend(tasks));
    }

    /// Drops the permissions and old records of tasks that are no longer assigned.
    pub(crate) fn forget_unassigned(&self, assignment: &NodeAssignment) {
        let assigned: BTreeSet<&str> =
            assignment.tasks.iter().map(|t| t.task.id.as_str()).collect();
        self.starts.trim(&assigned);
        self.released.send_if_modified(|released| {
            released.retain(|task| assigned.contains(task.as_str()));
            false // no task waits for a removal
        });
    }

    /// The id of a task's container, found by its label.
    async fn container_of(&self, task: &str) -> Option<String> {
        let all = self.runtime.list();
        let own = all.into_iter().find(|c| task_of(c) == Some(task));
        own.map(|c| c.id)
    }

    async fn run_task(
        &self,
        task: &str,
        orders: &mut watch::Receiver<Order>,
        container: &mut Option<String>,
    ) -> Result<(), Stop> {
        let Order::Assigned(mut assigned) = orders.borrow().clone() else { return Ok(()) };
        let before = self.reports.get(task).map_or(assigned.task.status.state, |s| s.state);
        tracing::debug!(task, service = assigned.service_name, state = ?before, "received a task");
        self.note_earlier_data(&assigned.task, container.as_deref()).await;
        if before.is_terminal() {
            // The manager may have been restored from a backup of a time at which the task ran.
            self.reports.resume(task, &assigned.task.status);
            return Ok(()); // it has ended; only its container is kept
        }
        let existing = match container.as_deref() {
            Some(id) => self.runtime.inspect(id).ok(),
            None => None,
        };
        let is_unstarted = existing.as_ref().map(|c| c.state == ContainerState::Created);
        let may_have_run = match self.starts.get(task) {
            Some(Start::Complete) => return Err(Stop::Complete),
            Some(Start::EarlierBoot) => true,
            Some(Start::ThisBoot) => is_unstarted != Some(true),
            // Earlier versions keep no record.
            None => is_unstarted == Some(false),
        };
        let has_rebooted = self.starts.get(task) == Some(Start::EarlierBoot);
        let resumed = existing.filter(|c| c.state != ContainerState::Created && !has_rebooted);
        let id = match resumed {
            Some(info)
                if self.plane.netns_of(task).is_some()
                    || node_network_of(&assigned.task.spec).is_some() =>
            {
                info.id
            }
            _ if before >= TaskState::Starting || may_have_run => {
                if before < TaskState::Starting {
                    check_stop(orders)?;
                }
                // A running container without its network is stopped.
                self.stop(container.as_deref()).await;
                // The earlier daemon may have ended before a manager got its report. An end by a
                // signal or without an error may be due to the host's shutdown.
                let exit = container.as_deref().and_then(|id| self.exit_of(id));
                if let Some(exit) = exit.filter(|exit| exit.oom || (1..128).contains(&exit.code)) {
                    return Err(ended(Ok(exit)));
                }
                return Err(Stop::Failed(Failure::new(
                    FailureCause::NodeRestarted,
                    NODE_RESTARTED,
                )));
            }
            _ => {
                self.record(task, None).await?;
                self.start_container(&mut assigned, orders, container).await?
            }
        };
        self.supervise(&assigned, &id, orders, before).await
    }

    /// Replaces the task's container with a new one, starts that and returns its id.
    async fn start_container(
        &self,
        assigned: &mut AssignedTask,
        orders: &mut watch::Receiver<Order>,
        container: &mut Option<String>,
    ) -> Result<String, Stop> {
        let task = &assigned.task.id.clone();
        self.set_files_aside(assigned, container.as_deref()).await?;
        self.remove_container(container.take().as_deref()).await;
        check_stop(orders)?;
        self.report(task, TaskState::Accepted, "accepted", None, None);
        let id = self.prepare(assigned, orders, container).await?;
        // The managers keep only the last container for its files, even if that never starts.
        let has_files = self.take_files(assigned, &id).await?;
        self.report(task, TaskState::Ready, "prepared", None, None);
        self.wait_for_start(orders).await?;
        self.join_network(assigned, &id, orders).await?;
        let named = self.volumes_of(&id)?;
        self.wait_for_data(task, &named, orders).await?;
        self.wait_for_volumes(&id, orders).await?;
        self.note_data(&assigned.task, named).await?;
        self.seed_volumes(assigned, orders).await?;
        self.wait_for_client(assigned, &id, orders).await?;
        // The predecessor may have run until now.
        if !has_files {
            self.take_files(assigned, &id).await?;
        }
        self.record(task, Some(Start::ThisBoot)).await?;
        // Clients look into a container that is not healthy yet.
        let created = self.status_of(task, &id).await;
        let message = hooks::starting_message(&assigned.task);
        self.report(task, TaskState::Starting, message, None, created);
        // A successor waits for this container only from that report on.
        check_stop(orders)?;
        self.runtime
            .start(&id)
            .await
            .map_err(|e| failed(format!("starting container failed: {e}")))?;
        Ok(id)
    }

    /// Runs the checks of a started container until its task has to end.
    async fn supervise(
        &self,
        assigned: &AssignedTask,
        id: &str,
        orders: &mut watch::Receiver<Order>,
        before: TaskState,
    ) -> Result<(), Stop> {
        let checked = CheckedTask { context: self, assigned, container: id };
        let checks = checked.run(orders.clone());
        tokio::select! {
            biased;
            end = self.follow(assigned, id, orders, before) => end,
            never = checks => match never {},
            () = self.network_lost(assigned, id) => Err(Stop::NetworkLost),
            error = self.plane.interface_lost(&assigned.task.id) => {
                self.stop(Some(id)).await;
                Err(failed(format!("its network interface cannot be restored: {error}")))
            }
            never = self.follow_first_writes(&assigned.task.id, id) => match never {},
            never = self.follow_resolvers(&assigned.task.spec, id) => match never {},
            never = self.plane.follow_ipv4_servers(&assigned.task.id) => match never {},
        }
    }

    /// Follows a started container until its task has to end.
    async fn follow(
        &self,
        assigned: &AssignedTask,
        id: &str,
        orders: &mut watch::Receiver<Order>,
        before: TaskState,
    ) -> Result<(), Stop> {
        let task = &assigned.task.id;
        // A container that ran before the daemon restarted stays `Running` until its next probes
        // have made it unhealthy.
        if before < TaskState::Running {
            self.run_post_start(&assigned.task, id, orders).await?;
            self.wait_until_healthy(assigned, id, orders).await?;
        }
        let ports = self.follow_ports(task, id, orders.clone(), before == TaskState::Running);
        let ports = async {
            let checked = CheckedTask { context: self, assigned, container: id };
            if before < TaskState::Running
                && let Err(failure) = checked.wait_until_ready().await
            {
                return failure;
            }
            ports.await
        };
        let failure = tokio::select! {
            biased;
            failure = ports => failure,
            health = self.wait_for_health(task, id, orders, HealthStatus::Unhealthy) => {
                return health.and(Err(Stop::Unhealthy));
            }
        };
        self.stop(Some(id)).await;
        Err(Stop::Failed(failure))
    }

    /// What the exit of a container means if somebody else than its runner may have stopped it.
    fn judge_exit(&self, id: &str, order: &Order, stop: Stop) -> Stop {
        let Order::Assigned(assigned) = order else { return stop };
        let may_finish = assigned.config().may_finish;
        match stop {
            _ if self.is_stopped_sharer(id) => Stop::NetworkLost,
            // Servers exit with 0 on their stop signal, and have to come back.
            Stop::Complete if may_finish && self.runtime.was_stopped(id) => {
                failed("the container was stopped on its node".to_owned())
            }
            _ => stop,
        }
    }

    async fn record(&self, task: &str, start: Option<Start>) -> Result<(), Stop> {
        let recorded = self.starts.set(task, start).await;
        recorded.map_err(|error| failed(format!("cannot record the task's start: {error}")))
    }

    /// Waits until a container has the health `wanted`. Without a health check it is always
    /// healthy. Fails if the container ends or becomes unhealthy, or the task is ordered to stop.
    async fn wait_for_health(
        &self,
        task: &str,
        id: &str,
        orders: &mut watch::Receiver<Order>,
        wanted: HealthStatus,
    ) -> Result<(), Stop> {
        let checked = self.runtime.inspect(id).is_ok_and(|c| c.health_check.is_some());
        if !checked && wanted == HealthStatus::Healthy {
            return Ok(());
        }
        let health = self.runtime.health(id).map_err(|e| failed(e.to_string()))?;
        let status = health_reached(health, wanted);
        tokio::select! {
            biased;
            exit = self.runtime.wait(id) => {
                self.plane.retire(task);
                Err(self.judge_exit(id, &orders.borrow(), ended(exit.map_err(|e| e.to_string()))))
            }
            () = stop_requested(orders) => Err(Stop::Requested),
            status = status => if status == wanted { Ok(()) } else { Err(Stop::Unhealthy) },
        }
    }

    async fn prepare(
        &self,
        assigned: &mut AssignedTask,
        orders: &mut watch::Receiver<Order>,
        container: &mut Option<String>,
    ) -> Result<String, Stop> {
        let task = &assigned.task;
        self.report(&task.id, TaskState::Preparing, "preparing", None, None);
        let rejected = |reason: String| Stop::Rejected(reason.into());
        let image = self.image_for(assigned, orders).await?;
        tracing::debug!(task = task.id, image, "the task's image is ready");
        self.fetch_project_files(assigned, orders).await?;
        let payloads = self.payloads_for(assigned, orders).await?;
        self.wait_for_handover(assigned, orders).await?;
        handover::wait_for_addresses(assigned, orders).await?;
        let task = &assigned.task;
        let mtu = self.plane.mtu().await;
        let netns = match node_network_of(&task.spec) {
            Some(NodeNetwork::Host) => Some(HOST_NETNS.into()),
            Some(_) => None,
            None => {
                let node_local = self.plane.node_local_requests(assigned);
                let node_local = node_local.map_err(|e| rejected(e.to_string()))?;
                let netns = self.plane.attach(assigned, node_local, mtu).await;
                Some(netns.map_err(|e| Stop::Rejected(Failure::of_attachment(&e)))?)
            }
        };
        let id = new_id();
        let (node_id, description) = (self.node_id.as_str(), &self.description);
        let addresses = self.plane.addresses_of(&task.id);
        let (payloads, addresses, host) = (&payloads, &addresses[..], &self.plane.host_gateway());
        // If the host has no such file, the container gets an empty one.
        let host_resolv_conf = &fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let defaults = self.runtime.defaults();
        let node = NodeContext {
            node_id,
            description,
            payloads,
            addresses,
            host,
            host_resolv_conf,
            defaults,
        };
        let mut spec = container_spec(assigned, id.clone(), node, netns).map_err(rejected)?;
        grants::give(&self.runtime, &task.spec, &mut spec).map_err(rejected)?;
        let expanded = expand_log_tag(&mut spec, &self.runtime, &description.hostname).await;
        expanded.map_err(|error| rejected(error.to_string()))?;
        spec.networks.extend(self.plane.node_local_networks(&task.id));
        spec.image = image;
        self.mount_originals(assigned, &mut spec).await;
        project_files::mount_by_id(&mut spec);
        self.keep_anonymous_volumes(assigned, &mut spec).await.map_err(Stop::Rejected)?;
        let named = lost_volumes::named_volumes(&spec.mounts);
        self.wait_for_data(&task.id, &named, orders).await?;
        self.runtime.create(spec).await.map_err(|e| rejected(e.to_string()))?;
        *container = Some(id.clone());
        tracing::debug!(
            task = task.id,
            container = id,
            addresses = ?Vec::from_iter(addresses.iter().map(|network| network.v4)),
            mtu,
            "created the task's container"
        );
        // The managers must know of a new volume before they hear of its container.
        self.reported.send_if_modified(|node| describe_volumes(self.runtime.volumes(), node));
        Ok(id)
    }

    /// Makes the task's image available, unless the task is ordered to stop meanwhile.
    async fn image_for(
        &self,
        assigned: &AssignedTask,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<String, Stop> {
        let mut updates = orders.clone();
        let auth = async move {
            // Credentials are never on disk. After a restart of the daemon a manager sends them
            // again.
            let _ = updates
                .wait_for(|order| registry_auth(order).is_none_or(|a| !a.bytes().is_empty()))
                .await;
            registry_auth(&updates.borrow()).cloned()
        };
        tokio::select! {
            () = stop_requested(orders) => Err(Stop::Requested),
            provided = self.images.provide(assigned, auth) => {
                self.end_image_progress(&assigned.task.id);
                provided.map_err(Stop::Rejected)
            }
            never = self.report_image_progress(assigned) => match never {},
        }
    }

    /// Secrets and configs of the task. Unless they are on disk, after a restart of the daemon
    /// the task waits until a manager has sent them again.
    async fn payloads_for(
        &self,
        assigned: &AssignedTask,
        orders: &mut watch::Receiver<Order>,
    ) -> Result<Payloads, Stop> {
        if !needs_files(&assigned.task.spec) {
            return Ok(Payloads::default());
        }
        let mut received = self.payloads.subscribe();
        let complete = async {
            let has_all = |p: &Option<Payloads>| {
                p.as_ref().is_some_and(|payloads| payloads.check(&assigned.task.spec).is_ok())
            };
            // Cannot fail: `self` holds the sender.
            let _ = received.wait_for(Option::is_some).await;
            let _ = timeout(STOP_ORDER_TIMEOUT, received.wait_for(has_all)).await;
        };
        tokio::select! {
            () = stop_requested(orders) => return Err(Stop::Requested),
            () = complete => {}
        }
        check_stop(orders)?;
        // Managers do not send the secrets and configs of an ended task.
        if matches!(&*orders.borrow(), Order::Assigned(a) if a.task.status.state.is_terminal()) {
            return Err(Stop::AlreadyEnded);
        }
        let payloads = self.payloads.borrow().clone().unwrap_or_default();
        let missing = |text| Stop::Rejected(Failure::new(FailureCause::DependencyMissing, text));
        payloads.check(&assigned.task.spec).map_err(missing)?;
        Ok(payloads)
    }

    /// Waits until the task may start. A successor is prepared before its restart delay is over.
    async fn wait_for_start(&self, orders: &mut watch::Receiver<Order>) -> Result<(), Stop> {
        let wanted = |order: &Order| match order {
            Order::Assigned(a) => a.task.desired >= TaskState::Running,
            Order::Remove => true,
        };
        let _ = orders.wait_for(wanted).await;
        check_stop(orders)
    }

    fn runs(&self, container: &str) -> bool {
        self.runtime.inspect(container).is_ok_and(|c| c.state == ContainerState::Running)
    }

    /// How the process of a container has ended, if its shim has seen that.
    fn exit_of(&self, container: &str) -> Option<ExitStatus> {
        match self.runtime.inspect(container).ok()?.state {
            ContainerState::Exited(exit) if exit.error.is_none() => Some(exit),
            _ => None,
        }
    }

    async fn status_of(&self, task: &str, id: &str) -> Option<ContainerStatus> {
        let info: ContainerInfo = self.runtime.inspect(id).ok()?;
        let exit_code = match &info.state {
            ContainerState::Exited(exit) => Some(i64::from(exit.code)),
            _ => None,
        };
        let pid = i64::from(info.pid.unwrap_or(0));
        let (ports, networks) = match exit_code {
            None => (self.plane.ports_of(task), self.plane.node_local_addresses(task)),
            Some(_) => (Vec::new(), Vec::new()),
        };
        let is_told = |name: &String| exit_code.is_none() && name != short_id(&info.id);
        let hostname = info.spec.hostname.clone().filter(is_told).unwrap_or_default();
        let known = self.reports.get(task).and_then(|status| status.container);
        Some(ContainerStatus {
            anonymous_volumes: anonymous::paths(&info),
            written_volumes: self.reports.written_volumes(task),
            obeys_lease: info.spec.storage_lease.is_some(),
            id: info.id,
            hostname,
            pid,
            exit_code,
            unhealthy: false,
            readiness: None,
            served: known.map(|container| container.served).unwrap_or_default(),
            ports,
            networks,
        })
    }

    fn report(
        &self,
        task: &str,
        state: TaskState,
        message: &str,
        failure: Option<Failure>,
        container: Option<ContainerStatus>,
    ) {
        let mut container = container.or_else(|| self.reports.get(task).and_then(|s| s.container));
        if let Some(container) = &mut container {
            container.readiness = self.readiness_of(task).filter(|_| state == TaskState::Running);
        }
        let (message, cause) = (message.to_owned(), failure.as_ref().map(|failure| failure.cause));
        let err = failure.map(|failure| shortened(&failure.text)).unwrap_or_default();
        // The container may have ended while no daemon ran.
        let ended = container.as_ref().filter(|_| state.is_terminal());
        let exit = ended.and_then(|container| self.exit_of(&container.id));
        let since = exit.map_or_else(now, |exit| SystemTime::from(exit.finished_at).into());
        self.reports.report(task, TaskStatus { state, since, message, err, cause, container });
    }
}

/// The result of an ended container.
fn ended(exit: Result<ExitStatus, String>) -> Stop {
    match exit {
        Ok(exit) if exit.code == 0 => Stop::Complete,
        Ok(exit) => Stop::Failed(Failure::of_exit(exit)),
        Err(reason) => failed(reason),
    }
}

/// Waits until the container's health is `wanted` or unhealthy, and returns it.
async fn health_reached(
    mut health: watch::Receiver<Option<Health>>,
    wanted: HealthStatus,
) -> HealthStatus {
    let is = |h: &Option<Health>| {
        let status = h.as_ref().map(|h| h.status);
        status.filter(|s| *s == wanted || *s == HealthStatus::Unhealthy)
    };
    let status = health.wait_for(|h| is(h).is_some()).await.ok().and_then(|h| is(&h));
    match status {
        Some(status) => status,
        // The container is gone. The caller also waits for its end and handles that.
        None => std::future::pending().await,
    }
}

fn failed(reason: String) -> Stop {
    Stop::Failed(reason.into())
}

fn registry_auth(order: &Order) -> Option<&Content> {
    match order {
        Order::Assigned(assigned) => assigned.registry_auth.as_ref(),
        Order::Remove => None,
    }
}

fn is_stop_order(order: &Order) -> bool {
    match order {
        Order::Assigned(a) => a.task.desired > TaskState::Running,
        Order::Remove => true,
    }
}

fn check_stop(orders: &watch::Receiver<Order>) -> Result<(), Stop> {
    if is_stop_order(&orders.borrow()) { Err(Stop::Requested) } else { Ok(()) }
}

async fn stop_requested(orders: &mut watch::Receiver<Order>) {
    // An error means that the daemon ends. No order follows then.
    if orders.wait_for(is_stop_order).await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn now() -> Timestamp {
    SystemTime::now().into()
}
