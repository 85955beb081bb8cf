//! What containers may reach outside the cluster, for the connections that they have open.
use super::Lb;
use crate::{DestinationMaps, EgressTable, LbError, flows};
use shoal_maps::{Address, EgressPolicy, Flow, FlowKey, SeenKey, SeenKind, Watch, state_flags};
use std::{collections::BTreeMap, net::IpAddr};

/// What a watched service has done on a node.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Its entry in `WATCHES`.
    pub watch: Watch,
    /// Its entries in `SEEN`.
    pub recorded: Vec<SeenKey>,
    /// Its open connections to the outside, by address. They may have begun before the watch.
    pub open: Vec<SeenKey>,
}

/// A connection of a container to the outside.
struct Outbound {
    key: FlowKey,
    flow: Flow,
    service: u64,
    /// Whether a name can open its destination.
    by_name: bool,
}

impl Lb {
    /// The maps with the containers' policies.
    pub fn destinations(&mut self) -> &mut DestinationMaps {
        &mut self.maps.destinations
    }

    /// Calls [`DestinationMaps::tighten`], and ends the connections that the new policies refuse. The
    /// programs check only the first packet of a flow.
    ///
    /// # Errors
    /// When a map cannot be read or written.
    pub fn enforce_destinations(&mut self, table: &EgressTable) -> Result<(), LbError> {
        // After a failure, or the end of an earlier daemon, it is unknown which have changed.
        let are_known = std::mem::take(&mut self.has_ended_refused);
        let mut changed = self.maps.destinations.tighten(table)?;
        if !are_known {
            let all = table.containers.values().flatten();
            changed = all.filter(|policy| policy.watches == 0).copied().collect();
        }
        let refused = self.outbound(&changed)?.into_iter().filter(|one| {
            let (to, port) = (one.key.destination, one.key.destination_port);
            !self.maps.destinations.lists(one.service, to, port, one.by_name)
        });
        flows::end(&self.dir, refused.map(|one| (one.key, one.flow)))?;
        self.has_ended_refused = true;
        Ok(())
    }

    /// What a watched service has done on this node. `None` if it is not watched here.
    ///
    /// # Errors
    /// When a map cannot be read.
    pub fn seen(&mut self, service: u64) -> Result<Option<Seen>, LbError> {
        let Some((watch, recorded)) = self.maps.destinations.seen(service)? else {
            return Ok(None);
        };
        let policies = self.maps.destinations.policies()?.into_values();
        let policies = Vec::from_iter(policies.filter(|policy| policy.service == service));
        let open = self.outbound(&policies)?.into_iter();
        let open = open.filter(|one| one.flow.state_flags & state_flags::ENDING == 0).map(|one| {
            let kind = if one.by_name { SeenKind::Address } else { SeenKind::Local };
            SeenKey::of_address(service, kind, one.key.destination, one.key.destination_port)
        });
        Ok(Some(Seen { watch, recorded, open: open.collect() }))
    }

    fn outbound(&self, policies: &[EgressPolicy]) -> Result<Vec<Outbound>, LbError> {
        if policies.is_empty() {
            return Ok(Vec::new());
        }
        let services = BTreeMap::from_iter(policies.iter().map(|one| (one.task, one.service)));
        let host_veth = self.maps.host_veth()?;
        let flows = flows::masqueraded(&self.dir, |task| services.contains_key(&task))?;
        let outbound = flows.into_iter().map(|(key, flow)| {
            // Through a gateway, to a published port of this node, or to its own stack.
            let to_host = flow.node != Address::NONE
                || flow.address == key.destination
                || flow.ingress_task == host_veth;
            let is_link_local =
                matches!(IpAddr::from(key.destination), IpAddr::V4(v4) if v4.is_link_local());
            Outbound {
                key,
                flow,
                service: services[&flow.task],
                by_name: !to_host && !is_link_local,
            }
        });
        Ok(outbound.collect())
    }
}
