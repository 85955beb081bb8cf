//! The maps that the programs fill themselves, and the timeouts that apply to them.
use crate::{
    ClientLists, Counters, DestinationLists, LbError, Protocol,
    attempts::Attempts,
    maps::{failed, take},
    model::Memory,
};
use aya::{
    Ebpf,
    maps::{Array, HashMap, MapData, MapError},
};
use shoal_maps::{
    Affinity, AffinityKey, CONNECTION_STATES, DROP_REASONS, EjectedKey, Ejection, ExpectedReplyKey,
    Flow, FlowAction, FlowKey, FragmentPorts, RoundRobinKey, UdpForward, UdpForwardKey, UdpReverse,
    UdpReverseKey,
};
use std::net::{IpAddr, SocketAddr};

/// Maps that the programs write. Apart from tests, user space writes only `timeouts`.
pub struct ProgramMaps {
    /// `FLOWS`.
    pub flows: HashMap<MapData, FlowKey, Flow>,
    /// `HALF_OPEN`.
    pub half_open: HashMap<MapData, FlowKey, Flow>,
    /// `FLOW_TIMEOUTS`, ns. The daemon writes it.
    pub timeouts: Array<MapData, u64>,
    /// `FRAGMENTS`.
    pub fragments: HashMap<MapData, FlowKey, FragmentPorts>,
    /// `ATTEMPTS`.
    pub attempts: Attempts,
    /// `WAITING`.
    pub waiting: HashMap<MapData, u64, u64>,
    /// `EJECTED_UNTIL`.
    pub ejected_until: Array<MapData, u64>,
    /// `AFFINITIES`.
    pub affinities: HashMap<MapData, AffinityKey, Affinity>,
    /// `ROUND_ROBIN`.
    pub round_robin: HashMap<MapData, RoundRobinKey, u64>,
    /// `EXPECTED_REPLY`.
    pub expected_replies: HashMap<MapData, ExpectedReplyKey, u64>,
    /// `UDP_FORWARD`.
    pub udp_forward: HashMap<MapData, UdpForwardKey, UdpForward>,
    /// `UDP_REVERSE`.
    pub udp_reverse: HashMap<MapData, UdpReverseKey, UdpReverse>,
}

impl ProgramMaps {
    /// Opens them in the loaded object.
    pub(crate) fn take(ebpf: &Ebpf) -> Result<ProgramMaps, LbError> {
        Ok(ProgramMaps {
            flows: take(ebpf, "FLOWS")?,
            half_open: take(ebpf, "HALF_OPEN")?,
            timeouts: take(ebpf, "FLOW_TIMEOUTS")?,
            fragments: take(ebpf, "FRAGMENTS")?,
            attempts: Attempts::take(ebpf)?,
            waiting: take(ebpf, "WAITING")?,
            ejected_until: take(ebpf, "EJECTED_UNTIL")?,
            affinities: take(ebpf, "AFFINITIES")?,
            round_robin: take(ebpf, "ROUND_ROBIN")?,
            expected_replies: take(ebpf, "EXPECTED_REPLY")?,
            udp_forward: take(ebpf, "UDP_FORWARD")?,
            udp_reverse: take(ebpf, "UDP_REVERSE")?,
        })
    }

    /// The backend to which a TCP connection's packets are translated, if they are.
    pub(crate) fn translation(&self, local: SocketAddr, peer: SocketAddr) -> Option<IpAddr> {
        let flow = self.flows.get(&tcp_flow(local, peer), 0).ok()?;
        let to_backend = [FlowAction::Retried as u32, FlowAction::VipForward as u32];
        to_backend.contains(&flow.action).then(|| flow.address.into())
    }

    /// Reads all maps. Takes some tenths of a second when they are full. Entries that are added or
    /// removed meanwhile may be missing.
    pub(crate) fn read(
        &self,
        counters: Counters,
        ejected: &HashMap<MapData, EjectedKey, Ejection>,
        clients: ClientLists,
        destinations: DestinationLists,
    ) -> Result<Memory, LbError> {
        let drops = DROP_REASONS.iter().map(|(reason, label)| {
            (*reason as u32, counters.drops.get(label).copied().unwrap_or_default())
        });
        let mut timeouts = [0; CONNECTION_STATES.len()];
        for (state, timeout) in (0..).zip(&mut timeouts) {
            *timeout = self.timeouts.get(&state, 0).map_err(failed("read", "FLOW_TIMEOUTS"))?;
        }
        Ok(Memory {
            clients,
            destinations,
            half_open: entries(&self.half_open).map_err(failed("read", "HALF_OPEN"))?,
            timeouts,
            fragments: entries(&self.fragments).map_err(failed("read", "FRAGMENTS"))?,
            flows: entries(&self.flows).map_err(failed("read", "FLOWS"))?,
            attempts: self.attempts.read(),
            waiting: entries(&self.waiting).map_err(failed("read", "WAITING"))?,
            ejected: entries(ejected).map_err(failed("read", "EJECTIONS"))?,
            ejected_until: self
                .ejected_until
                .get(&0, 0)
                .map_err(failed("read", "EJECTED_UNTIL"))?,
            drops: drops.collect(),
            stats: counters.backends,
            traffic: counters.traffic,
            affinities: entries(&self.affinities).map_err(failed("read", "AFFINITIES"))?,
            round_robin: entries(&self.round_robin).map_err(failed("read", "ROUND_ROBIN"))?,
            expected_replies: entries(&self.expected_replies)
                .map_err(failed("read", "EXPECTED_REPLY"))?,
            udp_forward: entries(&self.udp_forward).map_err(failed("read", "UDP_FORWARD"))?,
            udp_reverse: entries(&self.udp_reverse).map_err(failed("read", "UDP_REVERSE"))?,
        })
    }
}

pub(crate) fn tcp_flow(local: SocketAddr, peer: SocketAddr) -> FlowKey {
    FlowKey {
        source: local.ip().into(),
        destination: peer.ip().into(),
        source_port: local.port().to_be_bytes(),
        destination_port: peer.port().to_be_bytes(),
        protocol: Protocol::Tcp.number(),
        pad: [0; 3],
    }
}

/// All entries except those evicted while the map is read.
pub(crate) fn entries<K: aya::Pod + Ord, V: aya::Pod, C: FromIterator<(K, V)>>(
    map: &HashMap<MapData, K, V>,
) -> Result<C, MapError> {
    map.iter().filter(|entry| !matches!(entry, Err(MapError::KeyNotFound))).collect()
}
