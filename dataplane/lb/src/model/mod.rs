//! A model of the kernel-side programs in plain Rust: what each does with a packet or a socket
//! call, and why. Pure: the tables, the time and the random numbers are arguments.
//!
//! Tests give the same packets and tables to the programs and to the model, and compare the
//! results. So a mistake in either is found, and the model's explanations are true (see
//! `docs/design/loadbalancer.md`).
//!
//! | in | out |
//! |---|---|
//! | [`Contents`](crate::Contents): user space's tables | [`Trace::verdict`]: its destination |
//! | [`Memory`]: the programs' own tables | [`Trace::bytes`]: the packet as changed |
//! | [`RunContext`]: time, random numbers, routes, names | [`Trace::steps`]: the reasons, a sentence each |
//! | [`Arrival`]: a packet, or [`Call`]: a system call | [`Memory`], changed as by the program |
#![expect(
    clippy::wrong_self_convention,
    reason = "methods are named as the programs' functions, by where a packet comes from or goes"
)]

mod answer;
mod balance;
mod choice;
mod clients;
mod container;
mod destinations;
mod egress;
mod exits;
mod flows;
pub(crate) mod geneve;
mod health;
mod host;
mod icmp;
mod link_mtu;
mod load;
mod masquerade_ports;
mod memory;
mod names;
mod overlay;
mod packet;
mod policy;
mod port_choice;
mod ports;
mod probe;
mod retry;
mod route;
mod run;
mod segment;
mod socket;
mod uplink;
mod waiting;

pub use memory::Memory;
pub use names::Names;
pub use packet::{Packet, Refusal, Syn};
pub use probe::Probe;
pub use route::Route;
pub use run::{RunContext, handle};
pub use segment::is_group_address;
pub use socket::{Answer, Call, Operation, Socket, call};

use shoal_maps::{DropReason, SocketVip};

/// The packet programs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Program {
    /// On the host's end of each container's veth pair.
    FromContainer,
    /// On the overlay device, whose packets have no Ethernet header.
    FromOverlay,
    /// On the uplink.
    FromUplink,
    /// On the loopback device, for packets that the host sends to itself.
    FromHost,
}

impl Program {
    /// Its name in the kernel.
    pub fn name(self) -> &'static str {
        match self {
            Program::FromContainer => "from_container",
            Program::FromOverlay => "from_overlay",
            Program::FromUplink => "from_uplink",
            Program::FromHost => "from_host",
        }
    }
}

/// A packet arrives at a program.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Arrival {
    /// The program.
    pub program: Program,
    /// Index of the interface it came by.
    pub ifindex: u32,
    /// The packet from the Ethernet header on; from the IP header on at the overlay device.
    pub bytes: Vec<u8>,
    /// The VLAN tag that the kernel has removed from the packet (IEEE 802.1Q: priority and number).
    pub vlan: Option<u16>,
    /// The record of the socket that sent the packet, if the socket is on this host and connected
    /// through a VIP.
    pub socket: Option<SocketVip>,
}

/// Where a packet is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// To the host's own stack, unchanged.
    Pass,
    /// Dropped and counted.
    Drop(DropReason),
    /// Into the container whose host-side veth has this index.
    Container(u32),
    /// Multicast or broadcast: copied for so many containers of this node, and other nodes.
    Copies {
        /// Containers of this node.
        containers: usize,
        /// Other nodes.
        nodes: usize,
    },
    /// Into the tunnel, to the node of its destination address.
    Tunnel,
    /// Out of the uplink or another interface, by the host's routes.
    Uplink,
    /// From a container to the host's own stack, through the host veth.
    Host,
    /// Out of the interface it came by.
    Back(u32),
    /// Arrives on an interface of the host, like a packet from outside. The interface's programs
    /// get it first, then the host's own stack.
    In(u32),
}

/// What a program does with a packet, and why.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trace {
    /// Where it goes.
    pub verdict: Verdict,
    /// The packet afterwards; meaningless when it is dropped. The host completes the Ethernet
    /// header of a packet that leaves by the uplink.
    pub bytes: Vec<u8>,
    /// What was found and decided, in order, in an operator's words. The last step is the verdict.
    pub steps: Vec<String>,
}
