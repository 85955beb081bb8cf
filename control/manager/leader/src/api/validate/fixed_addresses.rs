//! Checks the fixed addresses of a service.
use super::Verdict;
use crate::error::invalid;
use shoal_decisions::{FixedAddressError, check_fixed_addresses};
use shoal_model::{State, docker};

/// Rejects a new service that cannot have its addresses. An existing one, with an `id`, keeps its VIP
/// and gets a warning: releases before 0.5 ignored `ipv4_address`, and their stacks must still deploy.
pub(crate) fn fixed_addresses(
    state: &State,
    id: Option<&str>,
    spec: &docker::ServiceSpec,
) -> Verdict {
    match check_fixed_addresses(state, spec) {
        Err(FixedAddressError::Label(error)) => Err(invalid(error)),
        Err(error) if id.is_none() => Err(invalid(format!("{error}: {}", error.remedy()))),
        _ => Ok(()),
    }
}
