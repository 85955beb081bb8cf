//! Published ports that do not answer on every node, because a node that joined later uses them
//! itself.
use super::finding;
use crate::own_ports::OwnPorts;
use shoal_model::{Fault, Finding, Service, Severity, State};

/// The findings about the services that `wanted` selects.
pub(super) fn findings(state: &State, wanted: impl Fn(&Service) -> bool) -> Vec<Finding> {
    let own = OwnPorts::of(state);
    // The allocator reports a port that all nodes use.
    let found = own.iter().filter(|own| own.node.is_some()).filter_map(|own| {
        let service = state.port_holder(own.key).filter(|service| wanted(service))?;
        let object = format!("service {}", service.name());
        let what = format!("{own}, so the service does not answer there");
        Some(finding(Severity::Warning, Fault::PortConflict, &object, what, own.remedy()))
    });
    found.collect()
}
