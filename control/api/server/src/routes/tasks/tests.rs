use super::*;
use serde_json::json;
use shoal_model::{MadeBy, Meta, TaskStatus, TaskTimes, Timestamp};

fn stopping(container: serde_json::Value) -> Task {
    let spec: docker::TaskSpec =
        serde_json::from_value(json!({ "ContainerSpec": container })).unwrap();
    Task {
        id: "t".to_owned(),
        meta: Meta::default(),
        service_id: "removed".to_owned(),
        slot: 1,
        node_id: Some("n".to_owned()),
        spec: spec.into(),
        spec_version: 1,
        name: "shop_web.1.t".to_owned(),
        desired: TaskState::Remove,
        not_before: Timestamp::default(),
        status: TaskStatus {
            state: TaskState::Running,
            since: Timestamp::default(),
            message: "started".to_owned(),
            err: String::new(),
            cause: None,
            container: None,
        },
        networks: Vec::new(),
        made_by: MadeBy::Scale,
        restarts: 0,
        replaces: None,
        expectation: None,
        job_iteration: None,
        times: TaskTimes::default(),
        assigned_generic_resources: Vec::new(),
        host_ports: Vec::new(),
        host_addresses: None,
        empty_volumes: Vec::new(),
        lacks_addresses: false,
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
