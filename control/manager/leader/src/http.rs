//! The HTTP proxy, on the leader.
//!
//! One task of the term turns the state into what the proxies get ([`publisher`]), and another one orders
//! their certificates ([`certificates`]). The nodes ask for what they lack ([`Http::follow`]).
//!
//! | module | content |
//! |---|---|
//! | `stored` | its kinds of records in the store |
//! | `news` | changes of what is published |
//! | `services` | what routes are made from |
//! | `containers` | what nodes report of their single containers |
//! | `placement` | which nodes run the proxy, and which networks it reaches |
//! | `calls` | what users ask |
//! | `fitness` | whether new settings can work on these nodes, and with these secrets |
//! | `guards` | changes that are refused, since a guard would be lost |
//! | `findings` | what `status` says |
mod calls;
pub(crate) mod certificates;
mod containers;
mod findings;
mod fitness;
mod guards;
mod news;
mod placement;
pub(crate) mod publisher;
mod services;
mod stored;
#[cfg(test)]
mod tests;

pub(crate) use calls::{check_service, check_unused};
pub(crate) use services::routes_of;

use parking_lot::Mutex;
use shoal_model::{NodeState, State};
use shoal_proxy_certificates::{Inputs, Record, Records};
use shoal_routes::{NodeStatus, Overview, RouteTable, Settings};
use shoal_rpc::{FollowHttpRequest, HttpEntries};
use shoal_store::Store;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::timeout};
use tonic::Status;

/// How long a node's question is held while there is nothing new.
const HOLD: Duration = Duration::from_secs(30);
/// Longest error that a node may report, characters.
const MAX_ERROR: usize = 500;
/// Most notices of a node, each as long as an error. Further ones are dropped.
const MAX_NOTICES: usize = 10;

/// What the proxies are to have.
#[derive(Clone, Default)]
struct Published {
    /// Version of the state that it was made from.
    state_version: u64,
    /// Grows with each change of `entries`.
    version: u64,
    /// Each entry's JSON, with the version in which it has changed last.
    entries: Arc<BTreeMap<String, (u64, Arc<Record>)>>,
    /// `None` while the proxy is off.
    routes: Option<Arc<(Settings, RouteTable)>>,
    records: Arc<Records>,
    /// For the certificates' task. `None` while the proxy is off.
    inputs: Option<Arc<Inputs>>,
}

/// The proxy's part of a term.
pub(crate) struct Http {
    store: Store,
    /// Tells this term's versions from those of others.
    epoch: u64,
    published: watch::Sender<Published>,
    /// The version of `published`, for nodes, which the state's other changes must not wake.
    version: watch::Sender<u64>,
    /// The same of its inputs, for the certificates' task.
    inputs: watch::Sender<Option<Arc<Inputs>>>,
    /// The last question of each node with the proxy.
    reports: Mutex<BTreeMap<String, FollowHttpRequest>>,
    reported: watch::Sender<()>,
}

impl Http {
    pub(crate) fn new(store: Store) -> Arc<Http> {
        Arc::new(Http {
            store,
            epoch: rand::random_range(1..u64::MAX),
            published: watch::Sender::default(),
            version: watch::Sender::default(),
            inputs: watch::Sender::default(),
            reports: Mutex::default(),
            reported: watch::Sender::default(),
        })
    }

    /// Notes a node's report, and answers when there is something that it lacks. Only nodes with the proxy
    /// get the certificates' keys.
    pub(crate) async fn follow(
        &self,
        node: &str,
        mut report: FollowHttpRequest,
    ) -> Result<HttpEntries, Status> {
        let has_proxy = |state: &State| state.nodes.get(node).is_some_and(placement::has_proxy);
        let check = || match self.store.read(has_proxy) {
            true => Ok(()),
            false => Err(Status::failed_precondition("this node runs no HTTP proxy")),
        };
        check()?;
        let known = if report.epoch == self.epoch { report.version } else { 0 };
        report.error = report.error.chars().take(MAX_ERROR).collect();
        let notices = report.notices.iter().take(MAX_NOTICES);
        report.notices = notices.map(|text| text.chars().take(MAX_ERROR).collect()).collect();
        {
            let mut reports = self.reports.lock();
            let last = reports.entry(node.to_owned()).or_default();
            if last.session == report.session && last.number > report.number {
                return Err(Status::cancelled("the node has sent a newer request"));
            }
            *last = report;
        }
        self.reported.send_replace(());
        let _ = timeout(HOLD, self.version.subscribe().wait_for(|now| *now > known)).await;
        check()?;
        let Published { version, entries, routes, .. } = self.published.borrow().clone();
        if routes.is_none() {
            return Err(Status::failed_precondition("the HTTP proxy is off"));
        }
        let mut answer = HttpEntries { epoch: self.epoch, version, ..HttpEntries::default() };
        for (key, (changed, json)) in entries.iter() {
            match *changed > known {
                true => drop(answer.changed.insert(key.clone(), json.to_vec())),
                false => answer.kept.push(key.clone()),
            }
        }
        Ok(answer)
    }

    /// Waits until all that the store has now is published.
    async fn catch_up(&self) {
        let version = self.store.read(|state| state.version);
        let _ = self.published.subscribe().wait_for(|now| now.state_version >= version).await;
    }

    /// The nodes that are up and are to run the proxy, and whether each has this version.
    fn nodes(&self, state: &State, settings: &Settings, version: u64) -> Vec<NodeStatus> {
        let reports = self.reports.lock();
        let up = state.nodes.values().filter(|node| node.status.state != NodeState::Down);
        let statuses = up.filter(|node| placement::selects(settings, node)).map(|node| {
            let report = reports.get(&node.id).filter(|_| placement::has_proxy(node));
            let reported = report.map(|report| report.error.clone()).filter(|e| !e.is_empty());
            let has = |r: &FollowHttpRequest| r.epoch == self.epoch && r.version >= version;
            NodeStatus {
                hostname: node.hostname().to_owned(),
                is_current: report.is_some_and(|report| report.listens && has(report)),
                error: placement::obstacle(state, node).or(reported),
                notices: report.map(|report| report.notices.clone()).unwrap_or_default(),
            }
        });
        statuses.collect()
    }

    /// Those of these nodes that are known to lack the proxy, while that is on.
    pub(crate) fn without_proxy<'a>(
        &self,
        state: &State,
        nodes: impl Iterator<Item = &'a String>,
    ) -> BTreeSet<String> {
        let (is_on, reports) =
            (state.nodes.values().any(placement::has_proxy), self.reports.lock());
        let lacks = |id: &&String| {
            !state.nodes.get(*id).is_some_and(placement::has_proxy)
                || reports
                    .get(*id)
                    .is_some_and(|report| !report.listens && !report.error.is_empty())
        };
        nodes.filter(|_| is_on).filter(lacks).cloned().collect()
    }

    /// Ids of the services that routes lead to.
    pub(crate) fn routed_services(&self) -> BTreeSet<String> {
        let routes = self.published.borrow().routes.clone();
        routes.iter().flat_map(|routes| routes.1.networks.keys().cloned()).collect()
    }

    /// What there is to tell of the proxy.
    pub(crate) fn overview(&self) -> Overview {
        let Published { version, routes, records, inputs, .. } = self.published.borrow().clone();
        let own_root = shoal_proxy_certificates::own_root(&records);
        let (Some(routes), Some(inputs)) = (routes, inputs) else {
            return Overview { own_root, ..Overview::default() };
        };
        let (settings, mut table) = Arc::unwrap_or_clone(routes);
        table.problems.extend(self.store.read(containers::problems));
        Overview {
            nodes: self.store.read(|state| self.nodes(state, &settings, version)),
            certificates: shoal_proxy_certificates::statuses(&records, &inputs),
            settings: Some(settings),
            table,
            own_root,
        }
    }
}
