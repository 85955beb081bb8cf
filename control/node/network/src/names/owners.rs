//! Keeps each service's full name for that service. Pure.
//!
//! Managers cannot reject every alias that will be a full name later: `stack deploy` gives the service
//! `shop_bank_db` the alias `bank_db`, perhaps long before the stack `bank` exists.
use shoal_dns::is_wildcard;
use shoal_model::{NodeTable, TableService};
use std::collections::HashMap;

/// The services of a table by their names, in lower case.
pub(super) struct Owners<'t>(HashMap<String, &'t TableService>);

impl<'t> Owners<'t> {
    pub(super) fn of(table: &'t NodeTable) -> Owners<'t> {
        let services = table.services.iter().filter(|service| !service.is_container());
        let services = services.filter(|service| !service.options.is_removed);
        Owners(services.map(|service| (service.name.to_ascii_lowercase(), service)).collect())
    }

    /// Whether callers outside a service's stack may find it by this further name on a network.
    pub(super) fn allows(&self, service: &TableService, network: &str, name: &str) -> bool {
        // It could match the outside names that other stacks use.
        if is_wildcard(name) && service.options.stack.is_some() {
            return false;
        }
        let mut owners = service_parts(name).into_iter().filter_map(|part| self.0.get(&part));
        owners.all(|owner| Self::shares(owner, service, network, name))
    }

    fn shares(owner: &TableService, service: &TableService, network: &str, name: &str) -> bool {
        if owner.options.stack.is_some() {
            return owner.options.stack == service.options.stack;
        }
        // A name such as `db` means different services on different networks. And outside stacks,
        // services share a name on purpose, as in Docker.
        let mut addresses =
            owner.vips.iter().chain(owner.tasks.iter().flat_map(|task| &task.networks));
        service.options.stack.is_none()
            || name.contains('.')
            || !addresses.any(|address| address.network_id == network)
    }
}

/// The services that a name such as `web`, `tasks.web` or `web.network` may mean, in lower case.
/// A service's own name may have dots.
pub(crate) fn service_parts(name: &str) -> Vec<String> {
    let name = name.to_ascii_lowercase();
    let name = name.trim_start_matches("tasks.");
    let ends = name.match_indices('.').map(|(dot, _)| dot).chain([name.len()]);
    ends.map(|end| name[..end].to_owned()).collect()
}
