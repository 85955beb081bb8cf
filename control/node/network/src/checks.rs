//! Decides from the results of readiness checks which tasks get traffic. Pure.
//!
//! A task without a result is withdrawn. The last results of a node that cannot be reached stay in
//! force, because its tasks keep running while its daemon restarts.
mod needs;

pub use needs::{CheckingNode, CheckingNodes, Urgency};

use serde::{Deserialize, Serialize};
use shoal_decisions::traffic::{Pool, pooled_with};
use shoal_model::{
    Fault, NodeTable, TableService, TableTask,
    checks::{
        Admission, CheckProblem, CheckResult, NodeResults, ResultReport, ResultVersion, TaskResults,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Tasks that a problem names.
const MAX_NAMED_TASKS: usize = 5;

/// A change in what this node knows of another node's results.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ResultUpdate {
    /// Replaces the known results, if present.
    pub report: Option<Arc<ResultReport>>,
    /// Whether further changes arrive.
    pub is_current: bool,
}

/// What this node knows of the checks on all nodes, including itself.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct KnownResults {
    /// By node ID, so that no node can answer for another's task.
    nodes: BTreeMap<String, NodeResults>,
    #[serde(default)]
    versions: BTreeMap<String, ResultVersion>,
    /// The nodes whose changes arrive. The results of the others may be stale.
    #[serde(skip)]
    current: BTreeSet<String>,
    /// IDs of the services for which this node's proxy applies Traefik's checks.
    #[serde(skip)]
    pub(crate) routed: BTreeSet<String>,
}

impl KnownResults {
    pub(crate) fn handle_update(&mut self, node: &str, update: ResultUpdate) {
        if let Some(report) = update.report {
            self.handle_report(node, Arc::unwrap_or_clone(report));
        }
        if !update.is_current && self.handle_silence(node) {
            tracing::debug!(node, "a node's readiness results no longer arrive in time");
        }
    }

    pub(crate) fn handle_report(&mut self, node: &str, report: ResultReport) {
        self.versions.insert(node.to_owned(), report.version);
        self.handle_results(node, report.results);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.nodes.values().all(NodeResults::is_empty)
    }

    /// The lowest version if none is known.
    pub(crate) fn version_of(&self, node: &str) -> ResultVersion {
        self.versions.get(node).copied().unwrap_or_default()
    }

    pub(crate) fn handle_results(&mut self, node: &str, results: NodeResults) {
        self.nodes.insert(node.to_owned(), results);
        self.current.insert(node.to_owned());
    }

    /// Returns whether the node's results were current until now.
    pub(crate) fn handle_silence(&mut self, node: &str) -> bool {
        self.current.remove(node)
    }

    pub(crate) fn retain_nodes(&mut self, is_needed: impl Fn(&str) -> bool) {
        self.nodes.retain(|node, _| is_needed(node));
        self.versions.retain(|node, _| is_needed(node));
        self.current.retain(|node| is_needed(node));
    }

    pub(crate) fn of_node(&self, node: &str) -> NodeResults {
        self.nodes.get(node).cloned().unwrap_or_default()
    }

    /// Returns the table with each task's [`Admission`].
    pub(crate) fn applied_to(&self, table: &NodeTable) -> NodeTable {
        let mut applied = table.clone();
        for pool in Pool::all(table) {
            let mut passing = self.passing(&pool);
            if pool.is_single() && passing.len() > 1 {
                passing.clear();
            }
            let admitted = BTreeSet::from_iter(passing.into_iter().map(|task| &task.id));
            for service in pool.members {
                let mut next = service.clone();
                for task in &mut next.tasks {
                    task.admission = Admission {
                        is_withdrawn: !admitted.contains(&task.id),
                        serves_second_name: self.of_task(task).second.has_passed(),
                        ..Admission::default()
                    };
                }
                applied.services.set(&service.id, Some(next));
            }
        }
        for id in &self.routed {
            let Some(mut service) = applied.services.get(id).cloned() else { continue };
            for task in &mut service.tasks {
                let current = self.is_current(task).then(|| self.of_task(task).routes);
                task.admission.routes = current.unwrap_or_default();
            }
            applied.services.set(id, Some(service));
        }
        applied
    }

    /// What an operator has to know about the checks.
    pub(crate) fn problems(&self, table: &NodeTable) -> Vec<CheckProblem> {
        let mut all = Vec::new();
        for pool in Pool::all(table) {
            all.extend(pool.members.iter().flat_map(|service| self.problems_of(service, &pool)));
        }
        all
    }

    fn problems_of(&self, service: &TableService, pool: &Pool<'_>) -> Vec<CheckProblem> {
        let running = || service.tasks.iter().filter(|task| task.serving);
        let passing = self.passing(pool);
        let mut problems = Vec::new();
        let mut report = |fault, result_of: &dyn Fn(&TableTask) -> Option<CheckResult>| {
            let tasks = running().filter_map(|task| Some((task.id.clone(), result_of(task)?)));
            let tasks = BTreeMap::from_iter(tasks.take(MAX_NAMED_TASKS));
            if !tasks.is_empty() {
                problems.push(CheckProblem {
                    service: service.id.clone(),
                    name: service.name.clone(),
                    fault,
                    tasks,
                });
            }
        };
        if passing.is_empty() {
            report(Fault::NoTaskReady, &|task| Some(self.of_task(task).main));
        } else if pool.is_single() && passing.len() > 1 {
            report(Fault::SeveralPrimaries, &|task| {
                passing.contains(&task).then_some(CheckResult::Passed)
            });
        }
        report(Fault::CheckUnstable, &|task| {
            let TaskResults { main, second, .. } = self.of_task(task);
            let mut both = [main, second].into_iter();
            both.find(|result| matches!(result, CheckResult::TimedOut | CheckResult::Flapping))
        });
        report(Fault::CheckUnreachable, &|task| {
            (!self.is_current(task)).then(|| self.of_task(task).main)
        });
        problems
    }

    /// The running tasks that pass the main check.
    fn passing<'a>(&self, pool: &Pool<'a>) -> Vec<&'a TableTask> {
        let passes = |task: &&TableTask| task.serving && self.of_task(task).main.has_passed();
        let mut passing = Vec::from_iter(pool.tasks().filter(passes));
        // A primary whose host has died never takes back its claim.
        if pool.is_single() && passing.iter().any(|task| self.is_current(task)) {
            passing.retain(|task| self.is_current(task));
        }
        passing
    }

    fn is_current(&self, task: &TableTask) -> bool {
        self.current.contains(&task.node_id)
    }

    fn of_task(&self, task: &TableTask) -> TaskResults {
        let results = self.nodes.get(&task.node_id).and_then(|results| results.get(&task.id));
        results.cloned().unwrap_or_default()
    }

    /// Drops the stale claims that a new primary has overruled. Otherwise they would count again
    /// as soon as the new primary failed one check.
    pub(crate) fn forget_former_primaries(&mut self, table: &NodeTable) {
        for pool in Pool::all(table).into_iter().filter(Pool::is_single) {
            if !self.passing(&pool).iter().any(|task| self.is_current(task)) {
                continue;
            }
            for task in pool.tasks().filter(|task| !self.current.contains(&task.node_id)) {
                let stale = self.nodes.get_mut(&task.node_id).and_then(|all| all.get_mut(&task.id));
                if let Some(stale) = stale.filter(|stale| stale.main.has_passed()) {
                    tracing::debug!(task = task.id, "a new primary replaces one on a silent node");
                    stale.main = CheckResult::Unknown;
                }
            }
        }
    }
}

/// The services with a readiness check.
pub(crate) fn checked(table: &NodeTable) -> impl Iterator<Item = &TableService> {
    table.services.iter().filter(|service| service.options.is_checked)
}

/// IDs of the services whose pool has only withdrawn tasks.
pub(crate) fn unserved(table: &NodeTable) -> BTreeSet<String> {
    let served = pooled_with(table, |task| !task.admission.is_withdrawn);
    checked(table).map(|service| service.id.clone()).filter(|id| !served.contains(id)).collect()
}

#[cfg(test)]
mod tests;
