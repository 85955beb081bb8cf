//! Compares two specifications of a service, to decide whether its tasks have to be replaced.
use crate::{Revision, revise, uses_routing_mesh};
use serde_json::Value;
use shoal_model::{PortAddresses, Service, State, TaskState, Timestamp, comparable, docker};
use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

/// Maximum number of earlier versions that a service remembers. Tasks of older ones are replaced.
const MAX_EARLIER_VERSIONS: usize = 16;

/// Whether tasks made from `old` have to be replaced for `new`. Only the task template, the
/// networks and the published ports matter.
///
/// Clients read a specification and send it back with one field changed. Some clients write empty
/// fields, and others omit them, so empty and missing fields compare equal.
pub(crate) fn revision(old: &docker::ServiceSpec, new: &docker::ServiceSpec) -> Revision {
    let (mut old, mut new) = (essence(old), essence(new));
    if old == new {
        return Revision::None;
    }
    for [template, ..] in [&mut old, &mut new] {
        if let Value::Object(fields) = template {
            fields.remove("Placement");
        }
    }
    if old == new { Revision::Placement } else { Revision::Tasks }
}

/// Returns `service`, an update of `present`, to an earlier version if tasks of that one were made
/// from its present specification. They stay, as in Docker: so the earlier deployment undoes one that
/// went wrong.
pub(crate) fn restore_version(state: &State, present: &Service, service: &mut Service) {
    let live = state.tasks_of_service(&present.id).filter(|t| t.desired <= TaskState::Running);
    let live: BTreeSet<u64> = live.map(|task| task.spec_version).collect();
    let mut versions = present.earlier_versions.clone();
    versions.push((present.spec_version, digest(&present.spec, present.image_id.as_deref())));
    if let Some(previous) = &present.previous_spec {
        let image = present.previous_image_id.as_deref();
        versions.push((present.previous_spec_version, digest(previous, image)));
    }
    versions.sort_unstable();
    versions.dedup_by_key(|(version, _)| *version);
    versions.retain(|(version, _)| live.contains(version));
    let surplus = versions.len().saturating_sub(MAX_EARLIER_VERSIONS);
    versions.drain(..surplus);
    let wanted = digest(&service.spec, service.image_id.as_deref());
    if let Some((version, _)) = versions.iter().rfind(|(_, made_from)| *made_from == wanted) {
        service.spec_version = *version;
        // All tasks of a version share one template, to the letter.
        if let Some(template) = state.template(&present.id, *version) {
            service.spec.task_template = Some(docker::TaskSpec::clone(template));
        }
    }
    service.earlier_versions = versions;
}

/// Keeps the tasks of `present` if `updated` would replace them only because it adds a digest to
/// their tag. The caller knows that they run that image. Later tasks get the digest.
pub fn keep_tasks_for_digest(present: &Service, updated: &mut Service, now: Timestamp) {
    let mut unpinned = updated.spec.clone();
    let container = unpinned.task_template.as_mut().and_then(|task| task.container_spec.as_mut());
    let Some(image) = container.and_then(|container| container.image.as_mut()) else { return };
    let Some(digest_start) = image.find('@') else { return };
    image.truncate(digest_start);
    if revision(&present.spec, &unpinned) != Revision::Tasks {
        tracing::debug!(service = present.name(), "recording a digest without replacing tasks");
        updated.placement_versions =
            revise(present, unpinned, Revision::Placement, now).placement_versions;
    }
}

/// A digest of what tasks are made from. If another version of this program computes another one,
/// tasks are replaced that could stay.
fn digest(spec: &docker::ServiceSpec, image_id: Option<&str>) -> u64 {
    let mut hasher = DefaultHasher::new();
    essence(spec).map(|part| part.to_string()).hash(&mut hasher);
    image_id.hash(&mut hasher);
    hasher.finish()
}

fn essence(spec: &docker::ServiceSpec) -> [Value; 4] {
    let of = |value: Result<Value, serde_json::Error>| comparable(value.unwrap_or_default());
    [
        of(serde_json::to_value(&spec.task_template)),
        of(serde_json::to_value(&spec.networks)),
        of(serde_json::to_value(&spec.endpoint_spec)),
        // A canary's tasks have an address in the ingress network.
        match PortAddresses::for_tasks(spec) {
            None => Value::Bool(uses_routing_mesh(spec)),
            // Ports in mode `host` get their addresses when a task starts.
            Some(addresses) => serde_json::json!([uses_routing_mesh(spec), addresses]),
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(json: Value) -> docker::ServiceSpec {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn empty_fields_equal_absent_ones_and_others_are_a_change() {
        let plain = spec(serde_json::json!({
            "TaskTemplate": {"ContainerSpec": {"Image": "i", "Args": ["a"]}}
        }));
        let wordy = spec(serde_json::json!({
            "Labels": {"a": "b"},
            "TaskTemplate": {
                "ContainerSpec": {"Image": "i", "Args": ["a"], "DNSConfig": {}, "Isolation": "default"},
                "Resources": {"Limits": {}, "Reservations": {}}, "Placement": {},
                "ForceUpdate": 0, "Runtime": "container"
            },
            "EndpointSpec": {"Mode": "vip"}
        }));
        assert_eq!(revision(&plain, &wordy), Revision::None);
        for other in [
            serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Image": "j", "Args": ["a"]}}}),
            serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Image": "i", "Args": ["a", ""]}}}),
            serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Image": "i", "Args": ["a"]}, "ForceUpdate": 1}}),
            serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Image": "i", "Args": ["a"]}, "RestartPolicy": {"Delay": 0}}}),
            serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Image": "i", "Args": ["a"]}}, "EndpointSpec": {"Ports": [{"TargetPort": 80}]}}),
            serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Image": "i", "Args": ["a"], "Labels": {"x": ""}}}}),
            serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Image": "i", "Args": ["a"]}, "Resources": {"SwapBytes": 0}}}),
            serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Image": "i", "Args": ["a"]}, "Resources": {"MemorySwappiness": 0}}}),
        ] {
            assert_eq!(revision(&plain, &spec(other.clone())), Revision::Tasks, "{other}");
        }
    }

    #[test]
    fn a_label_replaces_tasks_only_if_its_row_says_so() {
        use shoal_labels::{ALL, PUBLISH_ADDRESSES, Place, Replaces};
        let plain = spec(serde_json::json!({
            "TaskTemplate": {"ContainerSpec": {"Image": "i"}},
            "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}]}
        }));
        for row in ALL.iter().filter(|row| row.places.contains(&Place::Service)) {
            let value = if row.name == PUBLISH_ADDRESSES { "80=127.0.0.1" } else { "1" };
            let labels = Some([(row.name.to_owned(), value.to_owned())].into());
            let labelled = docker::ServiceSpec { labels, ..plain.clone() };
            let is_live = revision(&plain, &labelled) == Revision::None;
            assert_eq!(is_live, row.replaces_tasks() == Replaces::Never, "{}", row.name);
        }
    }

    /// Docker's client sorts them in every update.
    #[test]
    fn mounts_in_another_order_are_no_change() {
        let with = |targets: [&str; 2]| {
            let mounts = targets.map(|at| serde_json::json!({"Type": "tmpfs", "Target": at}));
            spec(serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Mounts": mounts}}}))
        };
        assert_eq!(revision(&with(["/b", "/a"]), &with(["/a", "/b"])), Revision::None);
        assert_eq!(revision(&with(["/b", "/a"]), &with(["/a", "/c"])), Revision::Tasks);
    }

    #[test]
    fn secrets_in_another_order_are_no_change() {
        let using = |ids: &[&str]| {
            let one =
                |id: &&str| serde_json::json!({"SecretID": id, "File": {"Name": id, "Mode": 0}});
            let secrets: Vec<Value> = ids.iter().map(one).collect();
            spec(serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Secrets": secrets}}}))
        };
        assert_eq!(revision(&using(&["a", "b"]), &using(&["b", "a"])), Revision::None);
        assert_eq!(revision(&using(&["a", "b"]), &using(&["a"])), Revision::Tasks);
        let mut readable = using(&["a"]);
        let container = readable.task_template.as_mut().unwrap().container_spec.as_mut().unwrap();
        container.secrets.as_mut().unwrap()[0].file.as_mut().unwrap().mode = Some(0o444);
        assert_eq!(revision(&using(&["a"]), &readable), Revision::Tasks);
    }

    #[test]
    fn a_change_of_placement_alone_is_recognised() {
        let placed = |constraint: &str, image: &str| {
            spec(serde_json::json!({"TaskTemplate": {
                "ContainerSpec": {"Image": image}, "Placement": {"Constraints": [constraint]}
            }}))
        };
        let anywhere = spec(serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Image": "i"}}}));
        let here = placed("node.role==worker", "i");
        assert_eq!(revision(&anywhere, &here), Revision::Placement);
        assert_eq!(revision(&here, &placed("node.role==manager", "i")), Revision::Placement);
        assert_eq!(revision(&here, &placed("node.role==manager", "j")), Revision::Tasks);
    }
}
