//! Refuses a service that would be too large for the store or for a message to a node.
//!
//! A service grows after it was accepted: the allocator adds its ports and addresses, and an update
//! keeps the previous specification. If that did not fit into one proposal, the reconciler would
//! fail for ever, and no task of any service would be scheduled.
use super::{Verdict, check};
use shoal_decisions::network_of;
use shoal_model::{
    MAX_LISTED_PORTS, Service, State, attachments, docker, host_mode_ports, packed_spec,
    requested_ports,
};
use shoal_store::MAX_PROPOSAL_BYTES;

/// Maximum number of ports in mode `host` whose numbers the node chooses. It reports each of them.
const MAX_CHOSEN_PORTS: usize = 16_384;
/// Maximum number of aliases of one service. Each of its tasks has all of them in the nodes' tables.
const MAX_ALIASES: usize = 1_000;
/// Bytes of an allocated port in JSON, with five digits in both numbers.
const PORT_BYTES: usize = r#"{"protocol":17,"published":10000,"target":10000},"#.len();
/// Bytes that a run of ports has besides its first one.
const RUN_BYTES: usize = r#","run":{"more":10000,"rises":[false,true]}"#.len();
/// Bytes of a VIP in JSON, without its aliases.
const VIP_BYTES: usize = 160;
/// Bytes for the other fields of a service or a task, and for its status.
const RESERVE: usize = 32 << 10;
/// Maximum bytes of a service's networks. A task goes to its node together with them, in a message
/// of at most 4 MiB.
const MAX_NETWORK_BYTES: usize = 1 << 20;

/// Checks the numbers of ports and aliases.
pub(super) fn counts(spec: &docker::ServiceSpec) -> Verdict {
    let aliases = attachments(spec).iter().flat_map(|a| a.aliases.iter().flatten()).count();
    let chosen = host_mode_ports(spec).iter().filter(|port| port.published == 0).count();
    for (count, max, what, remedy) in [
        (chosen, MAX_CHOSEN_PORTS, "ports in mode host without a number", "name their numbers"),
        (aliases, MAX_ALIASES, "aliases", "name fewer"),
    ] {
        let text = format!("too many {what}: a service has at most {max}, not {count}; {remedy}");
        check(count <= max, text)?;
    }
    Ok(())
}

/// Checks that the service fits once it is allocated, also after it was scaled or rolled back.
pub(crate) fn size(state: &State, service: &Service) -> Verdict {
    let own =
        (bytes(&(packed_spec(&service.spec), &service.registry_auth)), allocated(&service.spec));
    let previous = service.previous_spec.as_ref().map_or((0, 0), |previous| {
        (bytes(&(packed_spec(previous), &service.previous_registry_auth)), allocated(previous))
    });
    let needed = own.0 + own.0.max(previous.0) + own.1.max(previous.1) + RESERVE;
    let text = format!(
        "service {} is too large: with its previous specification and its ports it needs {needed} \
         bytes, and at most {MAX_PROPOSAL_BYTES} are possible; move long values into configs, or \
         publish ranges in place of single ports",
        service.name()
    );
    check(needed <= MAX_PROPOSAL_BYTES, text)?;
    let networks = attachments(&service.spec).iter().filter_map(|a| network_of(state, a));
    let needed: usize = networks.map(bytes).sum();
    let text = format!(
        "the networks of service {} are too large: they have {needed} bytes, and at most \
         {MAX_NETWORK_BYTES} are possible; use fewer networks, or some with shorter labels",
        service.name()
    );
    check(needed <= MAX_NETWORK_BYTES, text)
}

/// Bytes that the allocator adds.
fn allocated(spec: &docker::ServiceSpec) -> usize {
    let vips = attachments(spec).iter().map(|attachment| VIP_BYTES + bytes(&attachment.aliases));
    let requested = requested_ports(spec);
    let ports = match requested.len() {
        count @ ..=MAX_LISTED_PORTS => count * PORT_BYTES,
        _ => {
            let chosen = requested.iter().filter(|port| port.published == 0).count();
            (requested_ports(&packed_spec(spec)).len() + chosen) * (PORT_BYTES + RUN_BYTES)
        }
    };
    ports + vips.sum::<usize>()
}

fn bytes(value: &impl serde::Serialize) -> usize {
    serde_json::to_vec(value).expect("it has text keys and plain values only").len()
}
