//! The names outside the cluster that the addresses in flows and connections stand for.
use shoal_lb::AnswerMaps;
use shoal_model::FlowEnd;
use std::{collections::BTreeMap, path::Path};

/// What the name servers have told the services with a policy. Other services' names are not kept.
#[derive(Debug, Default)]
pub(crate) struct OutsideNames {
    /// The hashes of those services, by their names.
    services: BTreeMap<String, u64>,
    maps: Option<AnswerMaps>,
}

impl OutsideNames {
    pub(crate) fn new(services: BTreeMap<String, u64>, bpf_root: &Path) -> OutsideNames {
        let maps = (!services.is_empty()).then(|| AnswerMaps::open(bpf_root).ok()).flatten();
        OutsideNames { services, maps }
    }

    /// Adds the name of a destination. Returns whether that is outside, and the source has a policy.
    pub(crate) fn complete(&self, source: &FlowEnd, destination: &mut FlowEnd) -> bool {
        let service = source.service.as_ref().and_then(|name| self.services.get(name));
        let (Some(service), Some(address), None) =
            (service, destination.address, &destination.service)
        else {
            return false;
        };
        destination.name =
            self.maps.as_ref().and_then(|maps| maps.name_of(*service, address.into()));
        true
    }
}
