//! What is accepted breaks nothing: large services, and removals during an update.

use crate::support::*;
use serde_json::{from_value, json};
use shoal_manager::Manager;
use shoal_model::{ControlError, DependencyKind, DependencySpec, TaskState, docker};

fn with_ports(name: &str, count: i64, mode: &str) -> docker::ServiceSpec {
    let port =
        |port: i64| json!({ "TargetPort": port, "PublishedPort": port, "PublishMode": mode });
    let ports: Vec<_> = (10_000..10_000 + count).map(port).collect();
    let endpoint_spec = from_value(json!({ "Ports": ports })).ok();
    docker::ServiceSpec { endpoint_spec, ..service(name, 1, &[]) }
}

async fn update(
    manager: &Manager,
    id: &str,
    spec: docker::ServiceSpec,
    rollback: bool,
) -> Result<(), ControlError> {
    let version = manager.store().read(|state| state.services[id].meta.version);
    manager.update_service(id, version, spec, rollback).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_with_the_longest_list_of_ports_or_more_is_allocated_and_updated() {
    for count in [12_000_u16, 20_000] {
        let dir = tempfile::tempdir().unwrap();
        let manager = init(dir.path()).await;
        let spec = with_ports("phone", count.into(), "ingress");
        let id = manager.create_service(spec.clone()).await.unwrap();
        wait_until(&manager, "a task with addresses", |state| {
            state.tasks.values().any(|task| task.status.state == TaskState::Pending)
        })
        .await;
        let mode = service("phone", 2, &[]).mode;
        update(&manager, &id, docker::ServiceSpec { mode, ..spec }, false).await.unwrap();
        let ports =
            manager.store().read(|s| s.services[&id].endpoint.as_ref().unwrap().ports.len());
        assert_eq!(ports, usize::from(count));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_would_not_fit_later_is_refused_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    let labels = |bytes: usize| Some([("long".to_owned(), "x".repeat(bytes))].into());
    for name in ["a", "b"] {
        let network = docker::NetworkCreateRequest { labels: labels(600_000), ..overlay(name) };
        manager.create_network(network).await.unwrap();
    }
    let mut aliased = service("web", 1, &["a"]);
    aliased.task_template.as_mut().unwrap().networks.as_mut().unwrap()[0].aliases =
        Some((0..1_001).map(|number| format!("name{number}")).collect());
    let mut unnumbered = with_ports("web", 16_385, "host");
    let ports = unnumbered.endpoint_spec.as_mut().unwrap().ports.as_mut().unwrap();
    ports.iter_mut().for_each(|port| port.published_port = None);
    for (spec, words) in [
        (unnumbered, "at most 16384, not 16385"),
        (aliased, "too many aliases"),
        (
            docker::ServiceSpec { labels: labels(500_000), ..with_ports("web", 10_000, "ingress") },
            "service web is too large",
        ),
        (service("web", 1, &["a", "b"]), "the networks of service web are too large"),
    ] {
        let refusal = manager.create_service(spec).await.unwrap_err();
        assert!(refusal.message.contains(words), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_finds_what_it_needs_or_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    let kind = DependencyKind::Secret;
    let data = Some(b"x".to_vec().into());
    let secret = DependencySpec { name: "key".to_owned(), data, ..DependencySpec::default() };
    let key = manager.create_dependency(kind, secret).await.unwrap();
    let network = manager.create_network(overlay("app")).await.unwrap();
    let mut spec = service("web", 1, &["app"]);
    let reference = json!([{ "SecretID": key, "SecretName": "key", "File": { "Name": "key" } }]);
    spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap().secrets =
        from_value(reference).unwrap();
    let web = manager.create_service(spec).await.unwrap();
    wait_until(&manager, "a task", |state| !state.tasks.is_empty()).await;

    // No node runs tasks, so the update does not end.
    update(&manager, &web, service("web", 1, &[]), false).await.unwrap();
    wait_until(&manager, "a new task", |s| s.tasks.values().any(|task| task.spec_version > 1))
        .await;
    let secret = manager.remove_dependency(kind, &key).await;
    for refusal in [secret, manager.remove_network(&network).await] {
        let refusal = refusal.unwrap_err();
        assert!(refusal.message.contains("web, which needs it if its update"), "{refusal}");
    }
    update(&manager, &web, Default::default(), true).await.unwrap();

    // An update without tasks has nothing to wait for.
    update(&manager, &web, service("web", 0, &[]), false).await.unwrap();
    wait_until(&manager, "no task", |s| s.tasks.values().all(|t| t.desired > TaskState::Running))
        .await;
    manager.remove_network(&network).await.unwrap();
    let refusal = update(&manager, &web, Default::default(), true).await.unwrap_err();
    let words = format!("network {network} not found; so service web cannot be rolled back");
    assert!(refusal.message.contains(&words), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_that_the_nodes_maps_could_not_hold_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let manager = init(dir.path()).await;
    let names = Vec::from_iter((0..14).map(|n| format!("net{n}")));
    for (n, name) in names.iter().enumerate() {
        let ipam =
            from_value(json!({ "Config": [{ "Subnet": format!("172.{}.0.0/16", 18 + n) }] }));
        let request = docker::NetworkCreateRequest { ipam: ipam.ok(), ..overlay(name) };
        manager.create_network(request).await.unwrap();
    }
    let wide =
        |replicas| service("wide", replicas, &Vec::from_iter(names.iter().map(String::as_str)));
    let created = manager.create_service(wide(10_000)).await.unwrap_err();
    let id = manager.create_service(wide(1)).await.unwrap();
    for refusal in [created, update(&manager, &id, wide(10_000), false).await.unwrap_err()] {
        assert!(refusal.message.contains("140000 addresses of tasks"), "{refusal}");
    }
}
