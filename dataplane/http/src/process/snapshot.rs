//! The daemon's entries and backends in the form in which workers use them. A snapshot never
//! changes, and shares with the one before it all that has state and is the same.
use super::{
    certificates::{Certificates, Keyring, Unusable},
    destinations::{self, Destinations},
    health::{Check, Health},
    limiters::Limiters,
    targets::Targets,
};
use crate::{
    cores::{
        bans::{BanEnds, Bans},
        notices::Notices,
    },
    protocol::Change,
    steps::Step,
    upstream::{Host, Target},
};
use http::{HeaderName, HeaderValue};
use ipnetwork::IpNetwork;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use shoal_routes::{
    Backends, Cookie, Entries, Entry, Fronts, Matcher, Mesh, MeshService, Middleware, Pool,
    RequestOptions, RouteTable, Router, Scheme, Server, ServiceTasks, Settings, Share, TaskCheck,
    TcpRouter, TcpTls,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Instant,
};

pub(crate) struct Snapshot {
    pub(crate) routes: Arc<Routes>,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) bans: Arc<Bans>,
    pub(crate) pools: Vec<Arc<PoolPlan>>,
    pub(crate) destinations: Destinations,
    /// Those of all pools, and of the destinations that have not left.
    pub(crate) targets: Targets,
    /// The ids of their services.
    pub(crate) services: HashSet<String>,
    pub(crate) limiters: Limiters,
    /// By the ids of the services that have one.
    pub(crate) gaps: HashMap<String, Gap>,
    /// See [`ServiceTasks::silent`].
    pub(crate) silent: HashSet<String>,
}

/// A time in which a service has tasks, but all of them stop or start.
pub(crate) struct Gap {
    pub(crate) since: Instant,
    /// See [`ServiceTasks::has_successor`].
    pub(crate) has_successor: bool,
}

impl Snapshot {
    /// The same object as its own, if it has this target.
    pub(super) fn target(&self, target: Target) -> Arc<Target> {
        self.targets.get(&target).cloned().unwrap_or_else(|| Arc::new(target))
    }
}

/// A service whose tasks get requests.
pub(crate) struct Service {
    pub(crate) id: String,
    pub(crate) name: String,
    /// Whether a request makes a task start if there is none.
    pub(crate) wakes: bool,
    /// See [`ServiceTasks::wait_seconds`].
    pub(crate) wait_seconds: Option<u8>,
    pub(crate) options: RequestOptions,
}

pub(crate) struct Routes {
    pub(crate) entry_points: BTreeMap<u16, Arc<EntryPoint>>,
    pub(crate) matcher: Matcher,
    pub(crate) routers: Vec<Route>,
    pub(crate) tcp_routers: Vec<TcpRouter>,
    /// Indices into [`Snapshot::pools`].
    pub(crate) pools: HashMap<String, usize>,
    /// Those of all routers.
    pub(crate) names: HashSet<(String, String)>,
    pub(crate) has_access_log: bool,
    /// Those of all entry points, with the senders of the PROXY protocol.
    pub(crate) fronts: Fronts,
    /// They end with these routes, since the next ones may have the remedy.
    pub(crate) notices: Mutex<Notices>,
    needs_tls13: BTreeMap<String, bool>,
}

impl Routes {
    /// Whether a handshake for this name must be of TLS 1.3.
    pub(crate) fn needs_tls13(&self, name: &str) -> bool {
        let all = &self.needs_tls13;
        let wildcard = || all.get(&format!("*{}", &name[name.find('.')?..]));
        !all.is_empty() && all.get(name).or_else(wildcard).or_else(|| all.get("*")) == Some(&true)
    }
}

pub(crate) struct EntryPoint {
    pub(crate) name: String,
    pub(crate) trusted: Vec<IpNetwork>,
    pub(crate) is_tcp_only: bool,
    pub(crate) has_tcp_with_tls: bool,
    pub(crate) refuse_encoded: Option<String>,
    pub(crate) has_raw_paths: bool,
    pub(crate) fronts: Fronts,
    pub(crate) proxy_protocol: Vec<IpNetwork>,
    /// Whether one of its routers sends the PROXY protocol.
    pub(crate) names_clients: bool,
}

pub(crate) struct Route {
    /// Of router and pool.
    pub(crate) names: (String, String),
    /// `None` if it has none.
    pub(crate) steps: Option<Arc<[Arc<Step>]>>,
    pub(crate) pool: Option<usize>,
    pub(crate) is_closed: bool,
    /// Whether it comes from Shoal's own labels, and so need not do as Traefik does.
    pub(crate) is_own: bool,
    pub(crate) has_raw_paths: bool,
    /// The headers of a request that its middlewares set.
    pub(crate) set_headers: Vec<HeaderName>,
}

#[derive(Default)]
pub(crate) struct PoolPlan {
    pub(crate) name: String,
    /// The first of those whose tasks it has. Its requests count for that one.
    pub(crate) service: Option<Arc<Service>>,
    /// Whether all requests of a caller go to one member.
    pub(crate) has_affinity: bool,
    pub(crate) members: Vec<Member>,
    pub(crate) is_changing: bool,
    pub(crate) scheme: Scheme,
    pub(crate) replaces_host: bool,
    pub(crate) own_host: Option<HeaderValue>,
    pub(crate) sticky: Option<Cookie>,
    pub(crate) proxy_protocol: Option<u8>,
    /// For a pool of routes: its service's canaries, with the indices of their pools.
    pub(crate) canaries: Vec<(Share, usize)>,
    /// Whether it is a canary's. It then has the name of the pool whose requests it shares.
    pub(crate) is_canary: bool,
}

#[derive(Clone)]
pub(crate) struct Member {
    pub(crate) target: Arc<Target>,
    /// `None` if it is no task.
    pub(crate) service: Option<Arc<Service>>,
    /// It comes first while it has fewer open requests than this. 0 if it is not preferred.
    pub(crate) preferred_below: u32,
    /// The value of the cookie that names it, which is the same on all nodes and tells no address.
    pub(crate) cookie: String,
    /// Whether it fails the pool's check on its own node.
    pub(crate) is_withdrawn: bool,
    /// The proxy's own check, if no node reports a result.
    pub(crate) check: Option<Arc<Check>>,
}

impl Member {
    pub(crate) fn health(&self) -> Health {
        if self.is_withdrawn {
            return Health::Failing;
        }
        self.check.as_ref().map_or(Health::Good, |check| check.health())
    }
}

impl PoolPlan {
    /// `Set-Cookie` for a client that this member has served, unless it has that cookie.
    pub(crate) fn cookie_for(&self, member: usize, sent: Option<&[u8]>) -> Option<HeaderValue> {
        let (Cookie { name, attributes }, value) =
            (self.sticky.as_ref()?, &self.members[member].cookie);
        (sent != Some(value.as_bytes()))
            .then(|| crate::cores::headers::value(&format!("{name}={value}{attributes}")).ok())?
    }
}

/// The steps by their middlewares as text. That of a rate limit also names its router.
type Steps = HashMap<String, Option<Arc<Step>>>;

pub(crate) struct Builder {
    entries: Entries,
    /// Until they are known, requests wait.
    backends: Option<Backends>,
    mesh: Mesh,
    bans: BanEnds,
    keyring: Keyring,
    steps: Steps,
    snapshot: Arc<Snapshot>,
}

impl Builder {
    pub(crate) fn new() -> Result<Builder, Unusable> {
        let (mut keyring, entries, mut steps) = (Keyring::new()?, Entries::new(), Steps::new());
        let snapshot = Arc::new(Snapshot {
            routes: Arc::new(routes(&Settings::default(), &RouteTable::default(), &mut steps)),
            certificates: Arc::new(keyring.certificates(&entries)),
            bans: Arc::default(),
            pools: Vec::new(),
            destinations: Destinations::new(),
            targets: Targets::default(),
            services: HashSet::new(),
            limiters: Limiters::default(),
            gaps: HashMap::new(),
            silent: HashSet::new(),
        });
        Ok(Builder {
            entries,
            backends: None,
            mesh: Mesh::new(),
            bans: BanEnds::new(),
            keyring,
            steps,
            snapshot,
        })
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.clone()
    }

    pub(super) fn has_settings(&self) -> bool {
        routes_entry(&self.entries).is_some()
    }

    pub(crate) fn apply(
        &mut self,
        entries: Option<Change<Arc<Entry>>>,
        backends: Option<Change<ServiceTasks>>,
        mesh: Option<Change<MeshService>>,
        bans: Option<Change<u64>>,
    ) {
        let (old, before) = (self.snapshot(), self.entries.clone());
        let changed = backends.as_ref().map_or(Some(BTreeSet::new()), Change::keys);
        if let Some(change) = entries {
            change.apply(&mut self.entries);
        }
        if let Some(change) = backends {
            change.apply(self.backends.get_or_insert_default());
        }
        let is_other = |(_, entry): &(&String, &Arc<Entry>)| !matches!(***entry, Entry::Routes(_));
        let certificates =
            if before.iter().filter(is_other).eq(self.entries.iter().filter(is_other)) {
                old.certificates.clone()
            } else {
                Arc::new(self.keyring.certificates(&self.entries))
            };
        let (present, none) = (routes_entry(&self.entries), Default::default());
        let (settings, table) = present.unwrap_or(&none);
        let routes =
            if routes_entry(&before).map(std::ptr::from_ref) == present.map(std::ptr::from_ref) {
                old.routes.clone()
            } else {
                Arc::new(routes(settings, table, &mut self.steps))
            };
        let changed = changed.filter(|_| Arc::ptr_eq(&routes, &old.routes));
        let pools = self.pools(settings, table, changed.as_ref());
        let destinations = match mesh {
            Some(change) => destinations::apply(&mut self.mesh, change, &old),
            None => old.destinations.clone(),
        };
        let present = destinations.values().filter(|plan| plan.left.is_none());
        let all = present.flat_map(|plan| &plan.branches).map(|branch| &branch.pool).chain(&pools);
        let targets = old.targets.with_pools(all.clone());
        let services = all.flat_map(|pool| &pool.service);
        let limiters = old.limiters.with_services(services.clone());
        let services = services.map(|own| own.id.clone()).collect();
        let bans = bans.map_or(old.bans.clone(), |change| {
            change.apply(&mut self.bans);
            Arc::new(Bans::new(&self.bans))
        });
        self.snapshot = Arc::new(Snapshot {
            routes,
            certificates,
            bans,
            pools,
            destinations,
            targets,
            services,
            limiters,
            gaps: self.gaps(),
            silent: self.silent(),
        });
    }

    fn silent(&self) -> HashSet<String> {
        let of_mesh = self.mesh.values().flat_map(|own| own.tasks.values());
        let all = self.backends.iter().flat_map(BTreeMap::values).chain(of_mesh);
        all.flat_map(|tasks| tasks.silent.iter().cloned()).collect()
    }

    fn gaps(&self) -> HashMap<String, Gap> {
        let unserved = self
            .mesh
            .iter()
            .filter(|(_, own)| own.tasks.values().all(|tasks| tasks.serving.is_empty()));
        let of_mesh = unserved.filter_map(|(id, own)| Some((id, own.tasks.values().next()?)));
        let all = self.backends.iter().flatten().chain(of_mesh);
        // A service without a name is not in the node's table, so nothing is known of its tasks.
        let all = all.filter(|(_, tasks)| {
            tasks.is_changing
                && !tasks.is_withdrawn
                && tasks.serving.is_empty()
                && !tasks.name.is_empty()
        });
        let gaps = all.map(|(id, tasks)| {
            let since = self.snapshot.gaps.get(id).map_or_else(Instant::now, |gap| gap.since);
            (id.clone(), Gap { since, has_successor: tasks.has_successor })
        });
        gaps.collect()
    }

    /// Those of the table in its order, and then those of canaries. `changed` has the services with other
    /// tasks, if the routes are the same.
    fn pools(
        &self,
        settings: &Settings,
        table: &RouteTable,
        changed: Option<&BTreeSet<String>>,
    ) -> Vec<Arc<PoolPlan>> {
        let (mut pools, mut of_canaries) = (Vec::new(), Vec::new());
        for (name, pool) in &table.pools {
            let is_same = |server: &Server| match server {
                Server::Tasks { service, .. } => changed.is_some_and(|ids| !ids.contains(service)),
                Server::Outside { .. } => true,
            };
            if let Some(old) = changed.and(self.snapshot.pools.get(pools.len()))
                && old.canaries.is_empty()
                && pool.servers.iter().all(is_same)
            {
                pools.push(Arc::clone(old));
                continue;
            }
            let mut plan = self.plan(name, pool, settings, table);
            if let [Server::Tasks { service, port }] = &pool.servers[..] {
                let tasks = self.backends.as_ref().and_then(|backends| backends.get(service));
                for share in tasks.iter().flat_map(|tasks| &tasks.canaries) {
                    let servers =
                        vec![Server::Tasks { service: share.service.clone(), port: *port }];
                    let own = self.plan(name, &Pool { servers, ..pool.clone() }, settings, table);
                    plan.canaries.push((share.clone(), table.pools.len() + of_canaries.len()));
                    let has_affinity = plan.has_affinity || own.has_affinity;
                    of_canaries.push(Arc::new(PoolPlan { is_canary: true, has_affinity, ..own }));
                }
            }
            pools.push(Arc::new(plan));
        }
        pools.append(&mut of_canaries);
        pools
    }

    fn plan(&self, name: &str, pool: &Pool, settings: &Settings, table: &RouteTable) -> PoolPlan {
        let (mut hosts, mut is_changing, mut first) = (Vec::new(), false, None);
        let mut preferred: HashMap<&str, u32> = HashMap::new();
        let mut has_affinity = false;
        let mut reported: HashMap<(&str, u16), bool> = HashMap::new();
        for server in &pool.servers {
            match server {
                Server::Outside { host, port } => {
                    hosts.push((Host::Outside(host.clone()), *port, None))
                }
                Server::Tasks { service, port } => {
                    let tasks = self.backends.as_ref().map(|backends| backends.get(service));
                    is_changing |= tasks.is_none_or(|t| t.is_some_and(|tasks| tasks.is_changing));
                    let Some(tasks) = tasks.flatten() else { continue };
                    has_affinity |= tasks.has_affinity;
                    if let Some(check) = pool.health_check.clone() {
                        let id = TaskCheck { port: *port, scheme: pool.scheme, check }.id();
                        reported.extend(tasks.checked.iter().filter_map(|(task, results)| {
                            Some(((task.as_str(), *port), *results.get(&id)?))
                        }));
                    }
                    let service = Arc::new(Service {
                        id: service.clone(),
                        name: tasks.name.clone(),
                        wakes: tasks.wakes,
                        wait_seconds: tasks.wait_seconds,
                        options: table.options.get(service).cloned().unwrap_or_default(),
                    });
                    preferred.extend(
                        tasks.preferred.iter().map(|id| (id.as_str(), tasks.spill_limit())),
                    );
                    let serving = tasks.serving.iter().map(|(id, at)| Host::Task(id.clone(), *at));
                    hosts.extend(serving.map(|host| (host, *port, Some(service.clone()))));
                    first.get_or_insert(service);
                }
            }
        }
        let old = &self.snapshot;
        let same = old.routes.pools.get(name);
        let canaries = same.iter().flat_map(|at| &old.pools[**at].canaries).map(|(_, at)| at);
        let earlier = same.into_iter().chain(canaries).flat_map(|at| &old.pools[*at].members);
        let checks: HashMap<_, _> =
            earlier.filter_map(|m| Some((&m.target, m.check.as_ref()?))).collect();
        let members = hosts.into_iter().map(|(host, port, service)| {
            let preferred_below = match &host {
                Host::Task(id, _) => preferred.get(id.as_str()).copied().unwrap_or(0),
                Host::Outside(_) => 0,
            };
            let passes = match &host {
                Host::Task(id, _) => reported.get(&(id.as_str(), port)).copied(),
                Host::Outside(_) => None,
            };
            let cookie = pool.sticky.as_ref().map(|_| cookie(&host, port)).unwrap_or_default();
            let skips_verification = pool.skips_verify.unwrap_or(settings.insecure_skip_verify)
                && pool.scheme == Scheme::Https;
            let target = old.target(Target { host, port, scheme: pool.scheme, skips_verification });
            let wanted = pool.health_check.as_ref().filter(|_| passes.is_none());
            let check = wanted.map(|wanted| match checks.get(&target) {
                Some(check) if check.wanted == *wanted => Arc::clone(check),
                _ => Arc::new(Check::new(wanted.clone(), &target)),
            });
            Member {
                target,
                service,
                preferred_below,
                cookie,
                is_withdrawn: passes == Some(false),
                check,
            }
        });
        PoolPlan {
            name: name.to_owned(),
            service: first,
            has_affinity,
            members: members.collect(),
            is_changing,
            scheme: pool.scheme,
            replaces_host: pool.replaces_host,
            own_host: pool.own_host.as_ref().and_then(|host| host.parse().ok()),
            sticky: pool.sticky.clone(),
            proxy_protocol: pool.proxy_protocol,
            ..PoolPlan::default()
        }
    }
}

fn routes_entry(entries: &Entries) -> Option<&(Settings, RouteTable)> {
    entries
        .values()
        .find_map(|entry| if let Entry::Routes(both) = &**entry { Some(&**both) } else { None })
}

fn cookie(host: &Host, port: u16) -> String {
    let (Host::Task(name, _) | Host::Outside(name)) = host;
    let hash = digest(&SHA256, format!("{name}:{port}").as_bytes());
    hash.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn routes(settings: &Settings, table: &RouteTable, steps: &mut Steps) -> Routes {
    let matcher = Matcher::new(table);
    let pools: HashMap<_, _> = table.pools.keys().cloned().zip(0..).collect();
    let mut earlier = std::mem::take(steps);
    let mut step = |router: &Router, (name, middleware): &(String, Middleware)| {
        let owner =
            matches!(middleware, Middleware::RateLimit { .. }).then_some((&router.name, name));
        let make = |key: &String| {
            earlier.remove(key).unwrap_or_else(|| {
                let warn = |error: &Unusable| tracing::warn!(?name, %error, "a middleware cannot be used, so its routers are closed");
                Step::new(middleware).inspect_err(warn).ok().map(Arc::new)
            })
        };
        steps.entry(format!("{owner:?} {middleware:?}")).or_insert_with_key(make).clone()
    };
    let routers = table.routers.iter().map(|router| {
        let own: Option<Arc<[_]>> = router.middlewares.iter().map(|m| step(router, m)).collect();
        let pool = router.pool.as_ref().and_then(|name| pools.get(name).copied());
        Route {
            names: (router.name.clone(), router.pool.clone().unwrap_or_default()),
            is_closed: router.closed.is_some()
                || own.is_none()
                || pool.is_some() != router.pool.is_some(),
            is_own: router.is_own(),
            has_raw_paths: router.has_raw_paths(),
            set_headers: router.set_headers().filter_map(|name| name.parse().ok()).collect(),
            steps: own.filter(|own| !own.is_empty()),
            pool,
        }
    });
    let routers: Vec<_> = routers.collect();
    let entry_points = settings.entry_points.iter().map(|(name, own)| {
        let has_tls =
            |router: &TcpRouter| router.tls != TcpTls::None && router.entry_points.contains(name);
        let for_tcp = table.tcp_routers.iter().filter(|router| router.entry_points.contains(name));
        let mut tcp_pools = for_tcp.filter_map(|router| table.pools.get(router.pool.as_ref()?));
        let entry_point = EntryPoint {
            name: name.clone(),
            trusted: own.trusted.clone(),
            is_tcp_only: matcher.is_tcp_only(name),
            has_tcp_with_tls: table.tcp_routers.iter().any(has_tls),
            refuse_encoded: own.refuse_encoded.clone(),
            has_raw_paths: own.raw_paths,
            fronts: Fronts::new(&own.trusted),
            proxy_protocol: own.proxy_protocol.clone().unwrap_or_default(),
            names_clients: tcp_pools.any(|pool| pool.proxy_protocol.is_some()),
        };
        (own.port, Arc::new(entry_point))
    });
    let points = settings.entry_points.values();
    let fronts = points.flat_map(|own| own.proxy_protocol.iter().flatten().chain(&own.trusted));
    Routes {
        entry_points: entry_points.collect(),
        matcher,
        names: routers.iter().map(|router| router.names.clone()).collect(),
        routers,
        tcp_routers: table.tcp_routers.clone(),
        pools,
        has_access_log: settings.access_log,
        fronts: Fronts::new(&Vec::from_iter(fronts.copied())),
        notices: Mutex::default(),
        needs_tls13: table.needs_tls13.clone(),
    }
}
