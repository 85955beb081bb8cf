//! The daemon's mesh in the form in which workers use it: a plan for each VIP and port.
use super::snapshot::{Member, PoolPlan, Service, Snapshot};
use crate::{
    protocol::Change,
    upstream::{Host, Target},
};
use http::HeaderName;
use shoal_labels::HTTP_PORTS;
use shoal_routes::{Access, Destination, Mesh, MeshService, RequestOptions, Scheme, ServiceTasks};
use std::{
    collections::HashMap,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// For so long at least a destination that has left is remembered, for connections that were made to it
/// and are not accepted yet.
const REMEMBERED: Duration = Duration::from_secs(10);

/// By their numbers.
pub(crate) type Destinations = HashMap<u32, Arc<DestinationPlan>>;

#[derive(Clone)]
pub(crate) struct DestinationPlan {
    pub(crate) at: Destination,
    /// The service itself, and then its canaries.
    pub(crate) branches: Vec<Branch>,
    /// When it left the mesh.
    pub(crate) left: Option<Instant>,
    /// Set once a task has responded in HTTP, or the log has a warning that the port may serve another
    /// protocol. Later plans for the same place share it.
    is_settled: Arc<AtomicBool>,
    /// Set once the log has a warning that the port serves a forward proxy. Shared in the same way.
    is_known_proxy: Arc<AtomicBool>,
}

#[derive(Clone)]
pub(crate) struct Branch {
    pub(crate) service: Arc<Service>,
    pub(crate) pool: Arc<PoolPlan>,
    /// The rules for this port. `None`: all is allowed.
    pub(crate) access: Option<Vec<Access>>,
    /// A canary's share, per cent.
    pub(crate) weight: u8,
    pub(crate) header: Option<(HeaderName, String)>,
}

/// A sign that a port in the mesh does not serve HTTP.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum NoRequest {
    #[error(
        "a caller has connected and sent nothing, so it may be waiting for the server to speak"
    )]
    Silence,
    #[error("a caller has sent data that is not an HTTP request")]
    OtherData,
}

/// What the log and a caller are told when a port in the mesh is used as a forward proxy.
pub(crate) static NO_FORWARD_PROXY: LazyLock<String> = LazyLock::new(|| {
    format!(
        "the service mesh does not carry CONNECT or other requests for a forward proxy. Remove \
         this port from the service's label {HTTP_PORTS}"
    )
});

impl DestinationPlan {
    /// A number may be given to another VIP or port while connections to the earlier one are open.
    pub(crate) fn is_same_place(&self, other: &DestinationPlan) -> bool {
        (self.at.vip, self.at.port, &self.branches[0].service.id)
            == (other.at.vip, other.at.port, &other.branches[0].service.id)
    }

    /// A task has responded in HTTP, so the port belongs in the mesh whatever other callers send.
    pub(crate) fn handle_response(&self) {
        // Reading first keeps the workers from taking the cache line from each other.
        if !self.is_settled.load(Relaxed) {
            self.is_settled.store(true, Relaxed);
        }
    }

    /// A caller has connected and sent no HTTP request. Warns at most once, so no caller can fill the log.
    pub(crate) fn handle_no_request(&self, caller: &str, sign: NoRequest) {
        let service = &self.branches[0].service.name;
        let port = self.at.port;
        if self.is_settled.swap(true, Relaxed) {
            tracing::debug!(?service, port, ?caller, "{sign}");
            return;
        }
        tracing::warn!(
            ?service,
            port,
            ?caller,
            "{sign}. The service mesh carries only cleartext HTTP and gRPC. If this port serves TLS \
             or another protocol, remove it from the service's label {HTTP_PORTS}"
        );
    }

    /// A caller has sent a request that is meant for a forward proxy. Warns at most once. Such a
    /// proxy responds in HTTP, so its responses do not settle this.
    pub(crate) fn handle_proxy_request(&self, caller: &str) {
        let service = &self.branches[0].service.name;
        let port = self.at.port;
        if self.is_known_proxy.swap(true, Relaxed) {
            tracing::debug!(?service, port, ?caller, "{}", *NO_FORWARD_PROXY);
        } else {
            tracing::warn!(?service, port, ?caller, "{}", *NO_FORWARD_PROXY);
        }
    }
}

/// Changes the mesh, and returns its destinations. Those that are the same stay the same objects.
pub(super) fn apply(mesh: &mut Mesh, change: Change<MeshService>, old: &Snapshot) -> Destinations {
    let (changed, now) = (change.keys(), Instant::now());
    change.apply(mesh);
    let mut all = Destinations::new();
    for (id, service) in &*mesh {
        let is_changed = |id| changed.as_ref().is_none_or(|changed| changed.contains(id));
        let is_same = !is_changed(id) && !service.canaries.iter().any(|c| is_changed(&c.service));
        for at in &service.destinations {
            let earlier = old.destinations.get(&at.number).filter(|old| is_same && old.at == *at);
            let new = || Arc::new(plan(mesh, id, at, old));
            all.insert(at.number, earlier.cloned().unwrap_or_else(new));
        }
    }
    for (number, plan) in &old.destinations {
        let left = plan.left.unwrap_or(now);
        if now < left + REMEMBERED {
            let gone = || Arc::new(DestinationPlan { left: Some(left), ..(**plan).clone() });
            all.entry(*number).or_insert_with(gone);
        }
    }
    all
}

fn plan(mesh: &Mesh, id: &str, at: &Destination, old: &Snapshot) -> DestinationPlan {
    let called = &mesh[id];
    let labels = called.labels.iter().map(|(label, value)| (label.as_str(), value.as_str()));
    // A manager of a later version may accept more.
    let warn =
        |error: &String| tracing::warn!(service = ?called.name, %error, "its labels are ignored");
    let options = RequestOptions::read(labels).inspect_err(warn).unwrap_or_default();
    let branch = |id: &str, own: &MeshService| {
        let none = ServiceTasks::default();
        let tasks = own.tasks.get(&at.tasks).unwrap_or(&none);
        let service = Arc::new(Service {
            id: id.to_owned(),
            name: own.name.clone(),
            wakes: tasks.wakes,
            wait_seconds: tasks.wait_seconds,
            options: options.clone(),
        });
        let members = tasks.serving.iter().map(|(task, address)| {
            // A request goes by HTTP/1.1 if it has come so.
            let (host, scheme) = (Host::Task(task.clone(), *address), Scheme::H2c);
            Member {
                target: old.target(Target {
                    host,
                    port: at.port,
                    scheme,
                    skips_verification: false,
                }),
                service: Some(service.clone()),
                preferred_below: if own.preferred.contains(task) { tasks.spill_limit() } else { 0 },
                cookie: String::new(),
                is_withdrawn: false,
                check: None,
            }
        });
        let pool = Arc::new(PoolPlan {
            name: own.name.clone(),
            service: Some(service.clone()),
            members: members.collect(),
            is_changing: tasks.is_changing,
            has_affinity: called.has_affinity || own.has_affinity,
            ..PoolPlan::default()
        });
        let access = own.access.as_ref().map(|rules| {
            let here = rules.iter().filter(|rule| rule.port.is_none_or(|port| port == at.port));
            here.map(Access::normalized).collect()
        });
        Branch { service, pool, access, weight: 0, header: None }
    };
    let canaries = called.canaries.iter().filter_map(|share| {
        let header =
            share.header.clone().and_then(|(name, value)| Some((name.parse().ok()?, value)));
        Some(Branch {
            weight: share.weight,
            header,
            ..branch(&share.service, mesh.get(&share.service)?)
        })
    });
    let branches = [branch(id, called)].into_iter().chain(canaries).collect();
    let mut plan = DestinationPlan {
        at: at.clone(),
        branches,
        left: None,
        is_settled: Arc::default(),
        is_known_proxy: Arc::default(),
    };
    if let Some(earlier) = old.destinations.get(&at.number)
        && earlier.left.is_none()
        && earlier.is_same_place(&plan)
    {
        plan.is_settled = earlier.is_settled.clone();
        plan.is_known_proxy = earlier.is_known_proxy.clone();
    }
    plan
}
