//! Look-up of published ports.
use super::{Packet, run::Run};
use crate::Contents;
use shoal_maps::{ANY_V4, ANY_V6, Address, PortKey, PublishedPort, port_address};

impl Contents {
    /// The port that is published on one of the node's addresses.
    pub fn published(
        &self,
        address: Address,
        number: [u8; 2],
        protocol: u8,
    ) -> Option<&PublishedPort> {
        let key = PortKey::new(number, protocol);
        let ports = &self.ports;
        let published = ports.get(&key)?;
        if published.by_address == 0 {
            return Some(published);
        }
        let any = if address.is_v4() { ANY_V4 } else { ANY_V6 };
        let on = |address| ports.get(&PortKey { address, ..key });
        on(port_address(&address)).or_else(|| on(any))
    }
}

impl<'a> Run<'a> {
    /// The port that is published on one of the node's addresses.
    pub(crate) fn published(
        &self,
        address: Address,
        number: [u8; 2],
        protocol: u8,
    ) -> Option<&'a PublishedPort> {
        self.contents.published(address, number, protocol)
    }

    /// The address that the client called. If the client is a process of this node, it may have
    /// called a loopback address.
    pub(crate) fn called_address(&mut self, packet: &Packet) -> Address {
        let itself = packet.source == packet.destination;
        let flow = if itself { self.find(&packet.answering()) } else { None };
        let called = flow.map(|flow| flow.node).filter(|address| *address != Address::NONE);
        called.unwrap_or(packet.destination)
    }
}
