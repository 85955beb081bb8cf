//! The names and addresses that a deployer's service may not take.
//!
//! Only what a change adds is checked. So a deployer can keep what an admin has given to its service,
//! and can still remove what it should not have.
use crate::{
    Scope, Verdict, ensure,
    scope::{is_below, label_of, name_of},
};
use shoal_decisions::{Frontend, frontends, requested_name};
use shoal_labels::GROUP;
use shoal_model::{FixedAddresses, Network, Service, docker::ServiceSpec};
use std::net::IpAddr;

impl Scope<'_> {
    /// `present` is what the service has so far, or `None` for a new one.
    pub(crate) fn check_frontends(
        &self,
        spec: &ServiceSpec,
        present: Option<&ServiceSpec>,
    ) -> Verdict {
        let known = Vec::from_iter(present.iter().flat_map(|spec| frontends(self.state, spec)));
        for Frontend { network, mut names, mut fixed } in frontends(self.state, spec) {
            for known in known.iter().filter(|known| known.network.id == network.id) {
                names.retain(|name| !known.names.contains(name));
                fixed.retain(|address| !known.fixed.contains(address));
            }
            if !self.has_network(network) {
                names.iter().try_for_each(|name| self.check_shared_name(spec, network, name))?;
            }
            fixed.into_iter().try_for_each(|address| self.check_address(network, address))?;
        }
        let name = name_of(spec).to_ascii_lowercase();
        ensure(present.is_some() || !self.is_of_other_stack(&name), || taken(&name))?;
        // All services outside stacks share their groups, and so the clients of their ports.
        match group_outside_stacks(spec) {
            Some(group) if present.and_then(group_outside_stacks).as_ref() != Some(&group) => {
                let is_member =
                    |other: &Service| group_outside_stacks(&other.spec).as_ref() == Some(&group);
                ensure(self.is_own_name(&group) && !self.foreign_services().any(is_member), || {
                    format!(
                        "outside a stack, the group {group} has to begin with the name of the \
                         token's stack, and have no members of others"
                    )
                })
            }
            _ => Ok(()),
        }
    }

    fn check_shared_name(&self, spec: &ServiceSpec, network: &Network, name: &str) -> Verdict {
        let own = name_of(spec);
        // With dots, even a full name could replace a public name or `SERVICE.NETWORK`.
        if name.is_empty() || own.eq_ignore_ascii_case(name) && !name.contains('.') {
            return Ok(());
        }
        // A stack's tasks find their own names first. Other services have no such protection.
        let answers_to_it = |other: &Service| {
            label_of(&other.spec).is_none()
                && frontends(self.state, &other.spec)
                    .any(|theirs| theirs.network.id == network.id && theirs.names.contains(name))
        };
        let named = self.state.service_with_dns_name(name);
        let is_taken = named.is_some_and(|service| !self.has_service(service))
            || self.is_of_other_stack(name)
            || self.foreign_services().any(answers_to_it);
        ensure(!is_taken, || taken(name))?;
        let mut stacks = self.permit.stacks.iter();
        let is_short = stacks.any(|stack| own.eq_ignore_ascii_case(&format!("{stack}_{name}")));
        ensure(!name.contains('.') && (is_short || self.is_own_name(name)), || {
            format!(
                "on the shared network {}, the name {name} has to begin with {}_ and have no dots",
                network.name(),
                self.permit.stacks.join("_ or ")
            )
        })
    }

    /// A service that waits for an address would get it when its holder is deployed again.
    fn check_address(&self, network: &Network, address: IpAddr) -> Verdict {
        let is_reserved = !self.has_network(network)
            && FixedAddresses::of(network.spec.labels.as_ref()).0.contains(&address);
        let claims_it = |other: &Service| {
            other.endpoint.as_ref().is_some_and(|endpoint| endpoint.has_vip(address))
                || frontends(self.state, &other.spec).any(|theirs| theirs.fixed.contains(&address))
        };
        ensure(!is_reserved && !self.foreign_services().any(claims_it), || {
            format!(
                "the address {address} on the network {} is reserved or in use by others",
                network.name()
            )
        })
    }

    /// This and the next take a name in lower case, because DNS ignores case.
    fn is_own_name(&self, name: &str) -> bool {
        self.has_all_stacks()
            || self.permit.stacks.iter().any(|stack| is_below(&stack.to_ascii_lowercase(), name))
    }

    fn is_of_other_stack(&self, name: &str) -> bool {
        !self.has_all_stacks()
            && self.others().iter().any(|stack| is_below(&stack.to_ascii_lowercase(), name))
    }
}

fn group_outside_stacks(spec: &ServiceSpec) -> Option<String> {
    requested_name(spec, GROUP).filter(|_| label_of(spec).is_none())
}

pub(crate) fn taken(name: &str) -> String {
    format!("others use the name {name}: choose another one for the service or alias")
}
