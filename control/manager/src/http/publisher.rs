//! The task that follows the state: it makes the routes, reads the certificates' records, and gives nodes
//! the proxy.
use super::{
    Http, Published, containers,
    placement::{self, LINGER, Reached},
    services::Sources,
    stored,
};
use crate::edit;
use shoal_certificates::{Inputs, OWN_LABEL, Record};
use shoal_common::spawn_blocking;
use shoal_model::{Dependency, ObjectKind, State};
use shoal_routes::{Entry, Settings};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Key of the entry with settings and routes. The keys of other entries have a number.
const ROUTES: &str = "routes";
/// Stands for the default certificate among the keys of records.
const DEFAULT: &str = "default";
/// Pause after a refused change of nodes.
const RETRY: Duration = Duration::from_millis(200);

/// What must be read again.
#[derive(Clone, Copy, Default)]
struct Stale {
    routes: bool,
    secrets: bool,
    nodes: bool,
}

struct Publisher {
    http: Arc<Http>,
    sources: Option<Arc<Sources>>,
    /// The entries of each record, by its key.
    entries: BTreeMap<String, Vec<Arc<Record>>>,
    routes: Option<Arc<Record>>,
    own: BTreeMap<String, Arc<Record>>,
    reached: Reached,
    next: Published,
}

pub(crate) async fn run(http: Arc<Http>, stop: CancellationToken) {
    // After a panic the versions go on.
    let version = *http.version.borrow();
    let publisher = Publisher {
        reached: http.store.read(Reached::of),
        next: Published { version, ..Published::default() },
        http,
        sources: None,
        entries: BTreeMap::new(),
        routes: None,
        own: BTreeMap::new(),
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
            if stale.routes || stale.secrets {
                self.list_entries();
            }
            if Instant::now() >= look_again {
                (stale.nodes, look_again) = (true, Instant::now() + LINGER / 4);
                // A failure has the same result as none.
                let _ = edit::in_batches(&store, store.read(placement::retries)).await;
            }
            if stale.routes || stale.secrets || stale.nodes {
                self.next.inputs = store.read(|state| self.inputs(state)).map(Arc::new);
            }
            // The records come first. Without them the certificates' task would order all anew.
            self.http.published.send_replace(self.next.clone());
            let inputs = self.next.inputs.clone();
            self.http.inputs.send_if_modified(|known| std::mem::replace(known, inputs) != *known);
            let version = self.next.version;
            self.http
                .version
                .send_if_modified(|known| std::mem::replace(known, version) != version);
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
        let since = std::mem::replace(&mut self.next.state_version, state.version);
        let mut stale = Stale::default();
        match state.touched_since(since).filter(|_| since != 0) {
            None => stale = Stale { routes: true, secrets: true, nodes: true },
            Some(touched) => {
                for (kind, id) in
                    BTreeSet::from_iter(touched.filter(|(kind, _)| *kind != ObjectKind::Task))
                {
                    match kind {
                        ObjectKind::Service => {
                            stale.routes |=
                                self.sources.as_ref().is_some_and(|s| !s.knows(state, id));
                        }
                        ObjectKind::Network => (stale.routes, stale.nodes) = (true, true),
                        ObjectKind::Config => stale.routes = true,
                        ObjectKind::Secret => stale.secrets = true,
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

    /// Only secrets that have changed after the version `since` are copied and parsed.
    fn read_secrets(&mut self, state: &State, since: u64) {
        let (mut records, mut entries, mut own) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let copy = |secret: &Dependency, known: Option<&Arc<Record>>| match known {
            Some(known) if secret.meta.version <= since => Arc::clone(known),
            _ => Arc::new(stored::content(secret)),
        };
        for secret in state.secrets.values() {
            if let Some(key) = secret.name.strip_prefix(stored::RECORDS) {
                let record = copy(secret, self.next.records.get(key));
                let known = self.entries.remove(key).filter(|_| secret.meta.version <= since);
                let parse = || shoal_certificates::entries(&record).iter().map(json).collect();
                entries.insert(key.to_owned(), known.unwrap_or_else(parse));
                records.insert(key.to_owned(), record);
            } else if secret
                .labels
                .get(OWN_LABEL)
                .is_some_and(|on| shoal_labels::word(on) != "false")
            {
                own.insert(secret.name.clone(), copy(secret, self.own.get(&secret.name)));
            }
        }
        if let Some(name) = stored::settings(state).and_then(|all| all.default_certificate)
            && let Some(secret) = state.dependency_named(shoal_model::DependencyKind::Secret, &name)
        {
            let content = copy(secret, self.own.get(&name));
            let entry = shoal_certificates::default_entry(&content);
            entries.insert(DEFAULT.to_owned(), entry.iter().map(json).collect());
            own.insert(name, content);
        }
        (self.next.records, self.entries, self.own) = (Arc::new(records), entries, own);
    }

    async fn make_routes(&mut self) {
        let sources = self.sources.clone();
        let made = spawn_blocking(move || {
            let routes = sources.map(|sources| (sources.settings.clone(), sources.routes()))?;
            Some((json(&Entry::Routes(Box::new(routes.clone()))), Arc::new(routes)))
        });
        match made.await {
            Ok(made) => (self.routes, self.next.routes) = made.unzip(),
            Err(error) => tracing::error!(%error, "the HTTP proxy keeps its routes"),
        }
    }

    /// Gives the next version to the entries that have changed.
    fn list_entries(&mut self) {
        let of_records = self.entries.iter().flat_map(|(key, all)| {
            all.iter().enumerate().map(move |(index, entry)| (format!("{index}/{key}"), entry))
        });
        let all = of_records.chain(self.routes.iter().map(|routes| (ROUTES.to_owned(), routes)));
        let (before, version) = (&self.next.entries, self.next.version + 1);
        let now = all.map(|(key, entry)| {
            let same = before.get(&key).filter(|(_, known)| known == entry);
            let entry = same.cloned().unwrap_or_else(|| (version, Arc::clone(entry)));
            (key, entry)
        });
        let now: BTreeMap<_, _> = now.collect();
        if now.len() != before.len() || now.values().any(|(changed, _)| *changed == version) {
            (self.next.entries, self.next.version) = (Arc::new(now), version);
        }
    }

    fn inputs(&self, state: &State) -> Option<Inputs> {
        let (settings, table) = &**self.next.routes.as_ref()?;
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
        let (store, routes) = (&self.http.store, self.next.routes.clone());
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

fn json(entry: &Entry) -> Arc<Record> {
    Arc::new(
        serde_json::to_vec(entry).expect("an entry has text keys and plain values only").into(),
    )
}
