//! Contents of the maps for the HTTP proxies.
use super::{ADDRESS_KEYS, Contents, host_port};
use crate::{LbTable, TableError, ids::Ids};
use shoal_maps::{ANY_V4, PROXY, PortKey, ROUTED, id};
use std::collections::BTreeSet;

pub(super) fn add<'a>(
    c: &mut Contents,
    ids: &mut Ids<'a>,
    table: &'a LbTable,
) -> Result<(), TableError> {
    let closed = table.services.iter().filter(|service| service.is_closed());
    let closed: BTreeSet<u64> = closed.map(|service| id(&service.id)).collect();
    for (addresses, flag) in [(&table.proxies.addresses, PROXY), (&table.proxies.routed, ROUTED)] {
        for address in addresses {
            match c.endpoints.get_mut(&(*address).into()) {
                Some(endpoint) if !closed.contains(&endpoint.service) => endpoint.flags |= flag,
                _ => {}
            }
        }
    }
    for port in &table.proxies.ports {
        // No other port has a key in this range, so connections to an earlier holder keep their task.
        let mut value = host_port(c, ids, port, ADDRESS_KEYS)?;
        c.ingress_tasks.entry(value.host_task).and_modify(|proxy| proxy.port = value.target_port);
        let key = PortKey::new(port.published.to_be_bytes(), port.protocol.number());
        let of_earlier =
            |address| c.ports.get(&PortKey { address, ..key }).filter(|p| p.by_address == 0);
        if let Some(earlier) = of_earlier(0).or_else(|| of_earlier(ANY_V4)) {
            value.target_port = earlier.target_port;
        }
        c.ports.insert(key, value);
    }
    Ok(())
}
