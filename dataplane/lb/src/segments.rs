//! The networks that have containers on this node: who gets their multicast and broadcast, and which
//! are switched by MAC addresses. Their desired state, map contents and changes. Pure.
use crate::{
    Contents, EndpointEntry, Prefix, Subnet, TableError,
    contents::{check, prefix, set_veth},
    plan::{changed, gone},
    services::Services,
};
use shoal_maps::{
    Address, Endpoint, MAX_CALLERS, MAX_SEGMENT_LINKS, MAX_SEGMENT_NODES, MAX_SEGMENTS,
    MAX_STATION_NETWORKS, Member, MemberKey, STATION, Segment, SegmentSubnet, Station, id,
};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

const NANOSECONDS: u64 = 1_000_000_000;

/// A network with containers on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentEntry {
    /// Id of the network.
    pub network: String,
    /// What it carries besides unicast between its addresses.
    pub kind: SegmentKind,
    /// Its subnets, each with its gateway.
    pub subnets: Vec<(Subnet, IpAddr)>,
    /// Its containers on this node, each with its first address.
    pub members: Vec<EndpointEntry>,
}

/// What a network carries besides unicast between its addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SegmentKind {
    /// Nothing, because not all its containers may reach each other.
    Closed,
    /// Any frame, by its MAC address.
    Bridge,
    /// Multicast and broadcast.
    Overlay {
        /// Packets a second that this node sends to other nodes; 0: none cross the nodes.
        rate: u32,
        /// Overlay addresses of the other nodes with containers on it.
        nodes: Vec<Ipv4Addr>,
    },
}

/// Contents of the segments' maps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Segments {
    /// `SEGMENTS`.
    pub receivers: BTreeMap<u64, Arc<Segment>>,
    /// `MEMBERS`.
    pub members: BTreeMap<MemberKey, Member>,
    /// `STATIONS`.
    pub stations: BTreeMap<u32, Arc<Station>>,
    /// `SEGMENT_SUBNETS`.
    pub subnets: BTreeMap<Prefix, SegmentSubnet>,
}

/// One write to one of these maps. With `None` as value the entry is removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SegmentChange {
    /// `SEGMENTS`.
    Receivers(u64, Option<Arc<Segment>>),
    /// `MEMBERS`. A member's floating addresses are removed with it.
    Member(MemberKey, Option<Member>),
    /// `STATIONS`.
    Station(u32, Option<Arc<Station>>),
    /// `SEGMENT_SUBNETS`.
    Subnet(Prefix, Option<SegmentSubnet>),
}

impl Segments {
    /// Additions and replacements. Subnets and members come first, since they keep networks apart.
    pub(crate) fn writes<'a>(&'a self, new: &'a Segments) -> impl Iterator<Item = SegmentChange> {
        use SegmentChange as To;
        changed(&self.subnets, &new.subnets)
            .map(|(k, v)| To::Subnet(k, Some(v)))
            .chain(changed(&self.members, &new.members).map(|(k, v)| To::Member(k, Some(v))))
            .chain(changed(&self.receivers, &new.receivers).map(|(k, v)| To::Receivers(k, Some(v))))
            .chain(changed(&self.stations, &new.stations).map(|(k, v)| To::Station(k, Some(v))))
    }

    /// Removals, in the opposite order.
    pub(crate) fn removals<'a>(&'a self, new: &'a Segments) -> impl Iterator<Item = SegmentChange> {
        use SegmentChange as To;
        gone(&self.stations, &new.stations)
            .map(|k| To::Station(k, None))
            .chain(gone(&self.receivers, &new.receivers).map(|k| To::Receivers(k, None)))
            .chain(gone(&self.members, &new.members).map(|k| To::Member(k, None)))
            .chain(gone(&self.subnets, &new.subnets).map(|k| To::Subnet(k, None)))
    }

    /// Whether the maps have room for these and the new entries at once. There are no more stations
    /// than members.
    pub(crate) fn fits_beside(&self, new: &Segments) -> bool {
        fn fits<K: Ord + Copy, V>(old: &BTreeMap<K, V>, new: &BTreeMap<K, V>, max: u32) -> bool {
            new.len() + gone(old, new).count() <= max as usize
        }
        fits(&self.members, &new.members, MAX_CALLERS)
            && fits(&self.receivers, &new.receivers, MAX_SEGMENTS)
            && fits(&self.subnets, &new.subnets, 2 * MAX_SEGMENTS)
    }

    /// The entries that the new contents have, too.
    pub(crate) fn common(&self, new: &Segments) -> Segments {
        let mut common = self.clone();
        common.receivers.retain(|key, _| new.receivers.contains_key(key));
        common.members.retain(|key, _| new.members.contains_key(key));
        common.stations.retain(|key, _| new.stations.contains_key(key));
        common.subnets.retain(|key, _| new.subnets.contains_key(key));
        common
    }
}

/// Adds the segments, and marks the endpoints of containers that are on a bridge network.
pub(crate) fn add_segments(
    c: &mut Contents,
    entries: &[SegmentEntry],
    services: &Services<'_>,
) -> Result<(), TableError> {
    let fewer = "run containers of fewer networks on this node";
    check("networks with containers on this node", entries.len(), MAX_SEGMENTS, fewer)?;
    let all = &mut c.segments;
    let mut bridges: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for entry in entries {
        let (network, is_bridge) = (id(&entry.network), entry.kind == SegmentKind::Bridge);
        for (subnet, gateway) in &entry.subnets {
            all.subnets
                .insert(prefix(subnet), SegmentSubnet { network, gateway: (*gateway).into() });
        }
        let mut links = Vec::new();
        for mut member in entry.members.iter().filter_map(|of| member(network, of, services)) {
            let ifindex = member.endpoint.ifindex;
            if is_bridge {
                member.endpoint.flags |= STATION;
                bridges.entry(ifindex).or_default().push(network);
            }
            links.push(ifindex);
            all.members.insert(MemberKey::new(network, ifindex), member);
        }
        // At the bound the oldest containers stay.
        links.sort_unstable();
        all.receivers.extend(receivers(entry, &links).map(|segment| (network, Arc::new(segment))));
    }
    check("attachments of local containers", all.members.len(), MAX_CALLERS, fewer)?;
    check("subnets with containers on this node", all.subnets.len(), 2 * MAX_SEGMENTS, fewer)?;
    for (ifindex, networks) in bridges {
        all.stations.insert(ifindex, Arc::new(filled::<_, MAX_STATION_NETWORKS>(networks)));
    }
    for endpoint in c.endpoints.values_mut() {
        if all.stations.contains_key(&endpoint.ifindex) {
            endpoint.flags |= STATION;
        }
    }
    Ok(())
}

/// A member's entry. It does not depend on the table's endpoints, which an incremental update has
/// only for some services.
fn member(network: u64, entry: &EndpointEntry, services: &Services<'_>) -> Option<Member> {
    let (task, local) = (entry.task.as_deref()?, entry.local?);
    let mut endpoint = Endpoint { network, task: id(task), ..Endpoint::default() };
    if let Some(service) = services.of_task(task) {
        endpoint.service = id(&service.id);
        endpoint.has_policy = u64::from(service.policy.is_some());
    }
    set_veth(&mut endpoint, &local);
    Some(Member { address: entry.address.into(), endpoint })
}

fn receivers(entry: &SegmentEntry, links: &[u32]) -> Option<Segment> {
    let (rate, nodes) = match &entry.kind {
        SegmentKind::Closed => return None,
        SegmentKind::Bridge => (0, &[][..]),
        SegmentKind::Overlay { rate, nodes } => (*rate, &nodes[..]),
    };
    let broadcast = entry.subnets.iter().find_map(|((address, length), _)| {
        let IpAddr::V4(address) = address else { return None };
        let host = u32::MAX.checked_shr((*length).into()).unwrap_or(0);
        Some(Address::v4((address.to_bits() | host).to_be_bytes()))
    });
    Some(Segment {
        interval: NANOSECONDS.checked_div(rate.into()).map_or(0, |interval| interval.max(1)),
        broadcast: broadcast.unwrap_or_default(),
        is_bridge: u64::from(entry.kind == SegmentKind::Bridge),
        links: filled::<_, MAX_SEGMENT_LINKS>(links.iter().copied()),
        nodes: filled::<_, MAX_SEGMENT_NODES>(nodes.iter().map(Ipv4Addr::octets)),
    })
}

/// The first values, then zeros.
fn filled<T: Copy + Default, const N: usize>(values: impl IntoIterator<Item = T>) -> [T; N] {
    let mut all = [T::default(); N];
    all.iter_mut().zip(values).for_each(|(place, value)| *place = value);
    all
}
