//! Programs that are reached by a tail call.

/// Entries of map `PROGRAMS` (program array). A tail call to an empty entry returns to the caller.
pub const MAX_PROGRAMS: u32 = 16;
/// Index of `no_endpoint`: packets from containers whose destination is not an endpoint.
pub const NO_ENDPOINT: u32 = 0;
/// Index of `answer`: packets that are answered instead of forwarded. An [`AnswerKind`] selects the
/// answer.
pub const ANSWER: u32 = 1;
/// Index of `icmp_container`: ICMP from containers.
pub const ICMP_CONTAINER: u32 = 2;
/// Index of `icmp_overlay`: ICMP from the tunnel, in Geneve or not.
pub const ICMP_OVERLAY: u32 = 3;
/// Index of `icmp_uplink`: ICMP from outside.
pub const ICMP_UPLINK: u32 = 4;
/// Index of `service`: packets from containers to a VIP.
pub const SERVICE: u32 = 5;
/// Index of `egress`: packets from containers that leave the cluster.
pub const EGRESS: u32 = 6;
/// Index of `mesh`: TCP and UDP of the routing mesh, from the tunnel.
pub const MESH: u32 = 7;
/// Index of `to_plain`: packets for other nodes, while this one is in a trusted subnet.
pub const TO_PLAIN: u32 = 8;
/// Index of `from_plain`: plain packets of other nodes, without their outer headers.
pub const FROM_PLAIN: u32 = 9;
/// Index of `segment`: frames from containers that are not forwarded by their destination address.
pub const SEGMENT: u32 = 12;
/// Index of `flood`: frames for all containers of a network.
pub const FLOOD: u32 = 13;
/// Index of `group`: multicast and broadcast from the tunnel.
pub const GROUP: u32 = 14;
/// Index of `bare_link`: packets from outside on interfaces without link headers.
pub const BARE_LINK: u32 = 15;

/// How program `answer` answers a packet. The first word of the packet's control block (`cb`) is
/// this kind, the second its argument.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnswerKind {
    /// By a TCP reset; the argument is the [`crate::DropReason`].
    Reset = 1,
    /// By an ICMP error with the MTU; the argument is that MTU, bytes.
    TooBig = 2,
}
