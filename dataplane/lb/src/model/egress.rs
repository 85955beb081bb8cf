//! Egress from the cluster: masquerading. The programs do not use ports at which the host has
//! sockets. The model does not know these sockets.
use super::{
    Packet, Refusal, Verdict,
    balance::{client, mix},
    flows::is,
    names::{ip, port},
    packet::{End, dropped},
    run::{Run, put_ethernet},
};
use shoal_maps::{
    Address, DropReason, EgressInterfaceKey, Endpoint, Flow, FlowAction, FlowKey, HOST_TASK,
    HOST_VETH_MACS, OUTBOUND, OVERLAY_ROUTE, PortKey, connection_state, state_flags,
};

/// Ports tried for a new flow before its packet is dropped.
const PORT_TRIES: u32 = 32;

impl Run<'_> {
    /// Whether a flow is masqueraded for this container.
    pub(crate) fn is_masqueraded(&self, flow: &Flow, sender: &Endpoint) -> bool {
        is(flow, FlowAction::Masquerade) && flow.task == sender.task
    }

    /// Packets from containers to no endpoint and no VIP. In the kernel this is the tail-called
    /// program `egress`, which counts its packets itself.
    pub(crate) fn masquerade(&mut self, packet: &mut Packet) -> Result<Verdict, Refusal> {
        *packet = Packet::untagged(&packet.bytes)?;
        self.restore_ports(packet);
        let Some(sender) = self.endpoint(packet.source) else {
            return dropped(DropReason::SpoofedSource, "no container has its source address");
        };
        let length = packet.length;
        let answered = [DropReason::Internal, DropReason::Unroutable, DropReason::NoPort];
        let verdict = match self.masquerade_new(packet, sender) {
            Err(Refusal::Drop(reason, why))
                if answered.contains(&reason)
                    && packet.ports
                    && is_forwarded(packet.destination) =>
            {
                self.unreachable(packet, sender, reason, why)?
            }
            outcome => outcome?,
        };
        self.memory.count_sent(sender.task, length);
        Ok(verdict)
    }

    fn masquerade_new(
        &mut self,
        packet: &mut Packet,
        sender: &Endpoint,
    ) -> Result<Verdict, Refusal> {
        let destination = ip(packet.destination);
        let route = self.route_to(packet.destination);
        let is_own = self.contents.node_addresses.contains(&packet.destination);
        if route == Some(OVERLAY_ROUTE) && !is_own {
            let why = format!("{destination} is in an overlay network, but no container has it");
            return dropped(DropReason::NoEndpoint, why);
        }
        if sender.flags & OUTBOUND == 0 {
            let why = format!(
                "{destination} is outside the cluster, and the container's networks are internal"
            );
            return dropped(DropReason::Internal, why);
        }
        if packet.fragment && !packet.ports {
            return dropped(DropReason::Fragment, "its first fragment was not seen");
        }
        if !packet.ports {
            if packet.fragment || !packet.is_icmp() || !packet.is_echo_request()? {
                let why = "only TCP, UDP and ping can leave the cluster";
                return dropped(DropReason::Unroutable, why);
            }
            packet.source_port = packet.load(packet.transport + 4)?;
        }
        let (address, interface) = self.select_exit(packet, route.unwrap_or(0))?;
        let known = self.find(&packet.key());
        let known = known.filter(|f| self.is_masqueraded(f, sender) && f.address == address);
        if let Some(flow) = known
            && !packet.ports
        {
            return self.send_out(packet, address, flow.port, interface);
        }
        let known = known.map_or([0; 2], |flow| flow.port);
        let Some(new) = self.allocate_port(packet, address, sender.task, known) else {
            return dropped(DropReason::NoPort, "all ports that were tried are in use");
        };
        let flow = Flow {
            address,
            task: sender.task,
            action: FlowAction::Masquerade as u32,
            ingress_task: interface,
            port: new,
            state_flags: state_flags::FIRST,
            ..Flow::default()
        };
        self.put(packet.key(), flow);
        self.send_out(packet, address, new, interface)
    }

    /// Sends out a packet of a known flow.
    pub(crate) fn forward_known(
        &mut self,
        packet: &mut Packet,
        flow: &Flow,
    ) -> Result<Verdict, Refusal> {
        self.step("known flow to outside");
        self.send_out(packet, flow.address, flow.port, flow.ingress_task)
    }

    fn send_out(
        &mut self,
        packet: &mut Packet,
        address: Address,
        new: [u8; 2],
        interface: u32,
    ) -> Result<Verdict, Refusal> {
        let to_itself = address == packet.destination;
        self.step(format!("source becomes {} port {}, of this node", ip(address), port(new)));
        translate(packet, End::Source, address, new)?;
        if !to_itself && interface == self.contents.masquerade.host_veth_ifindex {
            put_ethernet(packet, HOST_VETH_MACS[0], HOST_VETH_MACS[1]);
            return Ok(Verdict::Host);
        }
        put_ethernet(packet, [0; 6], [0; 6]);
        if to_itself {
            return Ok(Verdict::In(interface));
        }
        self.step(format!("out of interface {interface}"));
        Ok(Verdict::Uplink)
    }

    /// Sends a published port's reply to its client. The client is outside, or it is a container or
    /// process of this node that connected to the node itself.
    pub(crate) fn out_to_client(&self, packet: &mut Packet) -> Verdict {
        put_ethernet(packet, [0; 6], [0; 6]);
        match packet.source == packet.destination {
            true => Verdict::In(self.contents.config.uplink_ifindex),
            false => Verdict::Uplink,
        }
    }

    /// If the packet is an answer to a masqueraded flow, delivers it to the flow's container.
    /// Otherwise returns `None`.
    pub(crate) fn answer_from_outside(
        &mut self,
        packet: &mut Packet,
    ) -> Result<Option<Verdict>, Refusal> {
        let mut reply_packet = packet.clone();
        if !packet.ports {
            let reply = if packet.v6 { [129, 0] } else { [0, 0] };
            let header = packet.load::<6>(packet.transport);
            let (false, true, Ok([kind, code, _, _, a, b])) =
                (packet.fragment, packet.is_icmp(), header)
            else {
                return Ok(None);
            };
            if [kind, code] != reply {
                return Ok(None);
            }
            reply_packet.destination_port = [a, b];
        }
        let masquerade = self.contents.masquerade;
        let offset = port(reply_packet.destination_port).wrapping_sub(masquerade.first_port);
        if offset >= masquerade.ports {
            return Ok(None);
        }
        let flow = self.track(&reply_packet).filter(|flow| is(flow, FlowAction::Unmasquerade));
        let Some(flow) = flow else { return Ok(None) };
        if flow.task == HOST_TASK {
            return self.answer_to_host(packet, &flow).map(Some);
        }
        let receiver = match self.endpoint(flow.address) {
            Some(receiver) if receiver.task == flow.task && receiver.ifindex != 0 => receiver,
            _ => return Ok(None),
        };
        *packet = reply_packet;
        let task = self.context.names.of_task(flow.task);
        self.step(format!("a reply from outside the cluster to {task}"));
        translate(packet, End::Destination, flow.address, flow.port)?;
        Ok(Some(self.into_container(packet, receiver)))
    }

    /// The interface of the host's route with the longest prefix.
    fn route_to(&self, address: Address) -> Option<u32> {
        let bits = u128::from_be_bytes(address.0);
        let covers = |(length, prefix): &&(u32, Address)| {
            let differs = bits ^ u128::from_be_bytes(prefix.0);
            *length == 0 || differs >> (128 - *length) == 0
        };
        let longest =
            self.contents.routes.keys().filter(covers).max_by_key(|(length, _)| length)?;
        self.contents.routes.get(longest).copied()
    }

    /// Selects source address and interface for a packet that leaves.
    fn select_exit(&self, packet: &Packet, route: u32) -> Result<(Address, u32), Refusal> {
        let destination = packet.destination;
        let interface = if self.contents.node_addresses.contains(&destination) {
            let number = packet.destination_port;
            if self.published(destination, number, packet.protocol).is_some() {
                return Ok((destination, self.contents.config.uplink_ifindex));
            }
            self.contents.masquerade.host_veth_ifindex
        } else if is_forwarded(destination) {
            route
        } else {
            0
        };
        let version = if packet.v6 { 6 } else { 4 };
        match self
            .contents
            .egress_interfaces
            .get(&EgressInterfaceKey { ifindex: interface, version })
        {
            Some(found) => Ok((found.address, interface)),
            None => {
                let why = format!("this node has no route to {}", ip(destination));
                dropped(DropReason::Unroutable, why)
            }
        }
    }

    /// Allocates a port for a new flow and adds the entry for its answers.
    pub(crate) fn allocate_port(
        &mut self,
        packet: &Packet,
        address: Address,
        task: u64,
        known: [u8; 2],
    ) -> Option<[u8; 2]> {
        let masquerade = self.contents.masquerade;
        let (first, ports) = (u32::from(masquerade.first_port), u32::from(masquerade.ports));
        if ports == 0 {
            return None;
        }
        let end = u64::from(port(packet.source_port)) << 8 | u64::from(packet.protocol);
        let preferred = mix(client(packet) ^ end) as u32;
        let mut number = match known {
            [0, 0] => first + preferred % ports,
            known => u32::from(port(known)),
        };
        let flow = Flow {
            address: packet.source,
            task,
            action: FlowAction::Unmasquerade as u32,
            port: packet.source_port,
            state_flags: state_flags::FIRST,
            ..Flow::default()
        };
        for _ in 0..PORT_TRIES {
            let new = (number as u16).to_be_bytes();
            let key = FlowKey { destination: address, destination_port: new, ..packet.answering() };
            let published = PortKey::new(new, packet.protocol);
            if !self.contents.ports.contains_key(&published) && self.is_free(&key, &flow) {
                self.put(key, flow);
                return Some(new);
            }
            number = first + self.below(ports);
        }
        None
    }

    /// Whether the port towards this destination is free. It counts as free if an expired flow uses
    /// it, or the wanted flow itself.
    fn is_free(&self, key: &FlowKey, wanted: &Flow) -> bool {
        let Some(held) = self.memory.flows.get(key) else { return true };
        let limit =
            self.memory.timeouts[connection_state(key.protocol == 6, held.state_flags) as usize];
        let over = limit != 0 && self.context.now.saturating_sub(held.seen) > limit;
        let same = (held.address, held.port) == (wanted.address, wanted.port);
        is(held, FlowAction::Unmasquerade) && (same || over)
    }
}

/// Rewrites address and port, or the identifier of a ping.
fn translate(packet: &mut Packet, end: End, address: Address, new: [u8; 2]) -> Result<(), Refusal> {
    packet.set_address(end, address)?;
    if packet.ports {
        return packet.set_port(end, new);
    }
    let old = if end == End::Source { packet.source_port } else { packet.destination_port };
    packet.adjust(packet.transport + 2, &old, &new)?;
    packet.store(packet.transport + 4, &new);
    Ok(())
}

/// Whether packets to the address may leave their link (RFC 3927, 7; RFC 4291, 2.5.6).
fn is_forwarded(address: Address) -> bool {
    match ip(address) {
        std::net::IpAddr::V4(v4) => {
            let is_of_host = matches!(v4.octets()[0], 0 | 127);
            !(is_of_host || v4.is_multicast() || v4.is_broadcast() || v4.is_link_local())
        }
        std::net::IpAddr::V6(v6) => {
            let is_of_host = v6.segments()[0] == 0;
            !(is_of_host || v6.is_multicast() || v6.is_unicast_link_local())
        }
    }
}
