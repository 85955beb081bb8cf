//! Tracked flows of the per-packet path and of unconnected UDP sockets.
use crate::{Address, masked_port};

/// Key of maps `FLOWS` and `HALF_OPEN` (hashes): one direction of a flow, with the addresses
/// and ports that its packets have at the hook that looks it up. A flow is in `HALF_OPEN` until its
/// client has shown that it receives the answers. Any host can create such flows, so they take no
/// room in `FLOWS`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct FlowKey {
    /// Source address.
    pub source: Address,
    /// Destination address.
    pub destination: Address,
    /// Source port (ICMP echo: identifier), network order bytes.
    pub source_port: [u8; 2],
    /// Destination port (ICMP echo: zero), network order bytes.
    pub destination_port: [u8; 2],
    /// IP protocol.
    pub protocol: u8,
    /// Zero.
    pub pad: [u8; 3],
}

/// What is done with the packets of a tracked flow. Stored as `u32` in [`Flow::action`].
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlowAction {
    /// Container to VIP: rewrite the destination to `address`, then forward.
    VipForward = 1,
    /// Backend to a container that used a VIP: rewrite the source to `address`, and the destination
    /// port to `port` unless that is zero.
    VipReply = 2,
    /// Client to a published port at the ingress node: the chosen task is `ingress_task`.
    MeshForward = 3,
    /// Task to a client outside: rewrite the source to `address` and `port`; leave by the interface
    /// with index `ingress_task` when `node` is none, else encapsulated to `node`.
    MeshReply = 4,
    /// Decapsulated reply at the ingress node, which may leave by the interface with index
    /// `ingress_task`.
    MeshReturn = 5,
    /// Container to a backend that failed: rewrite the destination to `address`, another backend,
    /// and the source port to `port`. Applies from the SYN with number `sequence` on.
    Retried = 6,
    /// Container to outside: rewrite the source to `address` and `port`, leave by the interface
    /// with index `ingress_task`. If that is [`crate::THROUGH_EXIT`], another node does so, and the
    /// flow has no entry for its replies here.
    Masquerade = 7,
    /// Outside to a container, in reply: rewrite the destination to `address` and `port`. If this node
    /// is the exit of another node's task, `ingress_task` is that task's key.
    Unmasquerade = 8,
}

/// Value of maps `FLOWS` and `HALF_OPEN`.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Flow {
    /// Address to rewrite to.
    pub address: Address,
    /// Overlay address of the other node of a mesh flow, or none. For a masqueraded flow whose
    /// destination is translated, too, as from a loopback address or a gateway: the far end in the
    /// opposite direction's entry.
    pub node: Address,
    /// Task behind the flow.
    pub task: u64,
    /// Monotonic time of the last packet, ns.
    pub seen: u64,
    /// A [`FlowAction`].
    pub action: u32,
    /// Key of `INGRESS_TASKS`. For a flow that leaves by an interface of this node, its index.
    pub ingress_task: u32,
    /// Port to rewrite to, network order bytes.
    pub port: [u8; 2],
    /// For [`FlowAction::Retried`]: 1 once the SYN was retransmitted. For
    /// [`FlowAction::MeshReply`]: the mask of the client's port ([`masked_port`]), or zero. For
    /// [`FlowAction::Masquerade`]: 1 if a rule selects its route by the container's address.
    pub established: u8,
    /// What both sides have sent so far: bits of [`crate::state_flags`].
    pub state_flags: u8,
    /// For [`FlowAction::Retried`]: sequence number of the SYN. In `HALF_OPEN`: sequence number of
    /// the backend's answer, which the client must acknowledge. For [`FlowAction::Masquerade`]: 1
    /// until the host's firewall has let one of its packets out, or the [`crate::Exit::node_word`] of
    /// its exit.
    pub sequence: u32,
}

/// Writes the key of the opposite direction's entry to `other`. Returns false where the entry does
/// not determine that key. A [`FlowAction::MeshForward`] lacks the address from which the task
/// answers. At the task's node a mesh flow has only one entry.
#[inline(always)]
pub fn reverse_key(key: &FlowKey, flow: &Flow, other: &mut FlowKey) -> bool {
    const VIP_FORWARD: u32 = FlowAction::VipForward as u32;
    const RETRIED: u32 = FlowAction::Retried as u32;
    const VIP_REPLY: u32 = FlowAction::VipReply as u32;
    const MESH_REPLY: u32 = FlowAction::MeshReply as u32;
    const MESH_RETURN: u32 = FlowAction::MeshReturn as u32;
    const MASQUERADE: u32 = FlowAction::Masquerade as u32;
    const UNMASQUERADE: u32 = FlowAction::Unmasquerade as u32;
    other.source = key.destination;
    other.destination = key.source;
    other.source_port = key.destination_port;
    other.destination_port = key.source_port;
    other.protocol = key.protocol;
    other.pad = [0; 3];
    match flow.action {
        // A task that calls itself: both directions are between it and the address it called.
        VIP_FORWARD | RETRIED if flow.address == key.source => {
            other.source = key.source;
            other.destination = key.destination;
        }
        VIP_FORWARD => other.source = flow.address,
        RETRIED => {
            other.source = flow.address;
            other.destination_port = flow.port;
        }
        VIP_REPLY => {
            other.destination = flow.address;
            if flow.port != [0; 2] {
                other.source_port = flow.port;
            }
        }
        MESH_REPLY if flow.node == Address::NONE => {
            other.source_port = masked_port(key.destination_port, flow.established);
            other.destination = flow.address;
            other.destination_port = flow.port;
        }
        MESH_RETURN => {}
        MASQUERADE => {
            if flow.node != Address::NONE {
                other.source = flow.node;
            }
            other.destination = flow.address;
            other.destination_port = flow.port;
        }
        UNMASQUERADE => {
            if flow.node != Address::NONE {
                other.destination = flow.node;
            }
            other.source = flow.address;
            other.source_port = flow.port;
        }
        _ => return false,
    }
    true
}

/// Key of map `UDP_FORWARD` (LRU hash): an unconnected UDP socket that sends to a VIP.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct UdpForwardKey {
    /// Socket cookie.
    pub socket: u64,
    /// The VIP.
    pub vip: Address,
    /// Destination port, network order bytes.
    pub port: [u8; 2],
    /// Zero.
    pub pad: [u8; 6],
}

/// Value of map `UDP_FORWARD`: the backend this socket keeps using.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct UdpForward {
    /// The backend.
    pub backend: Address,
    /// The task.
    pub task: u64,
}

/// Key of map `UDP_REVERSE` (LRU hash): answers to an unconnected UDP socket.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct UdpReverseKey {
    /// Socket cookie.
    pub socket: u64,
    /// The backend that answers.
    pub backend: Address,
    /// Its port, network order bytes.
    pub port: [u8; 2],
    /// Zero.
    pub pad: [u8; 6],
}

/// Value of map `UDP_REVERSE`: the VIP the application sent to.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct UdpReverse {
    /// The VIP.
    pub vip: Address,
}

/// Value of map `FRAGMENTS` (LRU hash, key [`FlowKey`] with the packet's identification instead of
/// the ports): the ports, which only the first fragment has.
#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FragmentPorts {
    /// Monotonic time of the first fragment, ns.
    pub seen: u64,
    /// Source port, network order bytes.
    pub source: [u8; 2],
    /// Destination port, network order bytes.
    pub destination: [u8; 2],
    /// Zero.
    pub pad: [u8; 4],
}
