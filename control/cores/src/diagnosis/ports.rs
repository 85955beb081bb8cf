//! Published ports that do not answer on every node, because a node that joined later uses them
//! itself.
use super::finding;
use crate::own_ports::OwnPorts;
use shoal_model::{Fault, Finding, Service, Severity, State, is_in_range};

/// The findings about the services that `wanted` selects.
pub(super) fn findings(state: &State, wanted: impl Fn(&Service) -> bool) -> Vec<Finding> {
    let own = OwnPorts::of(state);
    // The allocator reports a port that all nodes use.
    let found = own.iter().filter(|own| own.node.is_some()).filter_map(|own| {
        let service = state.port_holder(own.key).filter(|service| wanted(service))?;
        // The client was warned, and a range has many others.
        let has = |key| state.port_holder(key).is_some_and(|other| other.id == service.id);
        let severity = if is_in_range(own.key, has) { Severity::Notice } else { Severity::Warning };
        let object = format!("service {}", service.name());
        let what = format!("{own}, so the service does not answer there");
        Some(finding(severity, Fault::PortConflict, &object, what, own.remedy()))
    });
    found.collect()
}
