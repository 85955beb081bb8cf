//! Services that do not have their fixed addresses.
use super::finding;
use crate::check_fixed_addresses;
use shoal_model::{Fault, Finding, Severity, State};

pub(super) fn findings(state: &State) -> impl Iterator<Item = Finding> {
    state.services.values().filter_map(|service| {
        let error = check_fixed_addresses(state, &service.spec).err()?;
        let object = format!("service {}", service.name());
        let what = error.to_string();
        Some(finding(Severity::Warning, Fault::AddressUnavailable, &object, what, error.remedy()))
    })
}
