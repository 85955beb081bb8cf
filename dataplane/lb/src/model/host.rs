//! Published ports for the host's own processes. The model does not know the host's own sockets. If
//! one has the number of a published port, the model sends its datagrams to the service.
use super::{
    Packet, Refusal, Verdict,
    flows::is,
    names::{ip, port},
    packet::{End, TCP, dropped},
    run::{Run, put_ethernet},
};
use shoal_maps::{
    Address, DropReason, Flow, FlowAction, FlowKey, HOST_TASK, LOOPBACK_IFINDEX, state_flags,
    substitute_address,
};

impl Run<'_> {
    pub(crate) fn from_host(&mut self, packet: &mut Packet) -> Result<Verdict, Refusal> {
        let pass = |why: String| Err(Refusal::Pass(why));
        if packet.fragment || !packet.ports {
            return pass("neither TCP nor UDP, or a fragment".into());
        }
        let number = packet.destination_port;
        let published = self.published(packet.destination, number, packet.protocol);
        let Some(published) = published else {
            return pass(format!("port {} is not published", port(number)));
        };
        let original = packet.key();
        let known = self.track(packet);
        let known = known.filter(|flow| is(flow, FlowAction::Masquerade) && flow.task == HOST_TASK);
        if let Some(flow) = known
            && !packet.opens()
        {
            self.step("known flow of a process of this node");
            return self.send_to_node(packet, flow.address, flow.port);
        }
        if packet.protocol == TCP && !packet.opens() {
            return pass("it belongs to one of the host's own connections".into());
        }
        let Some(address) = self.own_address(packet) else {
            return pass(format!("{} is not an address of this node", ip(packet.destination)));
        };
        let service = self.context.names.of_service(published.service);
        self.step(format!("port {} is published by {service}", port(number)));
        if address != packet.destination {
            packet.set_address(End::Destination, address)?;
        }
        let before = known.filter(|flow| flow.address == address).map_or([0; 2], |flow| flow.port);
        let Some(new) = self.allocate_port(packet, address, HOST_TASK, before) else {
            return dropped(DropReason::NoPort, "all ports that were tried are in use");
        };
        let answers = FlowKey { destination: address, destination_port: new, ..packet.answering() };
        if let Some(flow) = self.memory.flows.get_mut(&answers) {
            flow.node = original.destination;
        }
        let flow = Flow {
            address,
            node: address,
            task: HOST_TASK,
            action: FlowAction::Masquerade as u32,
            port: new,
            state_flags: state_flags::FIRST,
            ..Flow::default()
        };
        self.put(original, flow);
        self.send_to_node(packet, address, new)
    }

    /// The node's address that replaces the destination.
    fn own_address(&self, packet: &Packet) -> Option<Address> {
        if self.is_local(packet.destination) {
            return Some(packet.destination);
        }
        if !ip(packet.destination).is_loopback() {
            return None;
        }
        let config = &self.contents.config;
        match self.egress_interface(config.uplink_ifindex, packet.v6) {
            Some(uplink) => Some(uplink.address),
            None if packet.v6 => None,
            None => Some(substitute_address(&config.overlay)).filter(|own| self.is_local(*own)),
        }
    }

    fn send_to_node(
        &mut self,
        packet: &mut Packet,
        address: Address,
        from: [u8; 2],
    ) -> Result<Verdict, Refusal> {
        if packet.destination != address {
            packet.set_address(End::Destination, address)?;
        }
        packet.set_address(End::Source, address)?;
        packet.set_port(End::Source, from)?;
        self.step(format!("its source becomes {} port {}", ip(address), port(from)));
        put_ethernet(packet, [0; 6], [0; 6]);
        Ok(Verdict::In(self.contents.config.uplink_ifindex))
    }

    /// Delivers an answer to the process, from the address it connected to.
    pub(crate) fn answer_to_host(
        &mut self,
        packet: &mut Packet,
        flow: &Flow,
    ) -> Result<Verdict, Refusal> {
        self.step("a reply to a process of this node");
        packet.set_address(End::Source, flow.node)?;
        packet.set_address(End::Destination, flow.address)?;
        packet.set_port(End::Destination, flow.port)?;
        put_ethernet(packet, [0; 6], [0; 6]);
        Ok(Verdict::In(LOOPBACK_IFINDEX))
    }
}
