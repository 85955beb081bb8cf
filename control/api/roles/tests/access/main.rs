//! The rules of tokens and roles, over a state in memory.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail as tests do")]

mod classes;
mod deployer;
mod exits;
mod grants;
mod tokens;

use serde_json::{Value, json};
use shoal_model::{
    Change, DataFormat, Object, Service, State, Timestamp,
    access::{Permit, TokenRole},
};
use shoal_roles::STACK_LABEL;
use std::sync::Arc;

const NOW: Timestamp = Timestamp(1_000);

fn apply(state: &mut State, changes: Vec<Change>) {
    state.apply(state.version + 1, NOW, changes).unwrap();
}

fn empty_state() -> State {
    let mut state = State::default();
    let migration = state.migration(DataFormat::V7);
    apply(&mut state, vec![migration]);
    state
}

/// The deployer of the stack `shop`.
fn permit() -> Permit {
    Permit {
        name: "ci".into(),
        role: TokenRole::Deployer,
        stacks: vec!["shop".into()],
        domains: vec!["shop.example".into(), "*.apps.example".into()],
        ports: vec![(8080, 8081)],
        networks: vec!["edge".into(), "lan".into(), "wired".into()],
        created: NOW,
        expires: Timestamp(2_000),
    }
}

fn merge(into: &mut Value, more: &Value) {
    match more.as_object().filter(|_| into.is_object()) {
        Some(fields) => fields.iter().for_each(|(key, value)| merge(&mut into[key], value)),
        None => *into = more.clone(),
    }
}

/// A service as `stack deploy` makes it, with further fields.
fn spec(stack: &str, short: &str, more: &Value) -> shoal_model::docker::ServiceSpec {
    let mut spec = json!({
        "Name": format!("{stack}_{short}"),
        "Labels": { STACK_LABEL: stack },
        "TaskTemplate": { "ContainerSpec": { "Image": "web:1", "Labels": { STACK_LABEL: stack } } },
    });
    merge(&mut spec, more);
    serde_json::from_value(spec).unwrap()
}

/// Its id is its name.
fn service(stack: &str, short: &str, more: &Value) -> Service {
    Service::new(format!("{stack}_{short}"), spec(stack, short, more), NOW)
}

fn put(state: &mut State, service: Service) {
    apply(state, vec![Change::Put(Object::Service(Arc::new(service)))]);
}
