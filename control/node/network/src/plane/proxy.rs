//! This node's HTTP proxy. It runs while the node's table has an address for it, in a network namespace like
//! a container's. Its entry points are published there as host ports once it listens.
use super::{
    Plane,
    veths::{NewEndpoint, Wish},
};
use crate::{
    PortBinding,
    incremental::Part,
    ports::{InUse, TCP},
    tables::{LocalEndpoint, backends, gateway, own_containers},
};
use anyhow::{Context as _, Result, bail};
use ipnetwork::{IpNetwork, Ipv6Network};
use parking_lot::Mutex;
use shoal_common::{boxed, spawn_blocking, tick};
use shoal_dns::NAME_SERVER;
use shoal_http::{Launch, Proxy};
use shoal_links::{Attachment, Links, NetNs, Reach};
use shoal_model::{NetAddresses, TableNetwork, proxy_id};
use shoal_routes::{Entries, Entry, RouteTable, Settings, Traffic};
use std::{
    collections::BTreeSet,
    ffi::OsString,
    net::{IpAddr, Ipv6Addr},
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{broadcast, watch},
    task::JoinSet,
    time::sleep,
};

/// Pause after an error.
const RETRY: Duration = Duration::from_secs(1);
/// Time for the sockets of freed ports to close. Those of IPv6 belong to tokio tasks.
const RELEASE: Duration = Duration::from_millis(50);
/// Reports that wait for a slow reader. It loses older ones.
const MAX_REPORTS: usize = 64;
/// The proxy's address on an ingress network without IPv6, so that it sees clients of IPv6 all the same.
/// No other node knows it.
const OWN_V6: Ipv6Addr = Ipv6Addr::new(0xfd73, 0x686f, 0x616c, 0x80, 0, 0, 0, 2);

/// How this node's proxy is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProxyReport {
    /// Whether the node is to run it. `None` until the node has a table.
    pub is_wanted: Option<bool>,
    /// The ports at which clients reach it.
    pub ports: BTreeSet<u16>,
    /// Why it does not work.
    pub error: Option<String>,
    /// Sentences about fronts that do not fit the settings.
    pub notices: Vec<String>,
}

#[derive(Default)]
pub(crate) struct ProxyState {
    launch: OnceLock<Launch>,
    handle: Mutex<Option<Arc<Proxy>>>,
    /// What the leader has given it. The lock is held while the proxy is told, so that it is told in order.
    entries: tokio::sync::Mutex<Option<Entries>>,
    /// The count of changes at which the present handle got the bans.
    told_bans: Mutex<Option<u64>>,
    report: watch::Sender<ProxyReport>,
    traffic: Reports,
    /// Whether the proxies are to make spans.
    wants_spans: AtomicBool,
}

impl ProxyState {
    pub(super) fn handle(&self) -> Option<Arc<Proxy>> {
        self.handle.lock().clone()
    }
}

/// What this node's proxies count.
struct Reports(broadcast::Sender<Arc<Traffic>>);

impl Default for Reports {
    fn default() -> Reports {
        Reports(broadcast::Sender::new(MAX_REPORTS))
    }
}

/// The proxy's process with its files in a run-time directory, still without its namespace.
pub(crate) fn launch(exec_root: &Path, program: Option<&OsString>) -> Launch {
    Launch {
        program: program.cloned().unwrap_or_default().into(),
        arguments: vec!["http".into(), "serve".into()],
        netns: None,
        socket: exec_root.join("http.sock"),
        log: exec_root.join("http.log"),
        access_log: exec_root.join("http-access.log"),
        spool: None,
        name_server: NAME_SERVER,
        is_mesh: false,
        wants_spans: false,
        uses_bbr: false,
        traffic: None,
    }
}

fn routes(entries: &Entries) -> Option<&(Settings, RouteTable)> {
    entries.values().find_map(|entry| match &**entry {
        Entry::Routes(routes) => Some(&**routes),
        _ => None,
    })
}

impl Plane {
    pub(crate) fn set_proxy_launch(&self, launch: Launch) {
        self.proxy.launch.get_or_init(|| launch);
    }

    fn reporting_launch(&self) -> Option<Launch> {
        Some(Launch {
            wants_spans: self.proxy.wants_spans.load(Ordering::Relaxed),
            traffic: Some(self.proxy.traffic.0.clone()),
            ..self.proxy.launch.get()?.clone()
        })
    }

    /// How the proxy for requests between services is started. `None` without a cluster.
    pub(super) fn mesh_launch(&self) -> Option<Launch> {
        let launch = self.reporting_launch()?;
        let (socket, log) =
            (launch.socket.with_file_name("mesh.sock"), launch.log.with_file_name("mesh.log"));
        Some(Launch { is_mesh: true, socket, log, ..launch })
    }

    /// How this node's proxy is.
    pub fn proxy_report(&self) -> watch::Receiver<ProxyReport> {
        self.proxy.report.subscribe()
    }

    /// What this node's proxies count from now on. Each reports every second while it has traffic, and at
    /// once when a request begins to wait for a service without tasks.
    pub fn traffic(&self) -> broadcast::Receiver<Arc<Traffic>> {
        self.proxy.traffic.0.subscribe()
    }

    /// Makes the reports have spans. Call it before the proxies run.
    pub fn ask_for_spans(&self) {
        self.proxy.wants_spans.store(true, Ordering::Relaxed);
    }

    /// The metrics of this node's proxy, in Prometheus's text format.
    #[boxed]
    pub async fn proxy_metrics(&self) -> Option<String> {
        let proxy = self.proxy.handle.lock().clone()?;
        proxy.metrics().await
    }

    /// Whether any node runs the proxy for routes.
    pub fn has_proxies(&self) -> bool {
        !self.core.read().node.proxies.addresses.is_empty()
    }

    /// Addresses of the proxies that may have connections to this node's tasks.
    pub fn proxy_addresses(&self) -> Vec<IpAddr> {
        let desired = self.core.read();
        let all = desired.table.services.iter().filter(|service| service.is_proxy());
        let serving = all.flat_map(|proxy| &proxy.tasks).flat_map(|task| &task.networks);
        serving.map(|at| at.v4.into()).filter(|at| !desired.lost_addresses.contains(at)).collect()
    }

    /// Gives the proxy its routes and certificates, and returns when they are in force.
    #[boxed]
    pub async fn set_proxy_entries(&self, entries: Entries) {
        let mut known = self.proxy.entries.lock().await;
        let address = |entries: &Entries| routes(entries).map(std::ptr::from_ref);
        let has_other_routes = known.as_ref().map(address) != Some(address(&entries));
        if has_other_routes {
            let checked = routes(&entries).into_iter().flat_map(|(_, all)| all.checked_services());
            self.follow_route_checks(checked.cloned().collect());
        }
        let entries = known.insert(entries);
        let proxy = self.proxy.handle.lock().clone();
        if let Some(proxy) = proxy {
            self.tell_bans(&proxy, entries).await;
            if has_other_routes {
                self.tell_tasks(&proxy, entries).await;
            }
            proxy.set_entries(entries.clone()).await;
        }
    }

    /// Gives the proxy the tasks of the applied table, or of its changed part.
    pub(super) async fn give_backends(&self, part: Option<&Part>) {
        let Some(proxy) = self.proxy.handle.lock().clone() else { return };
        let Some(entries) = &*self.proxy.entries.lock().await else { return };
        let Some((part, (_, routes))) = part.zip(routes(entries)) else {
            return self.tell_tasks(&proxy, entries).await;
        };
        let (networks, input) = (part.routed(&routes.networks), &part.after);
        let mut changed = backends(&networks, &part.balanced, &input.node, &input.local);
        own_containers(&mut changed, routes, &input.node, &input.local);
        proxy.change_backends(changed).await;
    }

    async fn tell_tasks(&self, proxy: &Proxy, entries: &Entries) {
        let Some(input) = self.core.read().applied.clone() else { return };
        let none = RouteTable::default();
        let routes = routes(entries).map_or(&none, |(_, routes)| routes);
        let mut all = backends(&routes.networks, &input.balanced(), &input.node, &input.local);
        own_containers(&mut all, routes, &input.node, &input.local);
        proxy.set_backends(all).await;
    }

    /// Behind a front the kernel does not see the visitors, so the proxy applies the bans.
    async fn tell_bans(&self, proxy: &Proxy, entries: &Entries) {
        let (bans, count) = (Arc::clone(&self.bans), Some(*self.bans.changes().borrow()));
        let is_needed = routes(entries).is_some_and(|(settings, _)| settings.has_fronts())
            && *self.proxy.told_bans.lock() != count;
        if is_needed && let Ok(ends) = spawn_blocking(move || bans.ends()).await {
            proxy.set_bans(ends).await;
            *self.proxy.told_bans.lock() = count;
        }
    }

    async fn give_bans(&self) {
        let Some(proxy) = self.proxy.handle.lock().clone() else { return };
        if let Some(entries) = &*self.proxy.entries.lock().await {
            self.tell_bans(&proxy, entries).await;
        }
    }

    /// Tasks on internal networks have no default route, by which others answer the proxies.
    /// `done` has the indexes of the veths that have got a route.
    pub(super) async fn route_to_proxies(&self, done: &mut BTreeSet<u32>) {
        let lacking: Vec<(LocalEndpoint, Attachment, IpNetwork)> = {
            let desired = self.core.read();
            let Some(ingress) = desired.table.networks.iter().find(|n| n.ingress) else { return };
            done.retain(|ifindex| desired.local.values().any(|e| e.ifindex == *ifindex));
            let closed = desired.local.values().filter(|endpoint| {
                endpoint.outside.iter().all(IpAddr::is_ipv6)
                    && !done.contains(&endpoint.ifindex)
                    && endpoint.networks.iter().all(|at| at.network_id != ingress.id)
            });
            let routes = closed.filter_map(|endpoint| {
                let reached = &desired.node.proxies.networks;
                let at = endpoint.networks.iter().find(|at| reached.contains(&at.network_id))?;
                let network = desired.table.networks.iter().find(|n| n.id == at.network_id)?;
                let by = attachment(at.v4.into(), network.subnet.into());
                Some((endpoint.clone(), by, ingress.subnet.into()))
            });
            routes.collect()
        };
        for (endpoint, by, to) in lacking {
            let added = async {
                Links::route_from(&NetNs::open(&endpoint.netns)?, endpoint.veth_ifname(), &by, to)
                    .await
            };
            match added.await {
                Ok(()) => drop(done.insert(endpoint.ifindex)),
                Err(error) => tracing::warn!(%error, "a task cannot respond to the HTTP proxy"),
            }
        }
    }

    /// Runs the proxy whenever the table has an address for it. Never returns. If it is cancelled, the
    /// proxy goes on.
    #[boxed]
    pub async fn run_proxy(self: Arc<Self>) {
        let (mut applied, mut process) = (self.applied(), JoinSet::new());
        let (mut reserved, mut bans) = (Vec::new(), self.bans.changes());
        loop {
            let has_table = *applied.borrow_and_update() > 0;
            let wanted = self.proxy_address();
            let outcome = match &wanted {
                _ if !has_table => Ok(()),
                Some((ingress, at)) => {
                    self.keep_proxy(ingress, at, &mut process, &mut reserved).await
                }
                None => {
                    process.shutdown().await;
                    reserved.clear();
                    self.remove_proxy().await;
                    Ok(())
                }
            };
            let mut status = self.proxy.handle.lock().as_ref().map(|proxy| proxy.status());
            let of_process = status.as_ref().and_then(|status| status.borrow().error.clone());
            let error = outcome.err().map(|error| format!("{error:#}")).or(of_process);
            match &error {
                Some(error) if self.errors.is_new("proxy", error) => {
                    tracing::error!("the HTTP proxy does not work; trying again: {error}");
                }
                Some(_) => {}
                None => self.errors.clear("proxy"),
            }
            let ports = self.ports_of(&self.proxy_id()).iter().map(|port| port.published).collect();
            let is_listening = status.as_ref().is_some_and(|status| status.borrow().pid.is_some());
            let report = ProxyReport {
                is_wanted: has_table.then_some(wanted.is_some()),
                ports: if is_listening { ports } else { BTreeSet::new() },
                error,
                notices: status.iter().flat_map(|status| status.borrow().notices.clone()).collect(),
            };
            self.proxy.report.send_if_modified(|known| std::mem::replace(known, report) != *known);
            let process_changed = async { status.as_mut()?.changed().await.ok() };
            tokio::select! {
                _ = applied.changed() => {}
                _ = bans.changed() => self.give_bans().await,
                Some(()) = process_changed => {}
                () = tick(RETRY), if wanted.is_some() => {}
            }
        }
    }

    fn proxy_id(&self) -> String {
        proxy_id(&self.core.read().node.node_id)
    }

    fn proxy_address(&self) -> Option<(TableNetwork, NetAddresses)> {
        let id = self.proxy_id();
        let table = Arc::clone(&self.core.read().table);
        let proxy = table.services.get(&id)?;
        let at = proxy.tasks.first()?.networks.first()?;
        let ingress = table.networks.get(&at.network_id)?;
        // Other aliases are no reason to replace the process.
        let (v6, aliases) = (at.v6.or(Some(OWN_V6)), Vec::new());
        Some((ingress.clone(), NetAddresses { v6, aliases, ..at.clone() }))
    }

    /// Makes what is missing of namespace, process and published ports.
    async fn keep_proxy(
        &self,
        ingress: &TableNetwork,
        at: &NetAddresses,
        process: &mut JoinSet<()>,
        reserved: &mut Vec<PortBinding>,
    ) -> Result<()> {
        let id = self.proxy_id();
        let is_cut_off = self.core.read().why_cut_off(&id).is_some();
        if is_cut_off || self.addresses_of(&id) != std::slice::from_ref(at) {
            process.shutdown().await;
            reserved.clear();
            self.remove_proxy().await;
            let mtu = self.mtu().await;
            let wish = Wish { networks: Vec::new(), mac: None, kept_netns: None, mtu };
            self.attach_container(&id, wish, |_| Ok(endpoint(ingress, at))).await?;
        }
        if process.is_empty() {
            let launch = self.reporting_launch().context("this data plane is not a cluster's")?;
            let proxy = Proxy::new(Launch { netns: self.netns_of(&id), ..launch });
            let entries = self.proxy.entries.lock().await;
            *self.proxy.handle.lock() = Some(Arc::clone(&proxy));
            *self.proxy.told_bans.lock() = None;
            if let Some(entries) = &*entries {
                self.tell_bans(&proxy, entries).await;
                self.tell_tasks(&proxy, entries).await;
                proxy.set_entries(entries.clone()).await;
            }
            process.spawn(boxed(proxy.run()));
        }
        let listening =
            self.proxy.handle.lock().as_ref().map(|proxy| proxy.status().borrow().ports.clone());
        // While a process is replaced, its ports stay.
        let Some(listening) = listening.filter(|ports| !ports.is_empty()) else { return Ok(()) };
        let binding =
            |port| PortBinding { protocol: TCP, target: port, host_ip: None, published: port };
        let ports: Vec<PortBinding> = listening.into_iter().map(binding).collect();
        if ports != *reserved {
            self.publish_proxy(&id, ports, reserved).await?;
        }
        Ok(())
    }

    /// Publishes the proxy's ports. Those of the service that it replaces are reserved when that is gone.
    async fn publish_proxy(
        &self,
        id: &str,
        ports: Vec<PortBinding>,
        reserved: &mut Vec<PortBinding>,
    ) -> Result<()> {
        reserved.clear();
        if !self.ports_of(id).is_empty() {
            self.ports.lock().release(id);
            sleep(RELEASE).await;
        }
        let replaces = self
            .proxy
            .entries
            .lock()
            .await
            .as_ref()
            .and_then(|all| routes(all)?.0.replaces.clone());
        match self.reserve_ports(id, &ports, true) {
            Ok(_) => reserved.clone_from(&ports),
            Err(error)
                if error
                    .downcast_ref()
                    .is_some_and(|used| self.is_of(replaces.as_deref(), used)) => {}
            Err(error) => {
                let Some(InUse { key: (_, port), holder, .. }) = error.downcast_ref() else {
                    return Err(error);
                };
                bail!(
                    "port {port}/tcp is in use by {}",
                    holder.as_deref().unwrap_or("a server of the host")
                );
            }
        }
        let present = self.core.read().local.get(id).cloned().context("it was removed")?;
        if present.ports != ports {
            self.replace(id, LocalEndpoint { ports, ..present })?;
            self.wait_until_applied().await?;
        }
        Ok(())
    }

    /// Whether a task of this service has the port.
    fn is_of(&self, service: Option<&str>, used: &InUse) -> bool {
        let desired = self.core.read();
        let has_it = |task: &str| {
            let ports = desired.local.get(task).into_iter().flat_map(|endpoint| &endpoint.ports);
            ports.map(|port| (port.protocol, port.published)).any(|key| key == used.key)
        };
        let replaced = desired.table.services.iter().find(|s| Some(s.id.as_str()) == service);
        match replaced {
            Some(replaced) => replaced.tasks.iter().any(|task| has_it(&task.id)),
            // It is removed, and its task is still stopping.
            None => {
                service.is_some()
                    && desired.local.iter().any(|(task, endpoint)| {
                        endpoint.container.is_none() && !shoal_model::is_proxy(task) && has_it(task)
                    })
            }
        }
    }

    /// Ends the proxy, also one of an earlier daemon, and removes its namespace.
    pub(super) async fn remove_proxy(&self) {
        let handle = self.proxy.handle.lock().take();
        // A node that leaves while it is locked does not know its own id.
        let id = self.core.read().local.keys().find(|id| shoal_model::is_proxy(id)).cloned();
        let Some(id) = id else { return };
        if let Some(proxy) = handle.or_else(|| self.proxy.launch.get().cloned().map(Proxy::new)) {
            proxy.stop().await;
        }
        self.detach(&id).await;
    }
}

fn attachment(address: IpAddr, subnet: IpNetwork) -> Attachment {
    Attachment {
        address,
        subnet,
        gateway: gateway(subnet),
        default_route: true,
        reach: Reach::Gateway,
    }
}

fn endpoint(ingress: &TableNetwork, at: &NetAddresses) -> NewEndpoint {
    let own = Ipv6Network::new(OWN_V6, 64).and_then(|own| Ipv6Network::new(own.network(), 64)).ok();
    let v6 =
        at.v6.zip(ingress.subnet6.or(own)).map(|(v6, subnet)| attachment(v6.into(), subnet.into()));
    NewEndpoint {
        mac: None,
        networks: vec![at.clone()],
        attachments: [attachment(at.v4.into(), ingress.subnet.into())]
            .into_iter()
            .chain(v6)
            .collect(),
        ports: Vec::new(),
        max_mtu: None,
        resolvers: Vec::new(),
        container: None,
        children: Vec::new(),
        kept_netns: None,
    }
}
