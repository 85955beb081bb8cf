//! Reads who talks to whom from the connection table.
use super::{FLOWS, TABLES, TCP, sweeper::UDP_FORWARD, visit};
use crate::{LbError, kernel};
use shoal_maps::{
    Address, Flow, FlowAction, FlowKey, HOST_TASK, UdpForward, UdpForwardKey, state_flags,
};
use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    path::Path,
};

/// A connection that is open, or has ended and is not swept yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrackedFlow {
    /// Its path.
    pub kind: FlowKind,
    /// The caller's address.
    pub source: IpAddr,
    /// What the caller has asked for, before any translation.
    pub destination: SocketAddr,
    /// IP protocol number.
    pub protocol: u8,
    /// Whether it is a TCP connection that neither end has closed.
    pub is_open: bool,
}

/// The path of a [`TrackedFlow`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlowKind {
    /// From another host, through a published port, to a task of this node.
    Published {
        /// The hash of that task.
        task: u64,
    },
    /// From a process of this host to a published port.
    FromHost,
    /// From a container to a VIP, if it is translated packet by packet.
    Vip,
    /// From a container out of its networks.
    Outbound {
        /// The hash of the container's task.
        task: u64,
        /// If it leads to this host: the address that published ports see as its client.
        own_host: Option<IpAddr>,
    },
}

impl TrackedFlow {
    /// `None` for a connection's other entries, and for a TCP connection without a response.
    fn of(key: &FlowKey, flow: &Flow) -> Option<TrackedFlow> {
        const MESH_REPLY: u32 = FlowAction::MeshReply as u32;
        const MASQUERADE: u32 = FlowAction::Masquerade as u32;
        const VIP_FORWARD: u32 = FlowAction::VipForward as u32;
        let is_tcp = key.protocol == TCP;
        if is_tcp && flow.state_flags & state_flags::ANSWERED == 0 {
            return None;
        }
        let mut source = key.source;
        let mut destination = socket_address(key.destination, key.destination_port);
        let is_from_node = flow.address == key.destination;
        let kind = match flow.action {
            // The task's node has this entry also if XDP forwards the client's packets. A call from
            // the node itself counts where it is masqueraded.
            MESH_REPLY if !is_from_node => {
                source = key.destination;
                destination = socket_address(flow.address, flow.port);
                FlowKind::Published { task: flow.task }
            }
            MASQUERADE if flow.task == HOST_TASK => FlowKind::FromHost,
            MASQUERADE => {
                let is_to_host = is_from_node || flow.node != Address::NONE;
                let own_host = is_to_host.then(|| IpAddr::from(flow.address));
                FlowKind::Outbound { task: flow.task, own_host }
            }
            VIP_FORWARD => FlowKind::Vip,
            _ => return None,
        };
        let is_open = is_tcp && flow.state_flags & state_flags::ENDING == 0;
        Some(TrackedFlow {
            kind,
            source: source.into(),
            destination,
            protocol: key.protocol,
            is_open,
        })
    }
}

pub(crate) fn tracked(dir: &Path) -> Result<Vec<TrackedFlow>, LbError> {
    let mut found = Vec::new();
    for name in TABLES {
        visit(&dir.join(name), name, |key, flow| {
            // UDP without replies stays half-open. With TCP, the source may be forged.
            if name == FLOWS || key.protocol != TCP {
                found.extend(TrackedFlow::of(key, flow));
            }
        })?;
    }
    Ok(found)
}

pub(crate) fn datagram_vips(dir: &Path) -> Result<BTreeMap<u64, Vec<SocketAddr>>, LbError> {
    let path = dir.join(UDP_FORWARD);
    let mut found: BTreeMap<u64, Vec<SocketAddr>> = BTreeMap::new();
    let mut each = |key: &UdpForwardKey, _: &UdpForward| {
        found.entry(key.socket).or_default().push(socket_address(key.vip, key.port));
    };
    let read = kernel::pinned(&path).and_then(|map| kernel::entries(&map, &mut each));
    read.map_err(|source| LbError::Path { action: "read", path, source })?;
    Ok(found)
}

fn socket_address(address: Address, port: [u8; 2]) -> SocketAddr {
    SocketAddr::new(address.into(), u16::from_be_bytes(port))
}
