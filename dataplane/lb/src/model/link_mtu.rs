//! The MTU of the interface by which a packet leaves the host.
use super::{Packet, Refusal, run::Run};

impl Run<'_> {
    /// Lowers the segment size of a SYN or SYN-ACK that arrives or leaves by an interface.
    pub(crate) fn clamp_to_link(
        &mut self,
        packet: &mut Packet,
        ifindex: u32,
    ) -> Result<(), Refusal> {
        let Some(interface) = self.egress_interface(ifindex, packet.v6) else { return Ok(()) };
        let is_narrow = (1..self.contents.config.overlay_mtu).contains(&interface.mtu);
        if packet.syn().is_none() || !is_narrow {
            return Ok(());
        }
        self.clamp_to(packet, interface.mtu as usize, &format!("interface {ifindex}"))
    }

    /// The MTU to report to the sender, if the packet cannot leave by the interface.
    pub(crate) fn exceeds_link(&mut self, packet: &Packet, ifindex: u32) -> Option<usize> {
        let interface = self.egress_interface(ifindex, packet.v6)?;
        let mtu = interface.mtu as usize;
        if mtu == 0 || packet.length <= mtu {
            return None;
        }
        if interface.link_header == 0 && packet.may_be_fragmented() {
            self.step(format!("interface {ifindex} is a tunnel, which fragments its own datagram"));
            return None;
        }
        self.step(format!("it does not fit interface {ifindex}"));
        Some(mtu)
    }
}
