//! ICMP. Errors about the packets of flows go to the side that sent the packet. A VIP answers the
//! ping of containers, and a node that of other nodes.
use super::{
    Packet, Refusal, Verdict,
    flows::is,
    geneve,
    names::{ip, port},
    packet::{End, ICMP, ICMP_V6, dropped},
    run::{Run, put_ethernet},
};
use shoal_maps::{
    Address, DropReason, Endpoint, FIRST_HOST_PORT, Flow, FlowAction, FlowKey, PortKey, masked_port,
};

/// Type and code of an echo request and its reply: RFC 792, RFC 4443.
const ECHO_V4: ([u8; 2], [u8; 2]) = ([8, 0], [0, 0]);
const ECHO_V6: ([u8; 2], [u8; 2]) = ([128, 0], [129, 0]);

impl Run<'_> {
    /// ICMP from outside. If it belongs to no flow, it passes to the host's own stack.
    pub(crate) fn icmp_from_outside(&mut self, packet: &mut Packet) -> Result<Verdict, Refusal> {
        let pass = || Err(Refusal::Pass("ICMP not about a packet of a published port".into()));
        if let Some(verdict) = self.answer_from_outside(packet)? {
            return Ok(verdict);
        }
        let Ok(Some(mut quoted)) = packet.quoted() else { return pass() };
        let flow = match self.find_anywhere(&quoted.answering()) {
            Some(flow) if is(&flow, FlowAction::Unmasquerade) => {
                if flow.ingress_task != 0 {
                    return self.exit_error(packet, &mut quoted, &flow);
                }
                let Some(receiver) = self.endpoint(flow.address) else { return pass() };
                if receiver.task != flow.task || receiver.ifindex == 0 {
                    return pass();
                }
                self.step("an error about a packet that a container sent out of the cluster");
                translate(packet, &mut quoted, End::Destination, flow.address, flow.port)?;
                return Ok(self.into_container(packet, receiver));
            }
            Some(flow) if is(&flow, FlowAction::MeshForward) => flow,
            _ => return pass(),
        };
        let Some(task) = self.contents.ingress_tasks.get(&flow.ingress_task) else {
            return pass();
        };
        let name = self.context.names.of_task(task.task);
        self.step(format!("an error about a packet of {name}"));
        if task.node == Address::NONE {
            return self.error_to_task(packet, &mut quoted, flow.ingress_task);
        }
        geneve::encapsulate(packet, self.contents.config.overlay, task.node, flow.ingress_task);
        Ok(Verdict::Tunnel)
    }

    /// ICMP from the tunnel, from a container on another node.
    pub(crate) fn icmp_from_overlay(&mut self, packet: &mut Packet) -> Result<Verdict, Refusal> {
        if let Some(verdict) = self.error_from_inside(packet)? {
            return Ok(verdict);
        }
        let receiver = self.local_endpoint(packet.destination)?;
        Ok(self.into_container(packet, receiver))
    }

    /// ICMP from the tunnel, in Geneve from a node.
    pub(crate) fn icmp_from_node(
        &mut self,
        packet: &mut Packet,
        vni: u32,
    ) -> Result<Verdict, Refusal> {
        let Some(mut quoted) = packet.quoted()? else {
            let why = "the routing mesh carries no ICMP but errors about packets";
            return dropped(DropReason::BadEncapsulation, why);
        };
        if vni != 0 {
            geneve::decapsulate(packet);
            quoted.base -= geneve::OVERHEAD;
            quoted.transport -= geneve::OVERHEAD;
            return self.error_to_task(packet, &mut quoted, vni);
        }
        match self.find_anywhere(&quoted.answering()) {
            Some(flow) if is(&flow, FlowAction::MeshReturn) => {}
            _ => {
                let why = "it is about a packet of a client without a connection through this node";
                return dropped(DropReason::NoFlow, why);
            }
        }
        geneve::decapsulate(packet);
        put_ethernet(packet, [0; 6], [0; 6]);
        Ok(Verdict::Uplink)
    }

    /// ICMP from a container.
    pub(crate) fn icmp_from_container(
        &mut self,
        packet: &mut Packet,
        sender: &Endpoint,
    ) -> Result<Verdict, Refusal> {
        if let Some(verdict) = self.error_from_inside(packet)? {
            return Ok(verdict);
        }
        let destination = ip(packet.destination);
        if let Some(vip) = self.contents.vips.get(&packet.destination) {
            if self.looks_outside(packet, sender, vip.network) {
                return self.no_endpoint(packet);
            }
            let service = self.context.names.of_service(vip.service);
            self.step(format!("destination {destination} is the VIP of {service}"));
            if vip.network != sender.network {
                let there = self.context.names.of_network(vip.network);
                let why = format!("the VIP is on {there}, the sender on {}", self.network(sender));
                return dropped(DropReason::OtherNetwork, why);
            }
            if packet.fragment {
                return dropped(DropReason::Fragment, "a VIP accepts no fragmented ICMP");
            }
            return self.answer_ping(packet, sender);
        }
        let Some(receiver) = self.endpoint(packet.destination) else {
            return self.no_endpoint(packet);
        };
        if self.looks_outside(packet, sender, receiver.network) {
            return self.no_endpoint(packet);
        }
        self.reachable(receiver, sender, destination)?;
        self.check_policy(packet, sender, receiver)?;
        match receiver.ifindex {
            0 => Ok(Verdict::Tunnel),
            _ => Ok(self.into_container(packet, receiver)),
        }
    }

    /// Delivers an error to the local task that sent the quoted packet.
    fn error_to_task(
        &mut self,
        packet: &mut Packet,
        quoted: &mut Packet,
        vni: u32,
    ) -> Result<Verdict, Refusal> {
        let task = match self.contents.ingress_tasks.get(&vni) {
            Some(task) if task.node == Address::NONE => task,
            _ => {
                let why = format!("no task here has the key {vni}");
                return dropped(DropReason::BadEncapsulation, why);
            }
        };
        let key = PortKey::new(quoted.source_port, quoted.protocol);
        let of_mesh = self
            .contents
            .ports
            .get(&key)
            .filter(|port| port.host_task == 0 && vni < FIRST_HOST_PORT);
        let published = of_mesh.or_else(|| self.published(quoted.source, key.port, key.protocol));
        let Some(published) = published else {
            let why = format!("port {} is not published", port(quoted.source_port));
            return dropped(DropReason::BadEncapsulation, why);
        };
        let address = if packet.v6 { task.v6 } else { task.v4 };
        let receiver = self.local_endpoint(address)?;
        let answers =
            FlowKey { source: address, source_port: task.target(published), ..quoted.key() };
        let client_flow =
            Flow { address: quoted.source, port: quoted.source_port, ..Flow::default() };
        let mask = self.client_mask(&answers, &client_flow, false).unwrap_or(0);
        let client = masked_port(quoted.destination_port, mask);
        quoted_port(packet, quoted, End::Destination, client)?;
        translate(packet, quoted, End::Destination, address, task.target(published))?;
        Ok(self.into_container(packet, receiver))
    }

    /// Handles an error that comes from a container or, out of the tunnel, for one. An error about
    /// a packet of a published port is sent to the client. An error about a VIP's flow is only
    /// translated: the caller forwards it.
    fn error_from_inside(&mut self, packet: &mut Packet) -> Result<Option<Verdict>, Refusal> {
        let Ok(Some(mut quoted)) = packet.quoted() else { return Ok(None) };
        if quoted.destination != packet.source {
            return Ok(None);
        }
        let Some(flow) = self.find_anywhere(&quoted.answering()) else { return Ok(None) };
        self.step("an error about a packet of a known flow: translated like the flow's replies");
        if is(&flow, FlowAction::MeshReply) {
            return self.error_to_client(packet, &mut quoted, &flow).map(Some);
        }
        if is(&flow, FlowAction::VipReply) {
            translate(packet, &mut quoted, End::Source, flow.address, [0; 2])?;
            quoted_port(packet, &quoted, End::Source, flow.port)?;
        } else if is(&flow, FlowAction::VipForward) || is(&flow, FlowAction::Retried) {
            if flow.address == packet.source {
                let called = packet.destination;
                translate(packet, &mut quoted, End::Source, called, [0; 2])?;
            }
            translate(packet, &mut quoted, End::Destination, flow.address, [0; 2])?;
            quoted_port(packet, &quoted, End::Destination, flow.port)?;
        }
        Ok(None)
    }

    /// Sends an error to a client, from the published address.
    fn error_to_client(
        &mut self,
        packet: &mut Packet,
        quoted: &mut Packet,
        flow: &Flow,
    ) -> Result<Verdict, Refusal> {
        let client = masked_port(quoted.source_port, flow.established);
        quoted_port(packet, quoted, End::Source, client)?;
        translate(packet, quoted, End::Source, flow.address, flow.port)?;
        if flow.node == Address::NONE {
            put_ethernet(packet, [0; 6], [0; 6]);
            return Ok(Verdict::Uplink);
        }
        geneve::encapsulate(packet, self.contents.config.overlay, flow.node, 0);
        Ok(Verdict::Tunnel)
    }

    /// Answers an echo request to a VIP.
    fn answer_ping(&mut self, packet: &mut Packet, to: &Endpoint) -> Result<Verdict, Refusal> {
        if !packet.is_echo_request()? {
            let [kind] = packet.load(packet.transport)?;
            let why = format!("a VIP answers echo requests, not ICMP type {kind}");
            return dropped(DropReason::NoEndpoint, why);
        }
        make_reply(packet)?;
        self.step("the VIP answers ping itself");
        put_ethernet(packet, to.mac, to.host_mac);
        Ok(Verdict::Back(to.ifindex))
    }

    /// Handles an echo of another node's overlay engine. Requests are answered, and replies pass to
    /// this node's engine.
    pub(crate) fn echo_from_node(&mut self, packet: &mut Packet) -> Result<Verdict, Refusal> {
        if packet.is_echo_request()? {
            make_reply(packet)?;
            self.step("this node answers the other node's ping");
            return Ok(Verdict::Tunnel);
        }
        let (_, reply) = if packet.v6 { ECHO_V6 } else { ECHO_V4 };
        let [kind, code] = packet.load(packet.transport)?;
        if [kind, code] == reply {
            return Err(Refusal::Pass("it answers a ping of this node's overlay engine".into()));
        }
        let why = format!("nodes send each other echoes, not ICMP type {kind}");
        dropped(DropReason::NoEndpoint, why)
    }
}

/// Turns an echo request into its reply.
fn make_reply(packet: &mut Packet) -> Result<(), Refusal> {
    let (request, reply) = if packet.v6 { ECHO_V6 } else { ECHO_V4 };
    packet.adjust(packet.transport + 2, &request, &reply)?;
    packet.store(packet.transport, &reply);
    packet.swap_addresses();
    Ok(())
}

/// Rewrites an address of an error, and address and port at the opposite end of the packet it
/// quotes. The checksum of the quoted transport stays: the quote is cut off, so no receiver can
/// verify it.
pub(super) fn translate(
    packet: &mut Packet,
    quoted: &mut Packet,
    end: End,
    address: Address,
    port: [u8; 2],
) -> Result<(), Refusal> {
    packet.set_address(end, address)?;
    let opposite = if end == End::Source { End::Destination } else { End::Source };
    let old = if opposite == End::Source { quoted.source } else { quoted.destination };
    let (at, skip) = match (opposite, packet.v6) {
        (End::Source, false) => (12, 12),
        (End::Destination, false) => (16, 12),
        (End::Source, true) => (8, 0),
        (End::Destination, true) => (24, 0),
    };
    // The quoted IPv4 header's own checksum absorbs the change, so that the error's stays valid.
    let checksum = if packet.v6 { packet.transport + 2 } else { quoted.base + 10 };
    packet.adjust(checksum, &old.0[skip..], &address.0[skip..])?;
    packet.store(quoted.base + at, &address.0[skip..]);
    match opposite {
        End::Source => quoted.source = address,
        End::Destination => quoted.destination = address,
    }
    quoted_port(packet, quoted, opposite, port)
}

/// Writes a new port, or identifier of an echo, into the quoted packet. With zero the port stays as
/// it is.
fn quoted_port(
    packet: &mut Packet,
    quoted: &Packet,
    end: End,
    new: [u8; 2],
) -> Result<(), Refusal> {
    let at = quoted.transport
        + match (quoted.protocol, end) {
            (ICMP | ICMP_V6, _) => 4,
            (_, End::Source) => 0,
            (_, End::Destination) => 2,
        };
    let old: [u8; 2] = packet.load(at)?;
    if new != [0; 2] && new != old {
        packet.adjust(packet.transport + 2, &old, &new)?;
        packet.store(at, &new);
    }
    Ok(())
}
