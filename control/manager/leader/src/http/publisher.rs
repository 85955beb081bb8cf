//! The task that follows the state: it makes the routes, reads the certificates' records, and gives nodes
//! the proxy.
use super::{
    Http, containers,
    news::{News, json},
    placement::{self, LINGER, Reached},
    services::Sources,
    stored::{self, CERTIFICATES, CONTAINERS, SETTINGS},
};
use crate::edit;
use shoal_common::spawn_blocking;
use shoal_model::{Dependency, ObjectKind, State};
use shoal_proxy_certificates::{Inputs, OWN_LABEL, Record, default_entry};
use shoal_routes::{Entry, RouteTable, Settings};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Pause after a refused change of nodes.
const RETRY: Duration = Duration::from_millis(200);

/// What must be read again.
#[derive(Clone, Copy, Default)]
struct Stale {
    routes: bool,
    /// Secrets, and the records as a whole.
    secrets: bool,
    nodes: bool,
}

struct Publisher {
    http: Arc<Http>,
    /// Version of the state that was read last.
    state_version: u64,
    sources: Option<Arc<Sources>>,
    routes: Option<Arc<(Settings, RouteTable)>>,
    own: BTreeMap<String, Arc<Record>>,
    inputs: Option<Arc<Inputs>>,
    reached: Reached,
    news: News,
}

pub(crate) async fn run(http: Arc<Http>, stop: CancellationToken) {
    let publisher = Publisher {
        reached: http.store.read(Reached::of),
        http,
        state_version: 0,
        sources: None,
        routes: None,
        own: BTreeMap::new(),
        inputs: None,
        news: News::default(),
    };
    stop.run_until_cancelled(publisher.run()).await;
}

impl Publisher {
    async fn run(mut self) {
        let store = self.http.store.clone();
        let (mut versions, mut look_again) = (store.watch(), Instant::now());
        loop {
            versions.borrow_and_update();
            let mut stale = store.read(|state| self.read(state));
            if stale.routes {
                self.make_routes().await;
            }
            if Instant::now() >= look_again {
                (stale.nodes, look_again) = (true, Instant::now() + LINGER / 4);
                // A failure has the same result as none.
                let _ = edit::in_batches(&store, store.read(placement::retries)).await;
            }
            if stale.routes || stale.secrets || stale.nodes {
                let inputs = store.read(|state| self.inputs(state));
                if inputs.as_ref() != self.inputs.as_deref() {
                    self.inputs = inputs.map(Arc::new);
                }
            }
            self.publish();
            if (stale.routes || stale.nodes) && !self.place().await {
                look_again = Instant::now() + RETRY;
            }
            let rest = look_again.saturating_duration_since(Instant::now());
            if let Ok(Err(_)) = timeout(rest, versions.changed()).await {
                return;
            }
        }
    }

    /// Copies what has changed since the last call.
    fn read(&mut self, state: &State) -> Stale {
        let since = std::mem::replace(&mut self.state_version, state.version);
        let mut stale = Stale::default();
        match state.touched_since(since).filter(|_| since != 0) {
            None => stale = Stale { routes: true, secrets: true, nodes: true },
            Some(touched) => {
                for (kind, id) in
                    BTreeSet::from_iter(touched.filter(|(kind, _)| *kind != ObjectKind::Task))
                {
                    if let Some(key) = CERTIFICATES.touched(state, kind, id) {
                        self.news.record(key, CERTIFICATES.bytes(state, key));
                        continue;
                    }
                    match kind {
                        ObjectKind::Service => {
                            stale.routes |=
                                self.sources.as_ref().is_some_and(|s| !s.knows(state, id));
                        }
                        ObjectKind::Network => (stale.routes, stale.nodes) = (true, true),
                        ObjectKind::Config => stale.routes = true,
                        ObjectKind::Secret => stale.secrets = true,
                        ObjectKind::Record => {
                            stale.secrets |= SETTINGS.touched(state, kind, id).is_some();
                            stale.nodes |= CONTAINERS.touched(state, kind, id).is_some();
                        }
                        ObjectKind::Node => stale.nodes = true,
                        ObjectKind::Cluster | ObjectKind::Task => {}
                    }
                }
            }
        }
        if stale.secrets || stale.nodes {
            stale.routes |= self.sources.as_ref().is_some_and(|s| !s.knows_containers(state));
        }
        if stale.secrets {
            self.read_records(state);
            self.read_secrets(state, since);
        }
        if stale.routes || stale.secrets {
            let settings = stored::settings(state);
            if stale.routes || settings.as_ref() != self.settings() {
                let sources = settings.map(|settings| Arc::new(Sources::of(state, settings)));
                stale.routes = sources != self.sources;
                self.sources = sources;
            }
        }
        stale
    }

    fn settings(&self) -> Option<&Settings> {
        self.sources.as_ref().map(|sources| &sources.settings)
    }

    /// Compares all records with the published ones.
    fn read_records(&mut self, state: &State) {
        let known = Arc::clone(&self.http.published.borrow().records);
        let all = BTreeMap::from_iter(CERTIFICATES.all(state));
        for key in known.keys().filter(|key| !all.contains_key(key.as_str())) {
            self.news.record(key, None);
        }
        for (key, content) in all {
            if known.get(key).is_none_or(|known| known.as_slice() != content) {
                self.news.record(key, Some(content));
            }
        }
    }

    /// Only secrets that have changed after the version `since` are copied.
    fn read_secrets(&mut self, state: &State, since: u64) {
        let default = stored::settings(state).and_then(|all| all.default_certificate);
        let served = state.secrets.values().filter(|secret| {
            secret.labels.get(OWN_LABEL).is_some_and(|on| shoal_labels::word(on) != "false")
                || default.as_ref() == Some(&secret.name)
        });
        let copy = |secret: &Dependency| match self.own.get(&secret.name) {
            Some(known) if secret.meta.version <= since => Arc::clone(known),
            _ => Arc::new(stored::content(secret)),
        };
        self.own = served.map(|secret| (secret.name.clone(), copy(secret))).collect();
        let content = default.and_then(|name| self.own.get(&name));
        self.news.default_certificate(content.and_then(|pem| default_entry(pem).ok()));
    }

    async fn make_routes(&mut self) {
        let sources = self.sources.clone();
        let made = spawn_blocking(move || {
            let routes = sources.map(|sources| (sources.settings.clone(), sources.routes()))?;
            Some((json(&Entry::Routes(Box::new(routes.clone()))), Arc::new(routes)))
        });
        match made.await {
            Ok(made) => {
                let (entry, routes) = made.unzip();
                self.news.routes(entry);
                self.routes = routes;
            }
            Err(error) => tracing::error!(%error, "the HTTP proxy keeps its routes"),
        }
    }

    fn publish(&mut self) {
        let (news, mut version) = (std::mem::take(&mut self.news), 0);
        // The records come first. Without them the certificates' task would order all anew.
        self.http.published.send_modify(|published| {
            news.apply(published);
            published.state_version = self.state_version;
            (published.routes, published.inputs) = (self.routes.clone(), self.inputs.clone());
            version = published.version;
        });
        let address = |inputs: &Option<Arc<Inputs>>| inputs.as_ref().map(Arc::as_ptr);
        self.http.inputs.send_if_modified(|known| {
            address(&std::mem::replace(known, self.inputs.clone())) != address(known)
        });
        self.http.version.send_if_modified(|known| std::mem::replace(known, version) != version);
    }

    fn inputs(&self, state: &State) -> Option<Inputs> {
        let (settings, table) = &**self.routes.as_ref()?;
        let nodes = state.nodes.values().filter(|node| placement::has_proxy(node));
        let addresses = nodes.flat_map(|node| {
            [node.status.addr.parse().ok(), node.overlay.endpoint.map(|endpoint| endpoint.ip())]
        });
        Some(Inputs {
            settings: settings.clone(),
            wanted: table.certificates.clone(),
            own: self.own.clone(),
            node_addresses: BTreeSet::from_iter(addresses.flatten()).into_iter().collect(),
        })
    }

    /// Returns whether the nodes are as they should be.
    async fn place(&mut self) -> bool {
        let (store, routes) = (&self.http.store, self.routes.clone());
        let needed = routes.iter().flat_map(|routes| routes.1.networks.values()).collect();
        store.read(|state| {
            self.reached.update(state, &needed, Instant::now());
            let has_proxy = |id: &String| state.nodes.get(id).is_some_and(placement::has_proxy);
            self.http.reports.lock().retain(|id, _| has_proxy(id));
        });
        let settings = routes.as_ref().map(|routes| &routes.0);
        let table = routes.as_ref().map(|routes| &routes.1);
        edit::all(store, |state| self.reached.changes(state, settings)).await.is_ok()
            && edit::all(store, |state| containers::changes(state, table)).await.is_ok()
    }
}
