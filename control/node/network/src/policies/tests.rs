use super::*;
use crate::tables::tests::attached_endpoint;
use serde_json::{Value, json};

/// Task `t` of service `api`. `None`: the service is removed.
pub(crate) fn assigned(labels: Option<Value>) -> [AssignedTask; 1] {
    let status =
        json!({"state": "Running", "since": 0, "message": "", "err": "", "container": null});
    let task = json!({
        "id": "t", "meta": {"version": 1, "created": 0, "updated": 0}, "service_id": "s", "slot": 1,
        "node_id": "n", "spec": {}, "spec_version": 1, "name": "api.1.t", "desired": "Running",
        "not_before": 0, "networks": [], "status": status,
    });
    let assigned = json!({
        "task": task, "service_name": "api", "networks": [], "service_removed": labels.is_none(),
        "service_labels": labels.unwrap_or_else(|| json!({})),
    });
    [serde_json::from_value(assigned).unwrap()]
}

fn local() -> Endpoints {
    [("t".to_owned(), attached_endpoint())].into()
}

fn list(list: &str) -> Option<Value> {
    Some(json!({"shoal.policy.allow-to": list}))
}

#[test]
fn only_a_changed_policy_causes_an_update() {
    let mut policies = TaskPolicies::default();
    let steps =
        [Some(json!({"a": "b"})), list("a.example"), list("a.example"), list(""), Some(json!({}))];
    let changed = steps.map(|labels| policies.follow(&assigned(labels), &local()));
    assert_eq!(changed, [false, true, false, true, true]);
    let tables = policies.tables(&local(), &BTreeMap::new());
    assert!(tables.names.is_empty() && tables.kernel.containers.values().all(Option::is_none));
}

#[test]
fn a_task_keeps_its_list_after_its_service_is_gone() {
    let mut policies = TaskPolicies::default();
    policies.follow(&assigned(list("a.example,192.0.2.1")), &local());
    let before = policies.tables(&local(), &BTreeMap::new());
    for next in [&assigned(None)[..], &[]] {
        policies.follow(next, &local());
        let after = policies.tables(&local(), &BTreeMap::new());
        assert_eq!((&after.kernel, &after.names), (&before.kernel, &before.names));
    }
    assert_eq!(policies.tables(&Endpoints::new(), &BTreeMap::new()).names, []);
}

#[test]
fn a_daemon_that_does_not_know_a_tasks_list_keeps_it_closed() {
    let mut earlier = TaskPolicies::default();
    earlier.follow(&assigned(list("a.example")), &local());
    let written = earlier.tables(&local(), &BTreeMap::new()).kernel.containers;
    let in_force = written.iter().map(|(ifindex, policy)| (*ifindex, policy.unwrap())).collect();
    let tables = TaskPolicies::default().tables(&local(), &in_force);
    assert_eq!(tables.kernel.containers, written);
    assert_eq!(
        (&*tables.names[0].policy, &tables.names[0].tasks[..]),
        (&Policy::default(), &["t".to_owned()][..])
    );
}
