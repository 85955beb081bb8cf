//! What containers may reach outside the cluster, for the connections that they have open.
use super::Lb;
use crate::{DestinationMaps, EgressTable, ExitTable, LbError, ProgramGroup, flows};
use shoal_maps::{
    Address, EgressPolicy, Flow, FlowKey, SeenKey, SeenKind, THROUGH_EXIT, Watch, state_flags,
};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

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

/// A TCP connection that has ended because its task's exit has changed. Its socket is still open.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct EndedFlow {
    /// The [`crate::id`] of the task.
    pub task: u64,
    /// The task's end.
    pub local: SocketAddr,
    /// The other end.
    pub peer: SocketAddr,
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
    /// programs check only the first packet of a flow. Also writes the exits, and returns the
    /// connections that have ended for that reason.
    ///
    /// # Errors
    /// When a map cannot be read or written.
    pub fn enforce_destinations(&mut self, table: &EgressTable) -> Result<Vec<EndedFlow>, LbError> {
        // After a failure, or the end of an earlier daemon, it is unknown which have changed.
        let are_known = std::mem::take(&mut self.has_ended_refused);
        let ended = self.enforce_exits(&table.exits, are_known)?;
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
        Ok(ended)
    }

    /// Writes the exits, and ends the flows that leave elsewhere. `are_known`: the last call has succeeded,
    /// so only the tasks that change now can have such flows.
    fn enforce_exits(
        &mut self,
        table: &ExitTable,
        are_known: bool,
    ) -> Result<Vec<EndedFlow>, LbError> {
        if table.crosses_nodes() {
            self.load_group(ProgramGroup::Exits)?;
        }
        let mut changed = self.maps.destinations.set_exits(table)?;
        if are_known && changed.is_empty() {
            return Ok(Vec::new());
        }
        let exits = self.maps.destinations.exits()?;
        if !are_known {
            changed.extend(exits.tasks.keys());
        }
        if changed.is_empty() {
            return Ok(Vec::new());
        }
        let host_veth = self.maps.host_veth()?;
        let mut stale = flows::masqueraded(&self.dir, |task| changed.contains(&task))?;
        stale.retain(|(key, flow)| !is_to_host(key, flow, host_veth) && !exits.allow(key, flow));
        tracing::debug!(flows = stale.len(), "ending the flows that leave by a former exit");
        flows::end(&self.dir, stale.iter().copied())?;
        let end =
            |address: Address, port| SocketAddr::new(address.into(), u16::from_be_bytes(port));
        let connections = stale.iter().filter(|(key, _)| key.protocol == flows::TCP);
        let ended = connections.map(|(key, flow)| EndedFlow {
            task: flow.task,
            local: end(key.source, key.source_port),
            peer: end(key.destination, key.destination_port),
        });
        Ok(ended.collect())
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
            let to_host = is_to_host(&key, &flow, host_veth);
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

/// Whether a masqueraded flow leads through a gateway, to a published port of this node, or to its own stack.
fn is_to_host(key: &FlowKey, flow: &Flow, host_veth: u32) -> bool {
    flow.ingress_task != THROUGH_EXIT
        && (flow.node != Address::NONE
            || flow.address == key.destination
            || flow.ingress_task == host_veth)
}
