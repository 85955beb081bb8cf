//! Decides which task a network namespace's calls count for. The kernel and the name server know only
//! the namespace, which tasks of several services may share. Pure.
use shoal_model::{CallReport, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// A task whose updates are verified.
pub(super) struct VerifiedTask {
    pub(super) id: String,
    pub(super) service: String,
    pub(super) created: Timestamp,
    /// The task that owns its namespace, usually itself. `None` until it has joined one.
    pub(super) owner: Option<String>,
}

/// The verified tasks of a node, and their namespaces.
#[derive(Default)]
pub(super) struct Namespaces {
    /// The owner's id by the id of each task that gets its calls.
    owner_of: BTreeMap<String, String>,
    /// Tasks that have been in a report, from which the leader knows that they are observed.
    announced: BTreeSet<String>,
}

impl Namespaces {
    /// Of a service's tasks in one namespace, only the newest gets the calls. If its predecessor got
    /// them too, a release would be compared with itself, and always pass.
    pub(super) fn follow(&mut self, mut tasks: Vec<VerifiedTask>) {
        tasks.sort_by_key(|task| task.created);
        let mut newest = BTreeMap::new();
        for task in tasks {
            if let Some(owner) = task.owner {
                newest.insert((owner, task.service), task.id);
            }
        }
        self.owner_of = newest.into_iter().map(|((owner, _), task)| (task, owner)).collect();
        self.announced.retain(|task| self.owner_of.contains_key(task));
    }

    /// The tasks whose namespaces need to be observed.
    pub(super) fn owners(&self) -> BTreeSet<String> {
        self.owner_of.values().cloned().collect()
    }

    /// Turns the calls of the owners into those of the verified tasks.
    pub(super) fn attribute(&mut self, of_owners: &CallReport) -> CallReport {
        let mut report = CallReport::new();
        for (task, owner) in &self.owner_of {
            let has_just_joined = task != owner && self.announced.insert(task.clone());
            if let Some(calls) = of_owners.get(owner) {
                report.insert(task.clone(), calls.clone());
            } else if has_just_joined {
                report.insert(task.clone(), Vec::new());
            }
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::{CallCounts, CallTarget, OutgoingCalls};

    fn task(id: &str, service: &str, created: i64, owner: Option<&str>) -> VerifiedTask {
        VerifiedTask {
            id: id.to_owned(),
            service: service.to_owned(),
            created: Timestamp(created),
            owner: owner.map(str::to_owned),
        }
    }

    fn failed_lookup(owner: &str) -> CallReport {
        let counts = CallCounts { failed: 1, ..CallCounts::default() };
        let calls = OutgoingCalls { target: CallTarget::Name("db".to_owned()), counts };
        CallReport::from([(owner.to_owned(), vec![calls])])
    }

    #[test]
    fn the_calls_of_a_shared_namespace_count_for_the_newest_task_that_has_joined_it() {
        let mut namespaces = Namespaces::default();
        namespaces.follow(vec![
            task("new", "app", 2, Some("vpn")),
            task("old", "app", 1, Some("vpn")),
            task("starting", "app", 3, None),
        ]);
        assert_eq!(namespaces.owners(), BTreeSet::from(["vpn".to_owned()]));
        let report = namespaces.attribute(&failed_lookup("vpn"));
        assert_eq!(Vec::from_iter(report.keys()), ["new"]);
        assert_eq!(report["new"][0].counts.failed, 1);
    }

    #[test]
    fn a_task_that_joins_a_quiet_namespace_is_announced_once() {
        let mut namespaces = Namespaces::default();
        namespaces.follow(vec![task("app", "app", 1, Some("vpn"))]);
        assert!(namespaces.attribute(&CallReport::new())["app"].is_empty());
        assert!(namespaces.attribute(&CallReport::new()).is_empty());
    }
}
