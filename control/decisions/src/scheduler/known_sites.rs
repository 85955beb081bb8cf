//! The sites that waiting services prefer, kept while one call continues the work of another.
//!
//! With many waiting services, a full call places one task of each. Without this memory, the
//! scheduler would search each service's partners again for every task.
use crate::sites::{Affinity, SitePreference, has_callees};
use shoal_model::State;
use std::collections::HashMap;

/// By the services' ids. Nothing iterates over it, so its order cannot change a decision.
#[derive(Debug, Default)]
pub(super) struct KnownSites(HashMap<String, Known>);

#[derive(Debug)]
struct Known {
    has_callees: bool,
    preference: Option<SitePreference>,
}

impl KnownSites {
    pub(super) fn has_callees(&self, state: &State, service: &str) -> bool {
        self.0.get(service).map_or_else(|| has_callees(state, service), |known| known.has_callees)
    }

    pub(super) fn preference(
        &mut self,
        state: &State,
        affinity: &mut Affinity<'_>,
        service: &str,
    ) -> Option<SitePreference> {
        if let Some(known) = self.0.get(service) {
            return known.preference;
        }
        let preference = affinity.for_new_task(state.services.get(service)?);
        let has_callees = has_callees(state, service);
        self.0.insert(service.to_owned(), Known { has_callees, preference });
        preference
    }
}
