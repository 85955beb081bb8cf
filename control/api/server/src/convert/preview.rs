//! What an update of a service would change. Pure.
use super::canonical::{essence, move_networks};
use serde_json::Value;
use shoal_decisions::uses_routing_mesh;
use shoal_model::{
    State, docker,
    previews::{Preview, Replaces, comparable_spec},
    with_scaled_replicas,
};
use std::collections::BTreeSet;

/// Finds the fields that differ, and the tasks that are replaced.
pub(crate) fn preview(
    state: &State,
    old: &docker::ServiceSpec,
    new: docker::ServiceSpec,
) -> Preview {
    let new = with_scaled_replicas(Some(old), new);
    let moves_ingress = uses_routing_mesh(old) != uses_routing_mesh(&new);
    let [old, new] = [old.clone(), new].map(|mut spec| {
        move_networks(&mut spec);
        let template = essence(state, &spec);
        spec.task_template = None;
        let mut whole = comparable_spec(&spec);
        whole["TaskTemplate"] = template;
        whole
    });
    let mut fields = Vec::new();
    differences(&mut Vec::new(), &old, &new, &mut fields);
    let below = |start: &str| fields.iter().filter(|field| field.starts_with(start)).count();
    let placement = below("TaskTemplate.Placement");
    let replaces = match moves_ingress || below("TaskTemplate") + below("EndpointSpec") > placement
    {
        true => Replaces::All,
        false if placement > 0 => Replaces::Misplaced,
        false => Replaces::None,
    };
    Preview { fields, replaces, ..Preview::default() }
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
