//! Frames that are switched by their MAC address, and multicast and broadcast.
use super::{
    Packet, Refusal, Verdict, geneve,
    names::ip,
    packet::{ICMP_V6, dropped},
    run::Run,
};
use shoal_labels::name;
use shoal_maps::{
    Address, AllowedKey, DropReason, Endpoint, GROUP_VNI, MemberKey, STATION, Segment,
};
use std::net::IpAddr;

/// IP protocol of IGMP (RFC 3376).
const IGMP: u8 = 2;
/// Types of neighbour discovery (RFC 4861, 4).
const DISCOVERY: std::ops::RangeInclusive<u8> = 133..=137;

impl<'a> Run<'a> {
    /// Whether a container's frame is forwarded by its destination address: it is for the host's end,
    /// or for the neighbour that has that address.
    pub(crate) fn is_routed(&self, packet: &Packet, sender: &Endpoint) -> Result<bool, Refusal> {
        let to: [u8; 6] = packet.load(0)?;
        let is_direct =
            |receiver: &Endpoint| receiver.network == sender.network && receiver.mac == to;
        Ok(!is_group(to)
            && (sender.flags & STATION == 0
                || to == sender.host_mac
                || self.endpoint(packet.destination).is_some_and(is_direct)))
    }

    /// A frame that is not, from one of its sender's addresses.
    pub(crate) fn switch(
        &mut self,
        packet: &Packet,
        sender: &Endpoint,
    ) -> Result<Verdict, Refusal> {
        let Some(segment) = self.segment(sender) else {
            let why = format!("{} has no multicast and no broadcast", self.network(sender));
            return dropped(DropReason::Unroutable, why);
        };
        let to: [u8; 6] = packet.load(0)?;
        if segment.is_bridge == 0 {
            check_group(packet, segment)?;
        }
        self.memory.count_sent(sender.task, packet.length);
        let neighbour = self.members(segment, sender).find(|member| member.mac == to);
        if let Some(neighbour) = neighbour {
            if !self.admits(neighbour, sender) {
                return dropped(DropReason::Denied, "the policy of its next hop does not allow it");
            }
            self.step(format!("its next hop is {}", self.context.names.of_task(neighbour.task)));
            self.memory.count_received(neighbour.task, packet.length);
            return Ok(Verdict::Container(neighbour.ifindex));
        }
        let crosses = segment.interval != 0 && (packet.v6 || packet.protocol != IGMP);
        let nodes = segment.nodes.iter().take_while(|node| crosses && **node != [0; 4]).count();
        if segment.is_bridge == 0 && segment.interval == 0 {
            self.step(concat!(
                "it stays on this node: the network has no label ",
                name!(MULTICAST)
            ));
        }
        Ok(Verdict::Copies { containers: self.flood(packet, segment, sender), nodes })
    }

    /// Multicast and broadcast in Geneve, from the container `outer` on another node.
    pub(crate) fn group_from_node(
        &mut self,
        packet: &mut Packet,
        outer: &Endpoint,
    ) -> Result<Verdict, Refusal> {
        let vni = geneve::vni(packet)?;
        let segment = self.segment(outer).filter(|s| s.interval != 0 && vni == GROUP_VNI);
        let Some(segment) = segment else {
            let why = "a node's overlay address accepts no packets of containers, except multicast \
                       of networks that ask for it";
            return dropped(DropReason::BadEncapsulation, why);
        };
        (_, *packet) = geneve::inner(packet)?;
        let is_outer =
            |inner: &&Endpoint| (inner.task, inner.network) == (outer.task, outer.network);
        let Some(sender) = self.endpoint(packet.source).filter(is_outer) else {
            let why =
                format!("{} is not an address of the container that sent it", ip(packet.source));
            return dropped(DropReason::SpoofedSource, why);
        };
        check_group(packet, segment)?;
        Ok(Verdict::Copies { containers: self.flood(packet, segment, sender), nodes: 0 })
    }

    /// Counts a copy for each container that may get one. Returns their number.
    fn flood(&mut self, packet: &Packet, segment: &'a Segment, sender: &Endpoint) -> usize {
        let mut copies = 0;
        for member in self.members(segment, sender) {
            let task = self.context.names.of_task(member.task);
            if self.admits(member, sender) {
                self.step(format!("a copy for {task}"));
                self.memory.count_received(member.task, packet.length);
                copies += 1;
            } else {
                self.step(format!("no copy for {task}: its policy does not allow the sender"));
            }
        }
        copies
    }

    fn segment(&self, sender: &Endpoint) -> Option<&'a Segment> {
        self.contents.segments.receivers.get(&sender.network).map(|segment| &**segment)
    }

    /// The sender's neighbours on this node.
    fn members(
        &self,
        segment: &'a Segment,
        sender: &Endpoint,
    ) -> impl Iterator<Item = &'a Endpoint> + use<'a> {
        let (members, network, own) =
            (&self.contents.segments.members, sender.network, sender.ifindex);
        let links = segment.links.iter().take_while(|link| **link != 0);
        links
            .filter(move |link| **link != own)
            .filter_map(move |link| Some(&members.get(&MemberKey::new(network, *link))?.endpoint))
    }

    fn admits(&mut self, receiver: &Endpoint, sender: &Endpoint) -> bool {
        let pair = AllowedKey { service: receiver.service, from: sender.service };
        receiver.has_policy == 0
            || self.contents.allowed.contains(&pair)
            || self.watches_caller(receiver.service, sender.service, None)
    }
}

/// Refuses what is no multicast or broadcast of an overlay.
fn check_group(packet: &Packet, segment: &Segment) -> Result<(), Refusal> {
    if !is_group_address(packet.destination, segment) {
        let why =
            format!("{} is neither a multicast nor a broadcast address", ip(packet.destination));
        return dropped(DropReason::Unroutable, why);
    }
    if packet.v6 && !packet.later && packet.protocol == ICMP_V6 {
        let [kind, _] = packet.load(packet.transport)?;
        if DISCOVERY.contains(&kind) {
            return dropped(DropReason::Unroutable, "overlays have no neighbour discovery");
        }
    }
    Ok(())
}

/// Whether an address is for many containers of a network.
pub fn is_group_address(address: Address, segment: &Segment) -> bool {
    match IpAddr::from(address) {
        IpAddr::V4(v4) => v4.is_multicast() || v4.is_broadcast() || address == segment.broadcast,
        IpAddr::V6(v6) => v6.is_multicast(),
    }
}

/// IEEE 802, 8.2.2.
fn is_group(mac: [u8; 6]) -> bool {
    mac[0] & 1 != 0
}
