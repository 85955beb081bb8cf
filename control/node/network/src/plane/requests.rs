//! This node's proxy for requests between services. It runs while a container can reach an HTTP port.
use super::Plane;
use crate::{
    incremental::Part,
    input::Input,
    state::NodeState,
    tables::{Endpoints, Requests, callers, requests},
};
use anyhow::{Context as _, Result};
use ipnetwork::Ipv6Network;
use shoal_common::boxed;
use shoal_http::{Launch, Proxy};
use shoal_lb::{HttpPorts, cgroup_root};
use shoal_links::NetNs;
use shoal_routes::{Caller, DESTINATION_NUMBERS, local_address};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    os::{fd::AsFd as _, unix::fs::MetadataExt as _},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::Mutex,
    task::{JoinSet, block_in_place},
    time::timeout,
};

/// How long a table waits for a new process, so that a new container's first connection goes to it.
const START: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct RequestState {
    running: Mutex<Option<Running>>,
    /// The same proxy, for those who cannot wait while it is changed.
    handle: parking_lot::Mutex<Option<Arc<Proxy>>>,
    /// The tokio tasks that keep it running. If they are dropped, the process goes on.
    tasks: parking_lot::Mutex<JoinSet<()>>,
    /// Why connections to HTTP ports are balanced as a whole.
    error: parking_lot::Mutex<Option<String>>,
    /// The cgroups of the processes that this daemon has known. A replaced one still finishes its requests.
    pub(super) cgroups: parking_lot::Mutex<BTreeSet<u64>>,
}

struct Running {
    proxy: Arc<Proxy>,
    /// The process that has the callers.
    pid: Option<u32>,
    /// The cookies of their namespaces, and whether they listen for IPv6, by their ids.
    callers: BTreeMap<String, (u64, bool)>,
    /// The HTTP ports of the whole table, and their networks.
    ports: HttpPorts,
    networks: BTreeSet<String>,
}

impl Running {
    fn has_same_process(&self) -> bool {
        self.pid.is_some() && self.pid == self.proxy.status().borrow().pid
    }
}

impl RequestState {
    pub(super) fn handle(&self) -> Option<Arc<Proxy>> {
        self.handle.lock().clone()
    }

    /// Leaves the process to the next data plane.
    pub(super) fn end(&self) {
        self.tasks.lock().abort_all();
    }
}

impl Plane {
    /// Gives the proxy the applied table and its callers, and sends their connections to it.
    pub(super) async fn balance_requests(&self, part: Option<&Part>) {
        let error =
            self.try_to_balance_requests(part).await.err().map(|error| format!("{error:#}"));
        match &error {
            Some(error) if self.errors.is_new("requests", error) => {
                tracing::error!(
                    "requests between services are not balanced; trying again: {error}"
                );
            }
            Some(_) => {}
            None => self.errors.clear("requests"),
        }
        *self.requests.error.lock() = error;
    }

    /// Why this node balances connections to HTTP ports as a whole, and not their requests.
    pub fn requests_error(&self) -> Option<String> {
        self.requests.error.lock().clone()
    }

    /// The metrics of the proxy between services, in Prometheus's text format.
    #[boxed]
    pub async fn request_metrics(&self) -> Option<String> {
        let proxy = self.requests.handle.lock().clone()?;
        proxy.metrics().await
    }

    /// The ports that a service publishes on all nodes.
    pub fn published_by(&self, service: &str) -> Vec<shoal_model::PublishedPort> {
        let table = Arc::clone(&self.core.read().table);
        let own = table.services.iter().find(|own| own.id == service);
        own.map(|own| own.ports.clone()).unwrap_or_default()
    }

    async fn try_to_balance_requests(&self, part: Option<&Part>) -> Result<()> {
        let Some(launch) = self.mesh_launch() else { return Ok(()) };
        let mut running = self.requests.running.lock().await;
        let Some(input) = self.core.read().applied.clone() else { return Ok(()) };
        let Input { node, local, .. } = &input;
        match (part.filter(|_| self.requests_error().is_none()), &mut *running) {
            (Some(part), None) if part.before.local == *local => return Ok(()),
            (Some(part), Some(running)) if running.has_same_process() => {
                let changed = requests(&part.balanced, node, local, &running.ports);
                running.proxy.change_mesh(changed.mesh).await;
                let callers = callers(&part.balanced, local, &running.networks);
                return self.set_callers(running, callers, local, false).await;
            }
            _ => {}
        }
        let present = self.with_lb(|lb| lb.requests().ports())?;
        let Requests { mesh, ports, networks, callers } =
            requests(&input.balanced(), node, local, &present);
        let kept = present.iter().filter(|(at, _)| ports.contains_key(at));
        let kept: HttpPorts = kept.map(|(at, local)| (*at, *local)).collect();
        self.with_lb(|lb| lb.requests().set_ports(&kept))?;
        if mesh.is_empty() {
            // Ports in the map without a handle are those of an earlier daemon's process.
            let earlier = || (!present.is_empty()).then(|| Proxy::new(launch));
            if let Some(proxy) = running.take().map(|running| running.proxy).or_else(earlier) {
                proxy.set_mesh(mesh).await;
                self.requests.end();
                *self.requests.handle.lock() = None;
                proxy.finish().await;
            }
            return Ok(());
        }
        let is_new = running.is_none();
        if is_new && callers.is_empty() && present.is_empty() {
            return Ok(());
        }
        let running = running.get_or_insert_with(|| self.start_requests(launch));
        running.proxy.set_mesh(mesh).await;
        let mut status = running.proxy.status();
        if is_new {
            let has_begun =
                status.wait_for(|status| status.pid.is_some() || status.error.is_some());
            let _ = timeout(START, has_begun).await;
        }
        let status = status.borrow().clone();
        let pid = status.pid.with_context(|| status.error.unwrap_or("no proxy runs".to_owned()))?;
        if running.pid != Some(pid) {
            let cgroup = cgroup_of(pid).context("find the proxy's cgroup")?;
            self.with_lb(|lb| lb.requests().set_proxy_cgroup(cgroup))?;
            self.requests.cgroups.lock().insert(cgroup);
            running.pid = Some(pid);
            running.callers.clear();
        }
        self.with_lb(|lb| lb.requests().set_ports(&ports))?;
        (running.ports, running.networks) = (ports, networks);
        self.set_callers(running, callers, local, is_new).await
    }

    async fn set_callers(
        &self,
        running: &mut Running,
        callers: Vec<Caller>,
        local: &Endpoints,
        is_new: bool,
    ) -> Result<()> {
        let (count, alive) =
            (running.callers.len(), |id: &String| local.get(id).is_some_and(|e| e.serving));
        running.callers.retain(|id, _| alive(id));
        if is_new || running.callers.len() < count {
            running
                .proxy
                .keep_callers(local.keys().filter(|id| alive(id)).cloned().collect())
                .await;
        }
        let mut outcome = Ok(());
        for caller in callers {
            let name = format!("listen in a container of {}", caller.name);
            outcome = outcome.and(self.add_caller(running, caller, local).await.context(name));
        }
        outcome
    }

    fn start_requests(&self, launch: Launch) -> Running {
        let proxy = Proxy::new(launch);
        let core = Arc::clone(&self.core);
        let (mut status, mut tasks) = (proxy.status(), JoinSet::new());
        tasks.spawn(boxed(Arc::clone(&proxy).run()));
        // Another process needs new listeners.
        tasks.spawn(boxed(async move {
            while status.changed().await.is_ok() {
                core.change(NodeState::request_update);
            }
        }));
        *self.requests.tasks.lock() = tasks;
        *self.requests.handle.lock() = Some(Arc::clone(&proxy));
        Running {
            proxy,
            pid: None,
            callers: BTreeMap::new(),
            ports: HttpPorts::new(),
            networks: BTreeSet::new(),
        }
    }

    async fn add_caller(
        &self,
        running: &mut Running,
        caller: Caller,
        local: &Endpoints,
    ) -> Result<()> {
        let (id, endpoint) = (caller.id.clone(), &local[&caller.id]);
        let wanted = (endpoint.netns_cookie, endpoint.networks.iter().any(|at| at.v6.is_some()));
        if running.callers.get(&id) == Some(&wanted) {
            return Ok(());
        }
        let v6 = match local_address(0, wanted.1) {
            IpAddr::V6(first) => {
                Some(Ipv6Network::new(first, 128 - DESTINATION_NUMBERS.ilog2() as u8)?)
            }
            IpAddr::V4(_) => None,
        };
        let netns = NetNs::open(&endpoint.netns)?;
        let listener = match netns.listen_on_loopback(v6).await {
            // A container may turn IPv6 off.
            Err(_) if v6.is_some() => netns.listen_on_loopback(None).await?,
            listener => listener?,
        };
        let (copy, netns) = (listener.try_clone()?, netns.as_fd().try_clone_to_owned()?);
        running.proxy.add_caller(caller, copy, netns).await?;
        block_in_place(|| {
            self.with_lb(|lb| lb.requests().set_listener(wanted.0, listener.as_fd()))
        })?;
        running.callers.insert(id, wanted);
        Ok(())
    }

    /// Ends the proxy, also one of an earlier daemon.
    pub(super) async fn remove_requests(&self) {
        let running = self.requests.running.lock().await.take().map(|running| running.proxy);
        self.requests.end();
        *self.requests.handle.lock() = None;
        if let Some(proxy) = running.or_else(|| self.mesh_launch().map(Proxy::new)) {
            proxy.stop().await;
        }
    }
}

/// The id of a process's cgroup, which is the inode of its directory.
pub(super) fn cgroup_of(pid: u32) -> Result<u64> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;
    let path = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    Ok(fs::metadata(cgroup_root().context("cgroup v2 is not mounted")?.join(path))?.ino())
}
