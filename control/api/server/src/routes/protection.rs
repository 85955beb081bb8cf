//! Keeps the standby and backup labels that a client's specification lacks.
use crate::{error::ApiError, params::Params};
use shoal_decisions::protection::{self, Omission};
use shoal_labels::VOLUME_COPIES;
use shoal_model::{State, docker::ServiceSpec};
use shoal_roles::STACK_LABEL;

/// A deployment and `service update --label-rm` use the same route. Docker's client and Shoal's send
/// `registryAuthFrom` only when they have edited the present specification.
pub(super) fn omission(params: &Params, spec: &ServiceSpec) -> Omission {
    let is_in_stack = spec.labels.as_ref().is_some_and(|labels| labels.contains_key(STACK_LABEL));
    if is_in_stack && params.get("registryAuthFrom").is_none() {
        Omission::Keeps
    } else {
        Omission::Ends
    }
}

/// Completes the specification, and returns the messages for the user.
pub(super) fn carry(
    state: &State,
    present: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
    omission: Omission,
) -> Result<Vec<String>, ApiError> {
    let carried = protection::carry(state, present, spec, omission);
    let messages = carried.map_err(|error| ApiError::bad(error.to_string()))?;
    if !messages.is_empty() {
        tracing::debug!(service = spec.name, ?omission, ?messages, "protection is kept or ended");
    }
    Ok(messages)
}

/// The messages for a rollback, in which the leader keeps the protection.
pub(super) fn of_rollback(
    state: &State,
    present: &ServiceSpec,
    previous: ServiceSpec,
) -> Vec<String> {
    let mut restored = protection::after_rollback(present, previous.clone());
    let is_protection = |name: &&String| *name != VOLUME_COPIES;
    let mut labels = restored.labels.iter().flatten().filter(|(name, _)| is_protection(name));
    if labels
        .any(|(name, value)| previous.labels.as_ref().and_then(|old| old.get(name)) != Some(value))
    {
        return vec!["the rollback keeps the service's standby and backup labels".to_owned()];
    }
    carry(state, Some(present), &mut restored, Omission::Ends).unwrap_or_default()
}
