//! One canonical form for each meaning of a service specification. Clients omit a field, or send it
//! empty, or send its default. All three are stored alike, so an update that changes nothing
//! compares equal and replaces no task. Pure.
use serde_json::{Map, Value};
use shoal_model::{State, USER_MAPS, comparable, docker};

/// Objects whose presence has a meaning, even if they are empty.
const BARE: [&str; 5] = ["Replicated", "Global", "ReplicatedJob", "GlobalJob", "Runtime"];

/// Brings a specification into the form in which it is stored.
pub(crate) fn specification(
    mut spec: docker::ServiceSpec,
) -> Result<docker::ServiceSpec, serde_json::Error> {
    move_networks(&mut spec);
    // A long list reaches the leader only as runs.
    shoal_model::sort_ports(&mut spec);
    // Docker's API has no default for this number if its block is present: it is 0, all tasks at
    // once.
    if let Some(update) = &mut spec.update_config {
        update.parallelism.get_or_insert(0);
    }
    if let Some(rollback) = &mut spec.rollback_config {
        rollback.parallelism.get_or_insert(0);
    }
    // SwarmKit takes a mount without a type as a bind mount, its first type.
    if let Some(template) = &mut spec.task_template {
        name_mount_types(template, docker::MountType::BIND);
    }
    serde_json::from_value(canonical(serde_json::to_value(spec)?))
}

/// Moves networks that older clients send beside the task template into it. Newer clients read only
/// those in the template, and would send the specification back without the others.
pub(crate) fn move_networks(spec: &mut docker::ServiceSpec) {
    if let Some(networks) = spec.networks.take().filter(|list| !list.is_empty()) {
        let template = spec.task_template.get_or_insert_default();
        if template.networks.as_ref().is_none_or(Vec::is_empty) {
            template.networks = Some(networks);
        }
    }
}

/// Sets the type of mounts that have none. In stored specifications a missing type means a volume.
pub(super) fn name_mount_types(template: &mut docker::TaskSpec, missing: docker::MountType) {
    let container = template.container_spec.as_mut();
    for mount in container.and_then(|container| container.mounts.as_mut()).into_iter().flatten() {
        mount.typ.get_or_insert(missing);
    }
}

/// Keeps the task template of `old` if `new` asks for the same tasks in another spelling. So no
/// task is replaced because a client, or a version of this program, writes the specification
/// differently.
pub(crate) fn keep_tasks(state: &State, old: &docker::ServiceSpec, new: &mut docker::ServiceSpec) {
    if essence(state, old) == essence(state, new) {
        new.task_template.clone_from(&old.task_template);
        new.networks.clone_from(&old.networks);
    }
}

/// If `new` differs from `old` only by a digest for its image's tag, and by its placement: the name
/// with that digest, and `new` without it.
pub(crate) fn without_new_digest(
    state: &State,
    old: &docker::ServiceSpec,
    new: &docker::ServiceSpec,
) -> Option<(String, docker::ServiceSpec)> {
    let mut unpinned = new.clone();
    let image = unpinned.task_template.as_mut()?.container_spec.as_mut()?.image.as_mut()?;
    let pinned = image.clone();
    image.truncate(image.find('@')?);
    let [old, new] = [old, &unpinned].map(|spec| {
        let mut template = essence(state, spec);
        template.as_object_mut().map(|fields| fields.remove("Placement"));
        template
    });
    (old == new).then_some((pinned, unpinned))
}

/// The task template without Docker's defaults, for comparisons.
pub(super) fn essence(state: &State, spec: &docker::ServiceSpec) -> Value {
    let mut spec = spec.clone();
    move_networks(&mut spec);
    let mut template = spec.task_template.unwrap_or_default();
    name_mount_types(&mut template, docker::MountType::VOLUME);
    for network in template.networks.iter_mut().flatten() {
        let named = network.target.as_deref().and_then(|name| state.network_named(name));
        if let Some(named) = named {
            network.target = Some(named.id.clone());
        }
    }
    comparable(serde_json::to_value(template).unwrap_or_default())
}

/// Removes the fields of a specification that mean the same as a missing field.
pub(crate) fn canonical(spec: Value) -> Value {
    match spec {
        Value::Object(map) => Value::Object(object(map)),
        other => other,
    }
}

fn object(map: Map<String, Value>) -> Map<String, Value> {
    map.into_iter()
        .map(|(key, value)| {
            let value = match value {
                Value::Object(inner) if !USER_MAPS.contains(&key.as_str()) => {
                    Value::Object(object(inner))
                }
                Value::Array(items) => items.into_iter().map(canonical).collect(),
                other => other,
            };
            (key, value)
        })
        .filter(|(key, value)| !means_nothing(key, value))
        .collect()
}

fn means_nothing(key: &str, value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => match key {
            "Runtime" => text == "container",
            "Isolation" => text == "default",
            _ => text.is_empty(),
        },
        Value::Array(items) => items.is_empty(),
        Value::Object(map) => map.is_empty() && !BARE.contains(&key),
        Value::Bool(on) => !on && ["TTY", "OpenStdin", "ReadOnly"].contains(&key),
        // `Window` stays: clients that have sent 0 expect it back, as from Docker.
        Value::Number(n) => n.as_u64() == Some(0) && ["ForceUpdate", "MaxAttempts"].contains(&key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn empty_and_default_fields_are_the_same_as_absent_ones() {
        let explicit = json!({
            "Name": "web", "Labels": {}, "Mode": { "Replicated": {} },
            "TaskTemplate": {
                "ForceUpdate": 0, "Runtime": "container", "Networks": [],
                "ContainerSpec": { "Image": "i", "Args": null, "Isolation": "default", "DNSConfig": {} },
                "Resources": { "Limits": {}, "Reservations": {} }, "Placement": {},
            },
        });
        let omitted = json!({
            "Name": "web", "Mode": { "Replicated": {} },
            "TaskTemplate": { "ContainerSpec": { "Image": "i" } },
        });
        assert_eq!(canonical(explicit), omitted);
        assert_eq!(canonical(omitted.clone()), omitted);
    }

    #[test]
    fn what_means_something_stays() {
        let spec = json!({
            "Labels": { "empty": "" },
            "Mode": { "Replicated": { "Replicas": 0 } },
            "UpdateConfig": { "Parallelism": 0 },
            "TaskTemplate": {
                "ForceUpdate": 2, "ContainerSpec": { "Init": false, "TTY": true },
                "RestartPolicy": { "Delay": 0, "Window": 0 },
            },
        });
        assert_eq!(canonical(spec.clone()), spec);
    }

    fn spec(template: Value, networks: Value) -> docker::ServiceSpec {
        let spec = json!({ "Name": "web", "TaskTemplate": template, "Networks": networks });
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn networks_beside_the_template_go_into_it_unless_it_has_some() {
        let on = |name: &str| json!([{ "Target": name }]);
        let of = |spec: docker::ServiceSpec| {
            let spec = specification(spec).unwrap();
            assert_eq!(spec.networks, None);
            let networks = spec.task_template.and_then(|t| t.networks).unwrap_or_default();
            networks.into_iter().filter_map(|n| n.target).collect::<Vec<_>>()
        };
        assert_eq!(of(spec(json!({}), on("old"))), ["old"]);
        assert_eq!(of(spec(json!({ "Networks": on("new") }), on("old"))), ["new"]);
        assert_eq!(of(spec(json!({ "Networks": [] }), on("old"))), ["old"]);
    }

    #[test]
    fn a_mount_without_a_type_is_a_bind_mount_unless_it_is_stored_so() {
        let state = State::default();
        let mounted =
            |mount: Value| json!({ "ContainerSpec": { "Image": "i", "Mounts": [mount] } });
        let plain = json!({ "Source": "data", "Target": "/data" });
        let new = specification(spec(mounted(plain.clone()), Value::Null)).unwrap();
        let stored = serde_json::to_value(&new).unwrap();
        assert_eq!(stored["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Type"], "bind");
        // As an earlier version stored it, and as it is shown and sent back.
        let old = spec(mounted(plain.clone()), Value::Null);
        let mut shown = plain;
        shown["Type"] = "volume".into();
        let mut sent_back = specification(spec(mounted(shown), Value::Null)).unwrap();
        keep_tasks(&state, &old, &mut sent_back);
        assert_eq!(sent_back.task_template, old.task_template);
    }

    #[test]
    fn a_template_that_is_only_written_otherwise_is_kept() {
        let state = State::default();
        let old = spec(
            json!({ "ContainerSpec": { "Image": "i" }, "RestartPolicy": { "Delay": 5 } }),
            json!([{ "Target": "n" }]),
        );
        let sent_back = json!({
            "ContainerSpec": { "Image": "i", "TTY": false, "Healthcheck": null, "DNSConfig": {} },
            "RestartPolicy": { "Condition": "any", "Delay": 5, "MaxAttempts": 0, "Window": 0 },
            "Resources": { "Limits": {}, "Reservations": {} }, "Placement": {}, "ForceUpdate": 0,
            "Networks": [{ "Target": "n" }], "Runtime": "container",
        });
        let mut new = specification(spec(sent_back.clone(), Value::Null)).unwrap();
        keep_tasks(&state, &old, &mut new);
        assert_eq!((&new.task_template, &new.networks), (&old.task_template, &old.networks));
        for (field, value) in
            [("Delay", json!(0)), ("MaxAttempts", json!(1)), ("Condition", json!("none"))]
        {
            let mut other = sent_back.clone();
            other["RestartPolicy"][field] = value;
            let mut new = specification(spec(other, Value::Null)).unwrap();
            keep_tasks(&state, &old, &mut new);
            assert_ne!(new.task_template, old.task_template, "{field}");
        }
    }
}
