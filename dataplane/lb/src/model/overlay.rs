//! Packets from the tunnel.
use super::{
    Packet, Refusal, Verdict,
    flows::is,
    geneve,
    names::{ip, port},
    packet::{End, TCP, dropped},
    run::{Run, put_ethernet},
};
use shoal_maps::{
    Address, CONTROL_PORT, DropReason, Endpoint, FROM_TASK, Flow, FlowAction, FlowKey, PortKey,
    masked_port,
};

impl Run<'_> {
    pub(crate) fn from_overlay(&mut self, packet: &mut Packet) -> Result<Verdict, Refusal> {
        let (source, destination) = (ip(packet.source), ip(packet.destination));
        let sender = match self.endpoint(packet.source) {
            Some(endpoint) if endpoint.ifindex == 0 => endpoint,
            Some(_) => {
                let why =
                    format!("{source} is on this node, but the packet came from another node");
                return dropped(DropReason::SpoofedSource, why);
            }
            None => {
                let why = format!("no task or node is known to have the address {source}");
                return dropped(DropReason::NoEndpoint, why);
            }
        };
        if packet.destination == self.contents.config.overlay {
            return self.from_node(packet, sender);
        }
        let (task, network) = (self.context.names.of_task(sender.task), self.network(sender));
        self.step(format!("source {source} is {task} on another node, on {network}"));
        let receiver = self.local_endpoint(packet.destination)?;
        let is_proxied = self.is_proxied(packet, sender, receiver);
        if receiver.network != sender.network && !is_proxied {
            let why = format!("{destination} is on {}", self.network(receiver));
            return dropped(DropReason::OtherNetwork, why);
        }
        let task = self.context.names.of_task(receiver.task);
        self.step(format!("destination {destination} is {task}, on this node"));
        self.restore_ports(packet);
        if !is_proxied {
            self.check_policy(packet, sender, receiver)?;
        }
        if packet.ports {
            if let Some(flow) = self.track(packet)
                && is(&flow, FlowAction::VipReply)
            {
                self.vip_reply(packet, &flow)?;
            }
            self.handle_syn_answer(packet, sender.task)?;
            self.read_load(packet, sender.task)?;
        } else if packet.is_icmp() {
            return self.icmp_from_overlay(packet);
        }
        Ok(self.into_container(packet, receiver))
    }

    /// Packets for this node itself: routing mesh traffic, echoes, and other nodes' calls.
    fn from_node(&mut self, packet: &mut Packet, sender: &Endpoint) -> Result<Verdict, Refusal> {
        let node = packet.source;
        self.step(format!("from {} to this node itself", ip(node)));
        if packet.fragment {
            return dropped(DropReason::Fragment, "nodes send each other no fragments");
        }
        if is_call(packet) {
            return self.to_daemon(packet, sender);
        }
        let echo = packet.is_icmp();
        if !echo && !geneve::is_geneve(packet) {
            let why =
                "a node's overlay address accepts only ping, nodes' calls and the routing mesh";
            return dropped(DropReason::NoEndpoint, why);
        }
        if sender.task != 0 && !echo {
            return self.group_from_node(packet, sender);
        }
        if sender.task != 0 {
            let why = "a node's overlay address accepts no packets of containers";
            return dropped(DropReason::BadEncapsulation, why);
        }
        if echo {
            return self.echo_from_node(packet);
        }
        let (vni, inner) = geneve::inner(packet)?;
        *packet = inner;
        if let Some(outcome) = self.exit_packet_from_node(packet, node, vni) {
            return outcome;
        }
        self.restore_ports(packet);
        if packet.fragment && !packet.ports {
            let why = "a fragment whose first one was not seen has no ports";
            return dropped(DropReason::Fragment, why);
        }
        if !packet.ports && packet.is_icmp() {
            return self.icmp_from_node(packet, vni);
        }
        if !packet.ports {
            let why =
                format!("the routing mesh carries TCP and UDP, not protocol {}", packet.protocol);
            return dropped(DropReason::BadEncapsulation, why);
        }
        match vni {
            0 => self.to_client(packet, 0),
            _ if vni & FROM_TASK != 0 => self.to_client(packet, vni & !FROM_TASK),
            _ => self.to_task(packet, node, vni),
        }
    }

    /// Delivers a packet of another node's call.
    fn to_daemon(&mut self, packet: &mut Packet, sender: &Endpoint) -> Result<Verdict, Refusal> {
        if sender.task != 0 {
            return dropped(DropReason::NoEndpoint, "only other nodes may call the control port");
        }
        if self.contents.control_veth == 0 {
            return dropped(DropReason::NoEndpoint, "this node takes no calls through the tunnel");
        }
        self.step("a call between nodes, for the daemon's network namespace");
        put_ethernet(packet, [0; 6], [0; 6]);
        Ok(Verdict::Container(self.contents.control_veth))
    }

    /// Delivers a client's packet to a task of this node.
    fn to_task(
        &mut self,
        packet: &mut Packet,
        node: Address,
        vni: u32,
    ) -> Result<Verdict, Refusal> {
        let task = match self.contents.ingress_tasks.get(&vni) {
            Some(task) if task.node == Address::NONE => task,
            _ => {
                let why = format!("no task here has the key {vni}");
                return dropped(DropReason::BadEncapsulation, why);
            }
        };
        let key = PortKey::new(packet.destination_port, packet.protocol);
        let published = self.contents.ports.get(&key);
        let published = published.filter(|port| port.by_address == 0 || port.host_task == 0);
        let Some(published) = published else {
            let why = format!("port {} is not published", port(key.port));
            return dropped(DropReason::BadEncapsulation, why);
        };
        let (name, from) = (self.context.names.of_task(task.task), ip(packet.source));
        self.step(format!("client {from} of published port {}, for {name}", port(key.port)));
        self.check_lists_again(packet, published)?;
        self.check_access(packet, published)?;
        if packet.opens() || packet.protocol != TCP {
            self.check_client(packet.source)?;
        }
        let address = if packet.v6 { task.v6 } else { task.v4 };
        let receiver = self.local_endpoint(address)?;
        geneve::decapsulate(packet);
        self.translate_to_task(packet, node, (task.task, vni), address, published.target_port)?;
        Ok(self.into_container(packet, receiver))
    }

    /// Translates a client's packet for the task, and adds the flow of the task's replies. They
    /// return through `node`, or leave by the interface of this packet if `node` is
    /// [`Address::NONE`].
    pub(crate) fn translate_to_task(
        &mut self,
        packet: &mut Packet,
        node: Address,
        (task, key): (u64, u32),
        address: Address,
        target: [u8; 2],
    ) -> Result<(), Refusal> {
        let answers = FlowKey { source: address, source_port: target, ..packet.answering() };
        let (address_there, port_there) = (packet.destination, packet.destination_port);
        let flow = Flow {
            address: address_there,
            node,
            task,
            action: FlowAction::MeshReply as u32,
            ingress_task: if node == Address::NONE { self.ifindex } else { key },
            port: port_there,
            ..Flow::default()
        };
        let Some(mask) = self.client_mask(&answers, &flow, packet.opens()) else {
            let why = "its client has other connections to the task from this port, through other addresses";
            return dropped(DropReason::NoPort, why);
        };
        let client = masked_port(packet.source_port, mask);
        let answers = FlowKey { destination_port: client, ..answers };
        self.expect_answers(answers, Flow { established: mask, ..flow }, packet);
        if mask != 0 {
            self.step(format!(
                "the client has another connection to the task from this port: its port becomes {}",
                port(client)
            ));
            packet.set_port(End::Source, client)?;
        }
        self.step(format!("destination becomes {} port {}", ip(address), port(target)));
        packet.set_address(End::Destination, address)?;
        packet.set_port(End::Destination, target)
    }

    /// Delivers a task's reply to a client that connected through this node.
    fn to_client(&mut self, packet: &mut Packet, from: u32) -> Result<Verdict, Refusal> {
        let client = ip(packet.destination);
        let key = packet.key();
        let flow = match self.find(&key) {
            Some(flow) => {
                self.update_state(&key, &flow, packet.flags, false);
                Some(flow)
            }
            None => self.track_half_open(packet),
        };
        let expected = match packet.source == packet.destination {
            false => FlowAction::MeshReturn,
            true => FlowAction::Unmasquerade,
        };
        let arrival = match flow {
            Some(flow) if is(&flow, expected) => {
                let task = self.context.names.of_task(flow.task);
                self.step(format!("reply of {task} to client {client}"));
                flow.ingress_task
            }
            _ => {
                let why = format!("client {client} has no connection through this node");
                return dropped(DropReason::NoFlow, why);
            }
        };
        // The reply may be a late one, of a task that the connection was moved away from.
        let task = self.contents.ingress_tasks.get(&from).map_or(0, |task| task.task);
        self.handle_syn_answer(packet, task)?;
        self.handle_stray_reset(packet, task)?;
        self.take_load(packet, task)?;
        geneve::decapsulate(packet);
        self.out_to_client(packet, arrival)
    }
}

/// Whether the packet goes to the control port, or answers from it.
fn is_call(packet: &Packet) -> bool {
    const PORT: [u8; 2] = CONTROL_PORT.to_be_bytes();
    if packet.v6 || packet.protocol != TCP || !packet.ports {
        return false;
    }
    packet.destination_port == PORT || packet.source_port == PORT && !packet.opens()
}
