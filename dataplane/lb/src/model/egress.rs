//! Egress from the cluster: masquerading.
use super::{
    Packet, Refusal, Verdict,
    answer::Error,
    flows::is,
    names::{ip, port},
    packet::{End, TCP, dropped},
    route::Place,
    run::{Run, put_ethernet},
};
use shoal_maps::{
    ANY_OUTBOUND, ASK_FIREWALL_EGRESS, Address, DropReason, Endpoint, Flow, FlowAction, FlowKey,
    HOST_TASK, HOST_VETH_MACS, NO_LINK_LOCAL, RESOLVER_PORT, RESOLVERS, THROUGH_EXIT, exit_way,
    is_link_local_or_metadata, is_masqueraded_by_address, state_flags,
};
use std::net::IpAddr;

/// What becomes of a packet that is to leave.
enum Exit {
    /// It gets this source address and leaves by this interface.
    By(Address, u32),
    /// It was answered.
    Answered(Verdict),
}

/// Where a packet that is to leave comes from.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    Container,
    /// The task with this key on another node, whose exit this node is.
    Caller(u32),
}

/// Where it goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Host,
    Gateway,
    /// To another host, from the address that its exit prescribes, if any.
    Outside {
        source: Address,
    },
}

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
            // The program `answer` does not count the packet as sent.
            Ok(Err(answered)) => return Ok(answered),
            Ok(Ok(verdict)) => verdict,
            Err(Refusal::Drop(reason, why))
                if packet.ports
                    && (reason == DropReason::NotAllowed
                        || answered.contains(&reason) && is_forwarded(packet.destination)) =>
            {
                self.unreachable(packet, sender, Error::Dropped(reason), why)?
            }
            Err(Refusal::Drop(reason @ DropReason::NoExit, why)) if !packet.later => {
                if packet.protocol == TCP {
                    return self.reset(packet, reason, &why);
                }
                self.unreachable(packet, sender, Error::Dropped(reason), why)?
            }
            Err(refusal) => return Err(refusal),
        };
        self.memory.count_sent(sender.task, length);
        Ok(verdict)
    }

    /// Whether a packet for an address that is in use on another network goes on to the outside.
    pub(crate) fn looks_outside(
        &mut self,
        packet: &Packet,
        sender: &Endpoint,
        network: u64,
    ) -> bool {
        let is_hidden = sender.flags & ANY_OUTBOUND == 0 || self.place(packet) == Place::Subnet;
        if network == sender.network || is_hidden {
            return false;
        }
        let (there, here) = (self.context.names.of_network(network), self.network(sender));
        let destination = ip(packet.destination);
        self.step(format!(
            "{destination} is on {there}, the sender on {here}: it is treated as an external host"
        ));
        true
    }

    /// The inner error is the verdict of a further program, which counts for itself.
    fn masquerade_new(
        &mut self,
        packet: &mut Packet,
        sender: &Endpoint,
    ) -> Result<Result<Verdict, Verdict>, Refusal> {
        let destination = ip(packet.destination);
        let is_local = self.is_local(packet.destination);
        let place = if is_local { Place::Elsewhere } else { self.place(packet) };
        if place == Place::Subnet {
            let why = format!("{destination} is in the sender's subnet, but no container has it");
            return dropped(DropReason::NoEndpoint, why);
        }
        if sender.flags & ANY_OUTBOUND == 0 {
            let why = format!(
                "{destination} is outside the cluster, and the container's networks are internal"
            );
            return dropped(DropReason::Internal, why);
        }
        let to_host = is_local || place == Place::Gateway;
        let by_address = !to_host && is_masqueraded_by_address(packet.protocol);
        if !packet.ports && !by_address {
            read_identifier(packet)?;
        }
        let exit = if to_host { None } else { self.exit_of(packet, sender) };
        let known = self.find(&packet.key()).filter(|flow| self.is_masqueraded(flow, sender));
        let is_new = known.is_none() || packet.opens();
        if is_new {
            self.check_destination(packet, sender, to_host)?;
        }
        if let Some(exit) = &exit {
            self.check_exit(packet, exit, is_new)?;
            if exit.way != exit_way::HERE {
                return self.to_exit(packet, sender, exit).map(Err);
            }
        }
        let target = match place {
            Place::Gateway => Target::Gateway,
            _ if is_local => Target::Host,
            _ => Target::Outside { source: exit.map_or(Address::NONE, |exit| exit.source) },
        };
        let known = known.filter(|flow| flow.ingress_task != THROUGH_EXIT);
        self.leave(packet, sender, known, target, Origin::Container)
    }

    /// Masquerades and sends a packet that may leave. The result is as that of [`Run::masquerade_new`].
    pub(super) fn leave(
        &mut self,
        packet: &mut Packet,
        sender: &Endpoint,
        known: Option<Flow>,
        target: Target,
        origin: Origin,
    ) -> Result<Result<Verdict, Verdict>, Refusal> {
        let called = packet.destination;
        let destination = ip(called);
        let key = packet.key();
        let to_host = !matches!(target, Target::Outside { .. });
        let by_address = !to_host && is_masqueraded_by_address(packet.protocol);
        let exit = match target {
            Target::Outside { source } => self.exit_by_route(packet, known, source)?,
            _ => self.exit_to_host(packet, target == Target::Gateway)?,
        };
        let (address, interface) = match exit {
            Exit::By(address, interface) => (address, interface),
            Exit::Answered(verdict) => return Ok(Err(verdict)),
        };
        if !to_host && time_to_live(packet) <= 1 {
            packet.destination = address;
            let why = "its TTL has expired".to_owned();
            return self.unreachable(packet, sender, Error::Expired, why).map(Ok);
        }
        if by_address && !self.claim_peer(packet, address, sender.task) {
            let why =
                format!("the host or another container speaks this protocol with {destination}");
            return dropped(DropReason::NoPort, why);
        }
        let known = known.filter(|flow| flow.address == address);
        let is_new = packet.opens() || known.is_none_or(|flow| flow.ingress_task != interface);
        if is_new && !to_host && self.contents.masquerade.flags & ASK_FIREWALL_EGRESS != 0 {
            // The model goes on like a packet that was let out.
            self.step("the first packet of a flow: the host's firewall must let it out");
        }
        if let Some(flow) = known.filter(|_| !packet.opens()) {
            if flow.ingress_task != interface {
                self.put(key, Flow { ingress_task: interface, ..flow });
            }
            return self.send_out(packet, address, flow.port, interface).map(Ok);
        }
        let known = known.map(|flow| flow.port);
        let new = match by_address {
            true => Some([0; 2]),
            false => self.port_for_container(packet, address, sender, known),
        };
        let Some(new) = new else {
            return dropped(DropReason::NoPort, "all ports that were tried are in use");
        };
        let mut flow = Flow {
            address,
            task: sender.task,
            action: FlowAction::Masquerade as u32,
            ingress_task: interface,
            port: new,
            state_flags: state_flags::FIRST,
            ..Flow::default()
        };
        let answers = FlowKey { destination: address, destination_port: new, ..packet.answering() };
        if let Some(answers) = self.memory.flows.get_mut(&answers) {
            if let Origin::Caller(caller) = origin {
                answers.ingress_task = caller;
            } else if called != packet.destination {
                (answers.node, flow.node) = (called, packet.destination);
            }
        }
        self.put(key, flow);
        self.send_out(packet, address, new, interface).map(Ok)
    }

    fn exit_to_host(&mut self, packet: &mut Packet, to_gateway: bool) -> Result<Exit, Refusal> {
        let masquerade = self.contents.masquerade;
        let no_address =
            || dropped(DropReason::Unroutable, "the host has no address of this family");
        if to_gateway {
            let host = if packet.v6 { masquerade.host_v6 } else { masquerade.host_v4 };
            if host == Address::NONE {
                return no_address();
            }
            self.step(format!("the gateway is the host: destination becomes {}", ip(host)));
            packet.set_address(End::Destination, host)?;
        }
        if self.published(packet.destination, packet.destination_port, packet.protocol).is_some() {
            return Ok(Exit::By(packet.destination, self.contents.config.uplink_ifindex));
        }
        match self.egress_interface(masquerade.host_veth_ifindex, packet.v6) {
            Some(host_veth) => Ok(Exit::By(host_veth.address, masquerade.host_veth_ifindex)),
            None => no_address(),
        }
    }

    fn exit_by_route(
        &mut self,
        packet: &mut Packet,
        known: Option<Flow>,
        fixed_source: Address,
    ) -> Result<Exit, Refusal> {
        let destination = ip(packet.destination);
        let no_route =
            || dropped(DropReason::Unroutable, format!("this node has no route to {destination}"));
        if !is_forwarded(packet.destination) {
            return no_route();
        }
        self.check_ipsec(packet.destination)?;
        self.check_metadata(packet)?;
        let kept = known.filter(|_| packet.protocol == TCP && !packet.opens());
        if kept.is_some_and(|flow| !self.is_local(flow.address)) {
            let why = "the node has lost the connection's address";
            return self.reset(packet, DropReason::NoFlow, why).map(Exit::Answered);
        }
        let fixed = Some(fixed_source).filter(|source| *source != Address::NONE && kept.is_none());
        if let Some(source) = fixed
            && (!self.is_local(source) || source.is_v4() == packet.v6)
        {
            let why = format!("this node does not hold the floating IP {}", ip(source));
            return dropped(DropReason::NoExit, why);
        }
        let Some(route) = (self.context.route)(ip(fixed.unwrap_or(packet.source)), destination)
        else {
            return no_route();
        };
        if let Some(mtu) = self.exceeds(packet, route.mtu) {
            return self.too_big(packet, mtu).map(Exit::Answered);
        }
        if self.egress_interface(route.ifindex, packet.v6).is_none_or(|by| by.is_inward != 0) {
            return no_route();
        }
        if let Some(mtu) = self.exceeds_link(packet, route.ifindex) {
            return self.too_big(packet, mtu).map(Exit::Answered);
        }
        self.clamp_to_link(packet, route.ifindex)?;
        let source = kept.map(|flow| flow.address).or(fixed).unwrap_or(route.source.into());
        Ok(Exit::By(source, route.ifindex))
    }

    /// Refuses link-local addresses and metadata services, if the operator wants that.
    fn check_metadata(&mut self, packet: &Packet) -> Result<(), Refusal> {
        if self.contents.masquerade.flags & NO_LINK_LOCAL == 0
            || !is_link_local_or_metadata(&packet.destination)
        {
            return Ok(());
        }
        if packet.destination_port == RESOLVER_PORT
            && self.contents.sources.contains_key(&(RESOLVERS, (128, packet.destination)))
        {
            self.step("DNS to a resolver of the host, which --allow-link-local=false admits");
            return Ok(());
        }
        dropped(DropReason::Internal, "the daemon has --allow-link-local=false")
    }

    /// Sends out a packet of a known flow.
    pub(crate) fn forward_known(
        &mut self,
        packet: &mut Packet,
        flow: &Flow,
    ) -> Result<Verdict, Refusal> {
        self.step("known flow to outside");
        let interface = flow.ingress_task;
        if flow.node != Address::NONE {
            packet.set_address(End::Destination, flow.node)?;
        } else if interface == THROUGH_EXIT
            || flow.address != packet.destination
                && interface != self.contents.masquerade.host_veth_ifindex
        {
            let route = (self.context.route)(ip(packet.source), ip(packet.destination));
            let is_unchanged = self.contents.node_addresses.contains(&flow.address)
                && self.check_ipsec(packet.destination).is_ok()
                && time_to_live(packet) > 1
                && route
                    .is_some_and(|route| route.ifindex == interface && packet.length <= route.mtu);
            if !is_unchanged {
                self.tail_called = true;
                return self.masquerade(packet);
            }
        }
        self.send_out(packet, flow.address, flow.port, interface)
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
        lower_time_to_live(packet)?;
        self.step(format!("out of interface {interface}"));
        Ok(Verdict::Uplink)
    }

    /// Sends a published port's reply to its client. The client is outside, or it is a container or
    /// process of this node that connected to the node itself.
    pub(crate) fn out_to_client(
        &mut self,
        packet: &mut Packet,
        arrival: u32,
    ) -> Result<Verdict, Refusal> {
        put_ethernet(packet, [0; 6], [0; 6]);
        if packet.source == packet.destination {
            return Ok(Verdict::In(self.contents.config.uplink_ifindex));
        }
        let ifindex = self.interface_of_reply(packet, arrival);
        if let Some(mtu) = self.exceeds_link(packet, ifindex) {
            return self.reply_too_big(packet, mtu);
        }
        self.clamp_to_link(packet, ifindex)?;
        Ok(Verdict::Uplink)
    }

    /// If the packet is an answer to a masqueraded flow, delivers it to the flow's container.
    /// Otherwise returns `None`.
    pub(crate) fn answer_from_outside(
        &mut self,
        packet: &mut Packet,
    ) -> Result<Option<Verdict>, Refusal> {
        let reply_packet = if is_masqueraded_by_address(packet.protocol) {
            let flow = self.memory.flows.get(&packet.key());
            flow.filter(|flow| flow.task != HOST_TASK).map(|_| packet.clone())
        } else {
            as_reply(packet)
        };
        let Some(reply_packet) = reply_packet else { return Ok(None) };
        let key = reply_packet.key();
        let flow = self.find(&key).filter(|flow| is(flow, FlowAction::Unmasquerade));
        let Some(flow) = flow else { return Ok(None) };
        self.update_state(&key, &flow, packet.flags, false);
        if flow.task == HOST_TASK {
            return self.answer_to_host(packet, &flow).map(Some);
        }
        let receiver = match self.endpoint(flow.address) {
            Some(receiver) if receiver.task == flow.task && receiver.ifindex != 0 => receiver,
            _ if flow.ingress_task != 0 => {
                *packet = reply_packet;
                return self.exit_reply(packet, &flow).map(Some);
            }
            _ => return Ok(None),
        };
        *packet = reply_packet;
        let task = self.context.names.of_task(flow.task);
        self.step(format!("a reply from outside the cluster to {task}"));
        if flow.node != Address::NONE {
            packet.set_address(End::Source, flow.node)?;
        } else if packet.source != packet.destination {
            lower_time_to_live(packet)?;
        }
        translate(packet, End::Destination, flow.address, flow.port)?;
        Ok(Some(self.into_container(packet, receiver)))
    }
}

/// Makes the identifier of an echo request its source port. Refuses any other packet.
pub(super) fn read_identifier(packet: &mut Packet) -> Result<(), Refusal> {
    if packet.fragment {
        return dropped(DropReason::Fragment, "its first fragment was not seen");
    }
    if !packet.is_icmp() || !packet.is_echo_request()? {
        return dropped(DropReason::Unroutable, "packets of this kind are not masqueraded");
    }
    packet.source_port = packet.load(packet.transport + 4)?;
    Ok(())
}

/// The packet if it is TCP, UDP or an echo reply. The identifier of an echo becomes its destination port.
pub(super) fn as_reply(packet: &Packet) -> Option<Packet> {
    if packet.ports {
        return Some(packet.clone());
    }
    let reply = if packet.v6 { [129, 0] } else { [0, 0] };
    let [kind, code, _, _, high, low] = packet.load(packet.transport).ok()?;
    let is_reply = !packet.fragment && packet.is_icmp() && [kind, code] == reply;
    is_reply.then(|| Packet { destination_port: [high, low], ..packet.clone() })
}

fn time_to_live(packet: &Packet) -> u8 {
    packet.bytes[packet.base + if packet.v6 { 7 } else { 8 }]
}

pub(super) fn lower_time_to_live(packet: &mut Packet) -> Result<(), Refusal> {
    let old = time_to_live(packet);
    if old <= 1 {
        return dropped(DropReason::Unroutable, "its TTL has expired");
    }
    if !packet.v6 {
        packet.adjust(packet.base + 10, &[old, 0], &[old - 1, 0])?;
    }
    packet.store(packet.base + if packet.v6 { 7 } else { 8 }, &[old - 1]);
    Ok(())
}

/// Rewrites address and port, or the identifier of a ping.
pub(super) fn translate(
    packet: &mut Packet,
    end: End,
    address: Address,
    new: [u8; 2],
) -> Result<(), Refusal> {
    packet.set_address(end, address)?;
    if packet.ports {
        return packet.set_port(end, new);
    }
    if !packet.is_icmp() {
        return Ok(());
    }
    let old = if end == End::Source { packet.source_port } else { packet.destination_port };
    packet.adjust(packet.transport + 2, &old, &new)?;
    packet.store(packet.transport + 4, &new);
    Ok(())
}

/// Whether packets to the address may leave their link (RFC 4291, 2.5.6).
pub(super) fn is_forwarded(address: Address) -> bool {
    match ip(address) {
        IpAddr::V4(v4) => {
            let is_of_host = matches!(v4.octets()[0], 0 | 127);
            !(is_of_host || v4.is_multicast() || v4.is_broadcast())
        }
        IpAddr::V6(v6) => {
            let is_of_host = v6.segments()[0] == 0;
            !(is_of_host || v6.is_multicast() || v6.is_unicast_link_local())
        }
    }
}
