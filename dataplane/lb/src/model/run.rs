//! One run of a program.
use super::{
    Arrival, Memory, Names, Packet, Program, Refusal, Route, Trace, Verdict,
    names::ip,
    packet::{ETHERNET, dropped},
};
use crate::Contents;
use shoal_maps::{Address, DROP_REASONS, DropReason, Endpoint, SocketVip};
use std::net::IpAddr;

/// Inputs of a run beside the tables.
pub struct RunContext<'a> {
    /// Monotonic time, ns.
    pub now: u64,
    /// Returns a random number below its argument, which is not zero.
    pub random: &'a mut dyn FnMut(u32) -> u32,
    /// Returns the host's route from a container's address to another one, as the kernel would.
    pub route: &'a dyn Fn(IpAddr, IpAddr) -> Option<Route>,
    /// Names for the steps.
    pub names: &'a Names,
}

impl std::fmt::Debug for RunContext<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RunContext").field("now", &self.now).finish_non_exhaustive()
    }
}

/// Runs the model of a packet program.
pub fn handle<'a>(
    contents: &'a Contents,
    memory: &'a mut Memory,
    context: RunContext<'a>,
    arrival: Arrival,
) -> Trace {
    let Arrival { program, ifindex, bytes, vlan, socket } = arrival;
    let mut run =
        Run { contents, memory, context, steps: vec![], ifindex, socket, tail_called: false };
    let read = match program {
        Program::FromOverlay => Packet::ip(&bytes, 0),
        Program::FromContainer | Program::FromHost => Packet::ethernet(&bytes, vlan.is_some()),
        // With number zero the tag is only a priority.
        Program::FromUplink if vlan.is_some_and(|tag| tag & 0x0fff != 0) => {
            Err(Refusal::Pass("it belongs to a VLAN and thus to another interface".into()))
        }
        Program::FromUplink => Packet::untagged(&bytes),
    };
    let mut packet = None;
    let outcome = match (program, read) {
        // Packets that cannot be parsed pass to the host's own stack.
        (Program::FromUplink | Program::FromHost, Err(Refusal::Drop(_, why))) => {
            Err(Refusal::Pass(why))
        }
        (_, Err(refusal)) => Err(refusal),
        (_, Ok(read)) => {
            let packet = packet.insert(read);
            match program {
                Program::FromContainer => run.from_container(packet),
                Program::FromOverlay => run.from_overlay(packet),
                Program::FromUplink => run.from_uplink(packet),
                Program::FromHost => run.from_host(packet),
            }
        }
    };
    let verdict = run.conclude(outcome);
    let bytes = packet.map_or(bytes, |packet| packet.bytes);
    Trace { verdict, bytes, steps: run.steps }
}

/// A run in progress.
pub(crate) struct Run<'a> {
    pub(crate) contents: &'a Contents,
    pub(crate) memory: &'a mut Memory,
    pub(crate) context: RunContext<'a>,
    pub(crate) steps: Vec<String>,
    pub(crate) ifindex: u32,
    pub(crate) socket: Option<SocketVip>,
    /// Set once a tail-called program has handled the packet. That program has also counted it.
    pub(crate) tail_called: bool,
}

impl<'a> Run<'a> {
    /// Turns the outcome into a verdict, counts a drop, and adds the last step.
    fn conclude(&mut self, outcome: Result<Verdict, Refusal>) -> Verdict {
        match outcome {
            Ok(verdict) => {
                self.step(match verdict {
                    Verdict::Container(link) => format!("into the container on interface {link}"),
                    Verdict::Copies { containers, nodes } => {
                        format!("copies: {containers} for containers here, {nodes} for other nodes")
                    }
                    Verdict::Tunnel => "into the tunnel".into(),
                    Verdict::Uplink => "out of the node, by the host's routing table".into(),
                    Verdict::Back(link) => format!("back over interface {link}"),
                    Verdict::In(link) => format!("into interface {link}"),
                    Verdict::Host => "to the host's own stack".into(),
                    Verdict::Pass | Verdict::Drop(_) => "not forwarded".into(),
                });
                verdict
            }
            Err(Refusal::Pass(why)) => {
                self.step(format!("passed to the host's own stack: {why}"));
                Verdict::Pass
            }
            Err(Refusal::Drop(reason, why)) => {
                self.memory.count_drop(reason);
                self.step(format!("dropped: {}: {why}", label(reason)));
                Verdict::Drop(reason)
            }
        }
    }

    pub(crate) fn step(&mut self, words: impl Into<String>) {
        self.steps.push(words.into());
    }

    pub(crate) fn endpoint(&self, address: Address) -> Option<&'a Endpoint> {
        self.contents.endpoints.get(&address)
    }

    /// The endpoint of a task that runs here.
    pub(crate) fn local_endpoint(&self, address: Address) -> Result<&'a Endpoint, Refusal> {
        match self.endpoint(address) {
            Some(endpoint) if endpoint.ifindex != 0 => Ok(endpoint),
            _ => dropped(DropReason::NoEndpoint, format!("no task here has {}", ip(address))),
        }
    }

    /// A random number below `bound`.
    pub(crate) fn below(&mut self, bound: u32) -> u32 {
        (self.context.random)(bound)
    }

    /// Sends the packet into the container behind a local endpoint.
    pub(crate) fn into_container(&mut self, packet: &mut Packet, to: &Endpoint) -> Verdict {
        put_ethernet(packet, to.mac, to.host_mac);
        self.memory.count_received(to.task, packet.length);
        Verdict::Container(to.ifindex)
    }
}

/// Writes the Ethernet header, and makes room for it if the packet has none.
pub(crate) fn put_ethernet(packet: &mut Packet, to: [u8; 6], from: [u8; 6]) {
    if packet.base == 0 {
        packet.bytes.splice(..0, [0; ETHERNET]);
        packet.base += ETHERNET;
        packet.transport += ETHERNET;
    }
    let ethertype = packet.ethertype();
    packet.store(0, &to);
    packet.store(6, &from);
    packet.store(12, &ethertype);
}

/// A reason's name in metrics.
pub(crate) fn label(reason: DropReason) -> &'static str {
    DROP_REASONS.iter().find(|(known, _)| *known == reason).map_or("unknown", |(_, label)| label)
}
