//! Applies the results of readiness checks to the data plane.
use super::{DesiredState, Plane, PlanePaths};
use crate::{
    checks::{CheckingNodes, KnownResults, ResultUpdate, unserved},
    tables::addresses,
};
use anyhow::Result;
use shoal_common::{Durability, JsonFile, OnDamage, boxed, replace_file, spawn_blocking};
use shoal_decisions::traffic::Pool;
use shoal_links::{Connected, NetNs, Transport, destroy_sockets};
use shoal_model::{
    NodeHealth, NodeTable,
    checks::{
        CheckKind, CheckProblem, CheckResult, NodeResults, ResultReport, ResultVersion, TaskResults,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
    time::UNIX_EPOCH,
};
use tokio::sync::watch;

/// The data plane's part in readiness checks.
pub(super) struct CheckState {
    known: KnownResults,
    /// Passes `known` to the next daemon or supervisor, which would otherwise withdraw every task.
    file: PathBuf,
    own: watch::Sender<ResultReport>,
    nodes: watch::Sender<CheckingNodes>,
    unserved: watch::Sender<BTreeSet<String>>,
}

impl CheckState {
    pub(super) fn load(paths: &PlanePaths, node: &str) -> Result<CheckState> {
        let file = paths.netns.with_file_name("readiness.json");
        let known: KnownResults =
            JsonFile::new(&file, OnDamage::Ignore).read()?.unwrap_or_default();
        let version = next_version(known.version_of(node));
        let own = watch::Sender::new(ResultReport { version, results: known.of_node(node) });
        Ok(CheckState {
            known,
            file,
            own,
            nodes: watch::Sender::default(),
            unserved: watch::Sender::default(),
        })
    }

    /// Ends the streams to other nodes, so that they no longer take the results for current.
    pub(super) fn end(&mut self) {
        self.own = watch::Sender::default();
    }

    fn apply_to(&self, table: &NodeTable) -> NodeTable {
        let table = self.known.applied_to(table);
        let unserved = unserved(&table);
        if *self.unserved.borrow() != unserved {
            self.unserved.send_replace(unserved);
        }
        table
    }

    fn save(&self) -> Result<()> {
        Ok(replace_file(&self.file, &serde_json::to_vec(&self.known)?, Durability::ProcessEnd)?)
    }
}

/// Follows the clock, because a reboot loses the saved version. If the clock was also set back,
/// other nodes accept the lower version once they have fetched it directly.
fn next_version(previous: ResultVersion) -> ResultVersion {
    let micros = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64);
    ResultVersion(micros.max(previous.0.saturating_add(1)))
}

impl DesiredState {
    /// Returns a manager's table with the known results, and notes whose results it needs.
    pub(super) fn with_check_results(&self, table: &NodeTable) -> NodeTable {
        let nodes = self.checks.known.needs(table, &self.node.node_id);
        if *self.checks.nodes.borrow() != nodes {
            self.checks.nodes.send_replace(nodes);
        }
        self.checks.apply_to(table)
    }
}

impl Plane {
    /// Follows the results of this node's own tasks.
    pub fn own_check_results(&self) -> watch::Receiver<ResultReport> {
        self.desired.lock().checks.own.subscribe()
    }

    /// Follows the nodes whose results this node needs.
    pub fn checking_nodes(&self) -> watch::Receiver<CheckingNodes> {
        self.desired.lock().checks.nodes.subscribe()
    }

    /// Follows the IDs of the services whose tasks are all withdrawn.
    pub fn unserved_services(&self) -> watch::Receiver<BTreeSet<String>> {
        self.desired.lock().checks.unserved.subscribe()
    }

    /// Sets the result of a local task's check, and returns the previous one.
    pub fn set_check_result(
        &self,
        task: &str,
        kind: CheckKind,
        result: CheckResult,
    ) -> CheckResult {
        let mut previous = result;
        self.change_own_results(|own| {
            previous =
                std::mem::replace(own.entry(task.to_owned()).or_default().of_mut(kind), result);
        });
        previous
    }

    /// Removes the results of a local task that is no longer checked.
    pub fn forget_check_results(&self, task: &str) {
        self.change_check_results(task, |results| *results = TaskResults::default());
    }

    /// Changes a local task's results. A task without any result is left out of the reports.
    pub fn change_check_results(&self, task: &str, change: impl FnOnce(&mut TaskResults)) {
        let before = self.own_check_results().borrow().results.get(task).cloned();
        let before = before.unwrap_or_default();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return;
        }
        self.change_own_results(|own| {
            if after == TaskResults::default() {
                own.remove(task);
            } else {
                own.insert(task.to_owned(), after);
            }
        });
    }

    /// Sets the services whose results of Traefik's checks this node's proxy needs.
    pub(super) fn follow_route_checks(&self, services: BTreeSet<String>) {
        let mut desired = self.desired.lock();
        if desired.checks.known.routed != services {
            desired.checks.known.routed = services;
            self.apply_results(desired);
        }
    }

    /// The version of another node's known results, which an earlier daemon may have saved.
    pub fn result_version(&self, node: &str) -> ResultVersion {
        self.desired.lock().checks.known.version_of(node)
    }

    /// Applies changes of other nodes' results, by node ID, in one update of the table.
    pub fn update_node_results(&self, updates: BTreeMap<String, ResultUpdate>) {
        let mut desired = self.desired.lock();
        for (node, update) in updates {
            desired.checks.known.handle_update(&node, update);
        }
        self.apply_results(desired);
    }

    /// Drops the results of nodes that are neither needed nor followed. An open stream would not
    /// repeat its results if they were needed again.
    pub fn forget_unused_results(&self, is_followed: impl Fn(&str) -> bool) {
        let desired = &mut *self.desired.lock();
        // Before the first table, any saved result may be needed.
        if desired.generation == 0 {
            return;
        }
        let needed = desired.checks.nodes.borrow();
        desired.checks.known.retain_nodes(|node| {
            node == desired.node.node_id || needed.peers.contains_key(node) || is_followed(node)
        });
    }

    /// The problems with the checks of the services that this node balances.
    pub fn check_problems(&self) -> Vec<CheckProblem> {
        let desired = self.desired.lock();
        let all = desired.checks.known.problems(&desired.table).into_iter();
        all.take(NodeHealth::MAX_ENTRIES).collect()
    }

    /// Resets the TCP connections to these ports of a local task, and returns their number. Those
    /// from its own service or group stay open, because they carry the replication.
    #[boxed]
    pub async fn close_clients(&self, service: &str, task: &str, ports: &[u16]) -> Result<usize> {
        let Some(netns) = self.netns_of(task) else { return Ok(0) };
        let members = self.member_addresses(service);
        let ports = ports.to_vec();
        let is_client = move |socket: &Connected| {
            socket.transport == Transport::Tcp
                && ports.contains(&socket.local.port())
                && !socket.peer.ip().is_loopback()
                && !members.contains(&socket.peer.ip())
        };
        Ok(spawn_blocking(move || NetNs::open(&netns)?.run_in(|| destroy_sockets(is_client))?)
            .await??)
    }

    fn member_addresses(&self, service: &str) -> BTreeSet<IpAddr> {
        let table = Arc::clone(&self.desired.lock().table);
        let pools = Pool::all(&table);
        let own = pools.iter().filter(|pool| pool.members.iter().any(|it| it.id == service));
        let tasks = own.flat_map(Pool::tasks);
        tasks.flat_map(|task| &task.networks).flat_map(addresses).collect()
    }

    fn change_own_results(&self, change: impl FnOnce(&mut NodeResults)) {
        let mut desired = self.desired.lock();
        let node = desired.node.node_id.clone();
        let mut own = desired.checks.own.borrow().clone();
        own.version = next_version(own.version);
        change(&mut own.results);
        own.results.retain(|task, _| desired.local.contains_key(task));
        desired.checks.own.send_replace(own.clone());
        desired.checks.known.handle_report(&node, own);
        self.apply_results(desired);
    }

    fn apply_results(&self, mut desired: parking_lot::MutexGuard<'_, DesiredState>) {
        let before = Arc::clone(&desired.table);
        desired.checks.known.forget_former_primaries(&before);
        if let Err(error) = desired.checks.save() {
            tracing::warn!("cannot save the results of readiness checks: {error:#}");
            // No results are safer than outdated ones.
            let _ = std::fs::remove_file(&desired.checks.file);
        }
        let table = desired.with_check_results(&before);
        if table != *before {
            desired.table = Arc::new(table);
            drop(desired);
            self.request_table_update();
        }
    }
}
