//! Checks the labels of a whole stack, so that none of it is deployed if a guard would have no effect.
use crate::{PlanError, Spec as _};
use shoal_labels::{Place, check};
use shoal_model::{admit_labels, borrowed_labels, docker::ServiceSpec};
use shoal_stackfile::TypedStack;

/// The warnings for a service.
pub(crate) fn of_service(
    spec: &ServiceSpec,
    present: Option<&ServiceSpec>,
) -> Result<Vec<String>, PlanError> {
    let service = spec.name();
    let problems = admit_labels(spec, present).map_err(|error| PlanError::Label {
        service: service.to_owned(),
        cause: error.to_string(),
    })?;
    let warnings = shoal_routes::label_warnings(&problems, &borrowed_labels(spec.labels.as_ref()));
    Ok(warnings.iter().map(|text| format!("{service}: {text}")).collect())
}

/// The warnings for networks, secrets and configs.
pub(crate) fn of_objects(stack: &TypedStack) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut add = |place, name: Option<&str>, labels| {
        let name = name.unwrap_or_default();
        warnings.extend(check(place, &labels).iter().map(|problem| format!("{name}: {problem}")));
    };
    for network in stack.networks.values() {
        add(Place::Network, Some(&network.name), borrowed_labels(network.labels.as_ref()));
    }
    for secret in stack.secrets.values() {
        add(Place::Secret, secret.name.as_deref(), borrowed_labels(secret.labels.as_ref()));
    }
    for config in stack.configs.values() {
        add(Place::Config, config.name.as_deref(), borrowed_labels(config.labels.as_ref()));
    }
    warnings
}
