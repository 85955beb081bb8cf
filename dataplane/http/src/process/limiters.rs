//! The limiters of a snapshot's services. Each keeps its state until its service or its label changes.
use super::snapshot::Service;
use crate::cores::overload::Limiter;
use shoal_routes::MaxRequests;
use std::{collections::HashMap, sync::Arc};

#[derive(Default)]
pub(crate) struct Limiters(HashMap<Key, Arc<Limiter>>);

/// In the mesh, a canary has the labels of the service whose requests it shares, and also its own.
#[derive(PartialEq, Eq, Hash)]
struct Key {
    service: String,
    rule: MaxRequests,
}

impl Key {
    fn of(service: &Service) -> Key {
        Key { service: service.id.clone(), rule: service.options.max_requests }
    }
}

impl Limiters {
    /// The limiters of these services alone.
    pub(super) fn with_services<'a>(
        &self,
        services: impl Iterator<Item = &'a Arc<Service>>,
    ) -> Limiters {
        let mut limiters = HashMap::new();
        for key in
            services.map(|service| Key::of(service)).filter(|key| key.rule != MaxRequests::Off)
        {
            limiters.entry(key).or_insert_with_key(|key| {
                self.0.get(key).cloned().unwrap_or_else(|| Arc::new(Limiter::new(key.rule)))
            });
        }
        Limiters(limiters)
    }

    /// `None` if the service's label turns the limit off.
    pub(crate) fn get(&self, service: &Service) -> Option<Arc<Limiter>> {
        self.0.get(&Key::of(service)).cloned()
    }
}
