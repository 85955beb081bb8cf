use super::*;
use serde_json::json;
use shoal_model::{TaskStatus, Timestamp};

fn stopping(container: serde_json::Value) -> Task {
    let spec: docker::TaskSpec =
        serde_json::from_value(json!({ "ContainerSpec": container })).unwrap();
    let status = TaskStatus {
        message: "started".to_owned(),
        ..TaskStatus::new(TaskState::Running, Timestamp::default())
    };
    Task {
        slot: 1,
        node_id: Some("n".to_owned()),
        spec_version: 1,
        name: "shop_web.1.t".to_owned(),
        desired: TaskState::Remove,
        ..Task::new("t".to_owned(), "removed".to_owned(), spec.into(), status)
    }
}

#[test]
fn tasks_of_a_removed_stack_are_listed_until_they_have_ended() {
    const NAMESPACE: &str = "com.docker.stack.namespace";
    let state = Cluster::default();
    let listed = |task: &Task, label: &str| {
        let text = json!({ "label": [label] }).to_string();
        let filters = Filters::parse(Some(&text), &FILTERS).unwrap();
        TaskFilter::new(&state, filters, "n").unwrap().matches(&state, task)
    };
    let task = stopping(json!({ "Image": "i", "Labels": { NAMESPACE: "shop" } }));
    assert!(listed(&task, &format!("{NAMESPACE}=shop")));
    assert!(!listed(&task, &format!("{NAMESPACE}=other")));
    let alone = stopping(json!({ "Image": "i" }));
    assert!(!listed(&alone, &format!("{NAMESPACE}=shop")));
}
