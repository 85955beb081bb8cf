use super::*;
use crate::{Revision, dependency_object, new_dependency, testing::World};
use docker::ServiceSpecUpdateConfigFailureActionEnum as Action;
use serde_json::{from_value, json};
use shoal_model::DependencySpec;
use std::sync::Arc;

fn publishing(mode: &str) -> docker::ServiceSpec {
    let port = json!({ "TargetPort": 80, "PublishedPort": 8080, "PublishMode": mode });
    from_value(json!({ "EndpointSpec": { "Ports": [port] } })).unwrap()
}

/// A service that has just lost its secret, config, network and port by an update.
fn updated(replicas: i64, action: Action) -> World {
    let mut world = World::new();
    world.node("n1");
    world.network("app", "10.0.1.0/24");
    for kind in [DependencyKind::Secret, DependencyKind::Config] {
        let data = Some(b"x".to_vec().into());
        let spec = DependencySpec { name: "old".to_owned(), data, ..DependencySpec::default() };
        let new = new_dependency(&world.state, kind, "id".to_owned(), spec).unwrap();
        world.put(dependency_object(kind, Arc::new(new)));
    }
    let container = json!({
        "Secrets": [{ "SecretID": "id", "SecretName": "old", "File": { "Name": "s" } }],
        "Configs": [{ "ConfigID": "id", "ConfigName": "old", "File": { "Name": "c" } }],
    });
    world.service("web", replicas, &["app"], |spec| {
        spec.task_template.as_mut().unwrap().container_spec = from_value(container).unwrap();
        spec.endpoint_spec = publishing("ingress").endpoint_spec;
    });
    world.run();
    world.pass(60_000);
    world.revise("web", Revision::Tasks, |spec| {
        (spec.task_template, spec.endpoint_spec) = (Some(Default::default()), None);
        let config = spec.update_config.get_or_insert_default();
        (config.failure_action, config.delay) = (Some(action), Some(30_000_000_000));
    });
    world
}

/// Whether the secret, the config, the network, the ingress network and the port are needed.
fn needed(world: &World) -> [bool; 5] {
    let World { state, now, .. } = world;
    [
        check_dependency_unneeded(state, DependencyKind::Secret, "id", *now),
        check_dependency_unneeded(state, DependencyKind::Config, "id", *now),
        check_network_unneeded(state, &state.networks["net-app"], *now),
        check_network_unneeded(state, state.ingress().unwrap(), *now),
        check_ports_unneeded(state, None, &publishing("host"), *now),
    ]
    .map(|result| result.is_err())
}

fn state_of_update(world: &World) -> UpdateState {
    world.of("web").update_status.as_ref().unwrap().state
}

#[test]
fn an_automatic_rollback_keeps_everything_until_the_last_task_was_monitored() {
    let mut world = updated(2, Action::ROLLBACK);
    assert_eq!(needed(&world), [true; 5], "before the orchestrator has seen it");
    world.run();
    world.pass(30_000);
    assert_eq!(needed(&world), [true; 5], "between two slots");
    world.run();
    world.pass(4_999);
    assert_eq!(needed(&world), [true; 5], "while the last task is monitored");
    let own = check_ports_unneeded(&world.state, Some("svc-web"), &publishing("host"), world.now);
    assert_eq!(own, Ok(()));
    world.pass(1);
    world.run();
    // Docker's client has returned by now.
    assert_eq!((needed(&world), state_of_update(&world)), ([false; 5], UpdateState::Updating));
}

#[test]
fn without_an_automatic_rollback_everything_is_free_when_the_new_tasks_run() {
    let mut world = updated(1, Action::PAUSE);
    world.settle();
    assert_eq!(needed(&world), [true, true, true, true, false]);
    world.run();
    assert_eq!((needed(&world), state_of_update(&world)), ([false; 5], UpdateState::Updating));
}

#[test]
fn a_paused_update_keeps_what_a_rollback_by_hand_needs() {
    let mut world = updated(1, Action::PAUSE);
    let task = world.run_until("web", |task| task.spec_version > 1 && task.is_assigned());
    world.end(&task.id, TaskState::Failed);
    world.pass(60_000);
    world.run();
    assert_eq!(state_of_update(&world), UpdateState::Paused);
    let refusal = check_dependency_unneeded(&world.state, DependencyKind::Secret, "id", world.now);
    assert_eq!(
        refusal.unwrap_err().to_string(),
        "secret 'old' is in use by the following service: web, which needs it if its update is \
         rolled back; that update is paused, so roll it back or update the service again"
    );
    world.update("web");
    assert_eq!(needed(&world), [false; 5]);
}

#[test]
fn a_service_without_tasks_keeps_nothing() {
    assert_eq!(needed(&updated(0, Action::ROLLBACK)), [false; 5]);
}
