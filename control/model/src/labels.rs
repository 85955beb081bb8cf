//! The labels of a service's specification, checked against the table of labels.
use crate::docker;
use shoal_labels::{Labels, Place, Problem, admit, asks_for_route, check, check_service};

/// Borrows a map of labels for a check.
pub fn borrowed_labels<'a, Map>(labels: Option<&'a Map>) -> Labels<'a>
where
    &'a Map: IntoIterator<Item = (&'a String, &'a String)>,
{
    labels.into_iter().flatten().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// The problems of the labels of a service, its containers and its volumes, the worst first.
pub fn label_problems(spec: &docker::ServiceSpec) -> Vec<Problem> {
    let container = spec.task_template.as_ref().and_then(|task| task.container_spec.as_ref());
    let of_tasks = borrowed_labels(container.and_then(|container| container.labels.as_ref()));
    let mut problems = check_service(&borrowed_labels(spec.labels.as_ref()), &of_tasks);
    let mounts = container.into_iter().flat_map(|container| container.mounts.iter().flatten());
    for volume in mounts.filter_map(|mount| mount.volume_options.as_ref()) {
        problems.extend(check(Place::Volume, &borrowed_labels(volume.labels.as_ref())));
    }
    problems.sort();
    problems.dedup();
    problems
}

/// Decides on the labels of a new service, or of an update of `present`. Returns the warnings.
///
/// # Errors
/// With a guard that would have no effect, unless the service has that problem already.
pub fn admit_labels(
    spec: &docker::ServiceSpec,
    present: Option<&docker::ServiceSpec>,
) -> Result<Vec<Problem>, Problem> {
    let has_route = |spec: &docker::ServiceSpec| {
        spec.labels.iter().flatten().any(|(name, _)| asks_for_route(name))
    };
    // A first route would open what the stored mistake has left closed so far.
    let present = present.filter(|present| has_route(present) || !has_route(spec));
    admit(label_problems(spec), &present.map(label_problems).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn spec(labels: &Value) -> docker::ServiceSpec {
        let container = json!({ "ContainerSpec": { "Labels": { "shoal.http.users": "a:b" } } });
        serde_json::from_value(json!({ "Labels": labels, "TaskTemplate": container })).unwrap()
    }

    #[test]
    fn a_service_with_a_misplaced_guard_can_be_updated_but_gets_no_first_route() {
        let (plain, routed) = (spec(&json!({})), spec(&json!({ "shoal.http.host": "a" })));
        assert!(admit_labels(&routed, None).is_err());
        assert!(admit_labels(&routed, Some(&plain)).is_err());
        assert_eq!(admit_labels(&routed, Some(&routed)).unwrap().len(), 1);
        assert_eq!(admit_labels(&plain, Some(&plain)).unwrap().len(), 1);
    }
}
