//! A removed service leaves the table at once, but its tasks take their time to stop. Pure.
use shoal_model::{NodeAssignment, NodeTable, ServiceOptions, TableService, TableTask};
use std::sync::Arc;

/// The assignment with the policies that only the table `before` has, for the local tasks that still run.
/// Other nodes no longer know these tasks, and send them nothing.
pub(crate) fn with_policies(
    before: &NodeTable,
    mut assignment: Arc<NodeAssignment>,
    runs: impl Fn(&str) -> bool,
) -> Arc<NodeAssignment> {
    let present = assignment.table.services.clone();
    let gone = before.services.changed(&present).into_iter().filter(|id| present.get(id).is_none());
    let gone = gone.filter_map(|id| before.services.get(id));
    for service in gone.filter(|service| service.options.allow_from.is_some()) {
        let tasks = service.tasks.iter().filter(|task| runs(&task.id));
        // Names, addresses and ports may belong to a new service already.
        let tasks = Vec::from_iter(tasks.map(|task| TableTask {
            serving: false,
            host_names: Vec::new(),
            networks: Vec::new(),
            ..task.clone()
        }));
        if tasks.is_empty() {
            continue;
        }
        let ServiceOptions { allow_from, limited, stack, .. } = service.options.clone();
        let options = ServiceOptions { allow_from, limited, stack, ..ServiceOptions::default() };
        let (id, name) = (service.id.clone(), service.id.clone());
        let kept = TableService { id, name, vips: Vec::new(), ports: Vec::new(), options, tasks };
        Arc::make_mut(&mut assignment).table.services.set(&service.id, Some(kept));
    }
    assignment
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_policy_stays_as_long_as_a_task_of_its_service_runs() {
        let task = json!({"id": "t", "name": "db.1.t", "slot": 1, "node_id": "n", "serving": true, "networks": []});
        let service = json!({"id": "s", "name": "db", "vips": [], "ports": [], "tasks": [task]});
        let mut service: TableService = serde_json::from_value(service).unwrap();
        service.options.allow_from = Some(vec!["web".into()]);
        let mut table = NodeTable { services: vec![service.clone()].into(), ..Default::default() };
        for _ in 0..2 {
            table = with_policies(&table, Arc::default(), |_| true).table.clone();
            let kept = table.services.get("s").unwrap();
            assert_eq!(kept.options, service.options);
            assert!(kept.name != "db" && !kept.tasks[0].serving);
        }
        assert_eq!(with_policies(&table, Arc::default(), |_| false), Arc::default());
    }
}
