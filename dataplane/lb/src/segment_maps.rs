//! The maps of the segments: reading all of them, writing one change.
use crate::{
    LbError, SegmentChange, Segments,
    maps::{NO_EXIST, all, existing_is_fine, failed, missing_is_fine, put, shared, take},
};
use aya::{
    Ebpf,
    maps::{HashMap, LpmTrie, MapData, MapError, lpm_trie},
};
use shoal_maps::{
    Address, Endpoint, FLOATING, FloatingAddresses, Member, MemberKey, STATION, Segment,
    SegmentSubnet, Station,
};

const FLOATING_ADDRESSES: &str = "FLOATING_ADDRESSES";

pub(crate) struct SegmentMaps {
    receivers: HashMap<MapData, u64, Segment>,
    members: HashMap<MapData, MemberKey, Member>,
    stations: HashMap<MapData, u32, Station>,
    subnets: LpmTrie<MapData, [u8; 16], SegmentSubnet>,
    floating: HashMap<MapData, MemberKey, FloatingAddresses>,
}

impl SegmentMaps {
    pub(crate) fn take(ebpf: &Ebpf) -> Result<SegmentMaps, LbError> {
        Ok(SegmentMaps {
            receivers: take(ebpf, "SEGMENTS")?,
            members: take(ebpf, "MEMBERS")?,
            stations: take(ebpf, "STATIONS")?,
            subnets: take(ebpf, "SEGMENT_SUBNETS")?,
            floating: take(ebpf, FLOATING_ADDRESSES)?,
        })
    }

    pub(crate) fn read(&self) -> Result<Segments, LbError> {
        let subnets = self.subnets.iter().map(|entry| {
            entry.map(|(key, subnet)| ((key.prefix_len(), Address(key.data())), subnet))
        });
        Ok(Segments {
            receivers: all(shared(self.receivers.iter())).map_err(failed("read", "SEGMENTS"))?,
            members: all(self.members.iter()).map_err(failed("read", "MEMBERS"))?,
            stations: all(shared(self.stations.iter())).map_err(failed("read", "STATIONS"))?,
            subnets: all(subnets).map_err(failed("read", "SEGMENT_SUBNETS"))?,
        })
    }

    /// Writes one change. `endpoints` has the floating addresses.
    pub(crate) fn write(
        &mut self,
        change: &SegmentChange,
        endpoints: &mut HashMap<MapData, Address, Endpoint>,
    ) -> Result<(), LbError> {
        match change {
            SegmentChange::Receivers(key, value) => {
                put(&mut self.receivers, "SEGMENTS", *key, value.as_deref().copied())
            }
            SegmentChange::Station(key, value) => {
                put(&mut self.stations, "STATIONS", *key, value.as_deref().copied())
            }
            SegmentChange::Subnet((length, address), value) => {
                let key = lpm_trie::Key::new(*length, address.0);
                let written = match value {
                    Some(value) => self.subnets.insert(&key, value, 0),
                    None => missing_is_fine(self.subnets.remove(&key)),
                };
                written.map_err(failed("write", "SEGMENT_SUBNETS"))
            }
            SegmentChange::Member(key, member) => {
                let on_bridge = member.filter(|member| member.endpoint.flags & STATION != 0);
                if on_bridge.is_some() {
                    let made = self.floating.insert(key, &FloatingAddresses::default(), NO_EXIST);
                    existing_is_fine(made).map_err(failed("write", FLOATING_ADDRESSES))?;
                }
                put(&mut self.members, "MEMBERS", *key, *member)?;
                self.update_floating(key, on_bridge, endpoints)
            }
        }
    }

    /// Gives a container's floating addresses the rights of its own, or removes them with it.
    fn update_floating(
        &mut self,
        key: &MemberKey,
        member: Option<Member>,
        endpoints: &mut HashMap<MapData, Address, Endpoint>,
    ) -> Result<(), LbError> {
        let listed = match self.floating.get(key, 0) {
            Err(MapError::KeyNotFound) => return Ok(()),
            listed => listed.map_err(failed("read", FLOATING_ADDRESSES))?,
        };
        for address in listed.addresses.into_iter().filter(|address| *address != Address::NONE) {
            let is_own =
                |held: &Endpoint| held.flags & FLOATING != 0 && held.ifindex == key.ifindex;
            if let Some(held) = endpoints.get(&address, 0).ok().filter(is_own) {
                let updated = member.map(|Member { endpoint, .. }| Endpoint {
                    mac: held.mac,
                    flags: endpoint.flags | FLOATING,
                    ..endpoint
                });
                put(endpoints, "ENDPOINTS", address, updated)?;
            }
        }
        match member {
            Some(_) => Ok(()),
            None => put(&mut self.floating, FLOATING_ADDRESSES, *key, None),
        }
    }
}
