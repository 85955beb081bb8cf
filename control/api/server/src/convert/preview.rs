//! What an update of a service would change. Pure.
use super::canonical::{essence, move_networks};
use serde_json::{Value, json};
use shoal_decisions::uses_routing_mesh;
use shoal_model::{State, comparable, docker, with_scaled_replicas};
use std::collections::BTreeSet;

/// `Fields` has the paths of the fields that differ, without their values, which may be passwords.
/// `Replaces` is `all` tasks, `none`, or those that are `misplaced` by the new placement.
pub(crate) fn preview(state: &State, old: &docker::ServiceSpec, new: docker::ServiceSpec) -> Value {
    let new = with_scaled_replicas(Some(old), new);
    let moves_ingress = uses_routing_mesh(old) != uses_routing_mesh(&new);
    let [old, new] = [old.clone(), new].map(|mut spec| {
        move_networks(&mut spec);
        let mut whole = comparable(json!(spec));
        whole["TaskTemplate"] = essence(state, &spec);
        whole
    });
    let mut fields = Vec::new();
    differences(&mut Vec::new(), &old, &new, &mut fields);
    let below = |start: &str| fields.iter().filter(|field| field.starts_with(start)).count();
    let placement = below("TaskTemplate.Placement");
    let replaces = match moves_ingress || below("TaskTemplate") + below("EndpointSpec") > placement
    {
        true => "all",
        false if placement > 0 => "misplaced",
        false => "none",
    };
    json!({ "Fields": fields, "Replaces": replaces })
}

fn differences<'a>(path: &mut Vec<&'a str>, old: &'a Value, new: &'a Value, to: &mut Vec<String>) {
    let objects = [old, new].into_iter().filter_map(Value::as_object);
    let keys: BTreeSet<&String> = objects.flat_map(|fields| fields.keys()).collect();
    if keys.is_empty() && old != new {
        to.push(path.join("."));
    }
    for key in keys {
        path.push(key);
        differences(path, &old[key], &new[key], to);
        path.pop();
    }
}
