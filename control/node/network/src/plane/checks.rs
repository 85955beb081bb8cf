//! Applies the results of readiness checks to the data plane.
use super::{Plane, PlanePaths};
use crate::{
    checks::{CheckingNodes, KnownResults, ResultUpdate},
    state::{CheckState, NodeState},
    tables::addresses,
};
use anyhow::Result;
use shoal_common::{Durability, JsonFile, OnDamage, boxed, replace_file, spawn_blocking};
use shoal_decisions::traffic::Pool;
use shoal_links::{Connected, NetNs, Transport, destroy_sockets};
use shoal_model::{
    NodeHealth,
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

impl PlanePaths {
    /// Passes the known results to the next daemon or supervisor, which would otherwise withdraw every
    /// task.
    pub(super) fn check_results(&self) -> PathBuf {
        self.netns.with_file_name("readiness.json")
    }

    pub(super) fn load_checks(&self, node: &str) -> Result<CheckState> {
        let known: Option<KnownResults> =
            JsonFile::new(self.check_results(), OnDamage::Ignore).read()?;
        Ok(CheckState::new(known.unwrap_or_default(), node, clock()))
    }

    pub(super) fn save_checks(&self, checks: &CheckState) -> Result<()> {
        let content = serde_json::to_vec(&checks.known)?;
        Ok(replace_file(&self.check_results(), &content, Durability::ProcessEnd)?)
    }
}

/// The time of day in microseconds.
fn clock() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64)
}

impl Plane {
    /// Follows the results of this node's own tasks.
    pub fn own_check_results(&self) -> watch::Receiver<ResultReport> {
        self.core.own_results()
    }

    /// Follows the nodes whose results this node needs.
    pub fn checking_nodes(&self) -> watch::Receiver<CheckingNodes> {
        self.core.checking_nodes()
    }

    /// Follows the IDs of the services whose tasks are all withdrawn.
    pub fn unserved_services(&self) -> watch::Receiver<BTreeSet<String>> {
        self.core.unserved()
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
        let before = self.core.read().checks.own.results.get(task).cloned();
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
        if self.core.read().checks.known.routed != services {
            self.change_results(|state| state.handle_route_checks(services));
        }
    }

    /// The version of another node's known results, which an earlier daemon may have saved.
    pub fn result_version(&self, node: &str) -> ResultVersion {
        self.core.read().checks.known.version_of(node)
    }

    /// Applies changes of other nodes' results, by node ID, in one update of the table.
    pub fn update_node_results(&self, updates: BTreeMap<String, ResultUpdate>) {
        self.change_results(|state| state.handle_node_results(updates));
    }

    /// Drops the results of nodes that are neither needed nor followed.
    pub fn forget_unused_results(&self, is_followed: impl Fn(&str) -> bool) {
        self.core.change(|state| state.handle_followed_nodes(is_followed));
    }

    /// The problems with the checks of the services that this node balances.
    pub fn check_problems(&self) -> Vec<CheckProblem> {
        let desired = self.core.read();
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
        let table = Arc::clone(&self.core.read().table);
        let pools = Pool::all(&table);
        let own = pools.iter().filter(|pool| pool.members.iter().any(|it| it.id == service));
        let tasks = own.flat_map(Pool::tasks);
        tasks.flat_map(|task| &task.networks).flat_map(addresses).collect()
    }

    fn change_own_results(&self, change: impl FnOnce(&mut NodeResults)) {
        self.change_results(|state| state.handle_own_results(change, clock()));
    }

    /// Saves the results before any table or other node learns of them.
    fn change_results(&self, change: impl FnOnce(&mut NodeState)) {
        self.core.change(|state| {
            change(state);
            if let Err(error) = self.paths.save_checks(&state.checks) {
                tracing::warn!("cannot save the results of readiness checks: {error:#}");
                // No results are safer than outdated ones.
                let _ = std::fs::remove_file(self.paths.check_results());
            }
        });
    }
}
