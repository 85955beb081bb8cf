//! Packets from containers.
use super::{
    Packet, Refusal, Verdict,
    balance::{Wanted, flow},
    flows::{confirms, is},
    geneve,
    names::{ip, port},
    packet::{End, TCP, dropped},
    retry::SynStatus,
    run::{Run, put_ethernet},
};
use shoal_maps::{
    Address, DropReason, Endpoint, FROM_TASK, Flow, FlowAction, FlowKey, HOST_ROUTE,
    HOST_VETH_MACS, Vip, masked_port, state_flags,
};
use std::net::IpAddr;

/// Why a connection to a VIP or a published port is refused.
pub(crate) const NO_SERVING_TASK: &str = "the service has no task that serves";

impl<'a> Run<'a> {
    pub(crate) fn from_container(&mut self, packet: &mut Packet) -> Result<Verdict, Refusal> {
        let source = ip(packet.source);
        let sender = match self.endpoint(packet.source) {
            Some(endpoint) if endpoint.ifindex == self.ifindex => endpoint,
            _ if packet.source.announces_to(&packet.destination) => {
                return dropped(
                    DropReason::Unroutable,
                    "the container has no neighbours on its link",
                );
            }
            _ => {
                let why = format!("{source} is not an address of the container that sent it");
                return dropped(DropReason::SpoofedSource, why);
            }
        };
        let (task, network) = (self.context.names.of_task(sender.task), self.network(sender));
        self.step(format!("source {source} belongs to {task}, on {network}"));
        if !self.is_routed(packet, sender)? {
            return self.switch(packet, sender);
        }
        if geneve::is_geneve(packet) && self.is_node(packet.destination) {
            let why = "containers do not take part in the routing mesh";
            return dropped(DropReason::BadEncapsulation, why);
        }
        self.restore_ports(packet);
        let length = packet.length;
        let verdict = match packet.ports || !packet.is_icmp() {
            true => self.route(packet, sender)?,
            false => self.icmp_from_container(packet, sender)?,
        };
        if !self.tail_called {
            self.memory.count_sent(sender.task, length);
        }
        Ok(verdict)
    }

    /// Packets from containers to a VIP. In the kernel this is the tail-called program `service`,
    /// which counts its packets itself.
    fn serve_vip(
        &mut self,
        packet: &mut Packet,
        vip: &'a Vip,
        sender: &Endpoint,
    ) -> Result<Verdict, Refusal> {
        let (known, length) = (self.find(&packet.key()), packet.length);
        if let Some(reset) = self.to_vip(packet, vip, known, sender)? {
            return Ok(reset);
        }
        let verdict = self.forward(packet, sender, false)?;
        if !self.tail_called {
            self.memory.count_sent(sender.task, length);
        }
        self.tail_called = true;
        Ok(verdict)
    }

    fn route(&mut self, packet: &mut Packet, sender: &Endpoint) -> Result<Verdict, Refusal> {
        let known = if packet.ports { self.track(packet) } else { None };
        let vip = self.contents.vips.get(&packet.destination);
        match (known, vip) {
            (Some(flow), _) if is(&flow, FlowAction::MeshReply) => {
                return self.mesh_reply(packet, &flow);
            }
            // A new connection gets its source address anew.
            (Some(flow), _) if self.is_masqueraded(&flow, sender) && !packet.opens() => {
                return self.forward_known(packet, &flow);
            }
            (Some(flow), _) if is(&flow, FlowAction::VipReply) => {
                self.vip_reply(packet, &flow)?;
                return self.forward(packet, sender, true);
            }
            (Some(flow), _) if is(&flow, FlowAction::Retried) && self.is_retried(packet, &flow) => {
                let to = self.context.names.of_task(flow.task);
                self.step(format!("its first backend refused it: sent to {to} instead"));
                let flow = self.retry_unanswered(packet).unwrap_or(flow);
                to_retry_backend(packet, &flow)?;
            }
            (_, Some(vip)) => {
                if self.looks_outside(packet, sender, vip.network) {
                    return self.no_endpoint(packet);
                }
                let service = self.context.names.of_service(vip.service);
                let network = self.context.names.of_network(vip.network);
                let destination = ip(packet.destination);
                self.step(format!(
                    "destination {destination} is the VIP of {service}, on {network}"
                ));
                if vip.network != sender.network {
                    let why = format!("the sender is on {}", self.network(sender));
                    return dropped(DropReason::OtherNetwork, why);
                }
                if packet.fragment && !packet.ports {
                    let why = "a fragment whose first one was not seen has no ports";
                    return dropped(DropReason::Fragment, why);
                }
                if vip.count == 0 && packet.protocol == TCP && vip.choice.wait_seconds == 0 {
                    self.tail_called = true;
                    return self.reset(packet, DropReason::NoBackend, NO_SERVING_TASK);
                }
                return self.serve_vip(packet, vip, sender);
            }
            (_, None) => {
                if packet.opens() {
                    self.forget_vip(packet);
                    if self.has_lost_backend(packet) {
                        self.tail_called = true;
                        return self.reset(packet, DropReason::NoBackend, NO_SERVING_TASK);
                    }
                    if let Some(flow) = self.record_attempt(packet) {
                        to_retry_backend(packet, &flow)?;
                    }
                }
            }
        }
        self.forward(packet, sender, false)
    }

    /// Forwards to an endpoint of the sender's network.
    fn forward(
        &mut self,
        packet: &mut Packet,
        sender: &Endpoint,
        is_answer: bool,
    ) -> Result<Verdict, Refusal> {
        let destination = ip(packet.destination);
        let Some(receiver) = self.endpoint(packet.destination) else {
            return self.no_endpoint(packet);
        };
        if !self.is_proxied(packet, sender, receiver) {
            if self.looks_outside(packet, sender, receiver.network) {
                return self.no_endpoint(packet);
            }
            self.reachable(receiver, sender, destination)?;
            if !is_answer {
                self.check_policy(packet, sender, receiver)?;
            }
        }
        if receiver.ifindex == 0 {
            let mtu = self.contents.config.overlay_mtu as usize;
            if let Some(mtu) = self.exceeds(packet, mtu) {
                self.tail_called = true;
                return self.too_big(packet, mtu);
            }
            self.write_load(packet, sender.task)?;
            return Ok(Verdict::Tunnel);
        }
        self.handle_syn_answer(packet, sender.task)?;
        Ok(self.into_container(packet, receiver))
    }

    /// Checks whether the sender may reach an endpoint.
    pub(crate) fn reachable(
        &mut self,
        receiver: &Endpoint,
        sender: &Endpoint,
        destination: IpAddr,
    ) -> Result<(), Refusal> {
        if receiver.network != sender.network {
            let (there, here) = (self.network(receiver), self.network(sender));
            let why = format!("{destination} is on {there}, the sender on {here}");
            return dropped(DropReason::OtherNetwork, why);
        }
        if receiver.task == 0 {
            let why = format!(
                "{destination} is a node's own address, which accepts nothing from containers"
            );
            return dropped(DropReason::NoEndpoint, why);
        }
        let which = if receiver.ifindex == 0 { "another" } else { "this" };
        let task = self.context.names.of_task(receiver.task);
        self.step(format!("destination {destination} is {task}, on {which} node"));
        Ok(())
    }

    /// Packets to no endpoint: replies of published ports to clients that have not yet confirmed
    /// their connection, packets to the host itself, and everything that leaves the cluster. In the
    /// kernel this is the tail-called program `no_endpoint`, which parses the packet again.
    pub(crate) fn no_endpoint(&mut self, packet: &mut Packet) -> Result<Verdict, Refusal> {
        self.tail_called = true;
        *packet = Packet::untagged(&packet.bytes)?;
        self.restore_ports(packet);
        let Some(sender) = self.endpoint(packet.source) else {
            return dropped(DropReason::SpoofedSource, "no container has its source address");
        };
        let length = packet.length;
        let flow = if packet.ports { self.track_half_open(packet) } else { None };
        let verdict = match flow {
            Some(flow) if is(&flow, FlowAction::MeshReply) => {
                self.tail_called = false;
                let verdict = self.mesh_reply(packet, &flow)?;
                // The program `answer` does not count the packet as sent.
                if std::mem::replace(&mut self.tail_called, true) {
                    return Ok(verdict);
                }
                verdict
            }
            _ if self.is_for_host(packet, sender) => {
                let destination = ip(packet.destination);
                self.step(format!("{destination} is this node, which has a route to the sender"));
                put_ethernet(packet, HOST_VETH_MACS[0], HOST_VETH_MACS[1]);
                Verdict::Host
            }
            _ if packet.ports && packet.protocol == TCP && packet.syn().is_none() => {
                let why = format!("no connection with {} is known", ip(packet.destination));
                return self.reset(packet, DropReason::NoFlow, &why);
            }
            _ => return self.masquerade(packet),
        };
        self.memory.count_sent(sender.task, length);
        Ok(verdict)
    }

    /// Whether the packet is for the host's own stack, which has a route back to the container. The
    /// first packet to a published port is not.
    fn is_for_host(&self, packet: &Packet, sender: &Endpoint) -> bool {
        let (address, port) = (packet.destination, packet.destination_port);
        sender.flags & HOST_ROUTE != 0
            && self.is_local(address)
            && (packet.protocol == TCP && !packet.opens()
                || self.published(address, port, packet.protocol).is_none())
    }

    /// Removes the reply flow of an earlier connection through a VIP with the same ports.
    fn forget_vip(&mut self, packet: &Packet) {
        let answer = packet.answering();
        if self.find_anywhere(&answer).is_some_and(|flow| is(&flow, FlowAction::VipReply)) {
            self.forget(&answer);
        }
    }

    /// Returns a verdict if the packet is answered instead.
    fn to_vip(
        &mut self,
        packet: &mut Packet,
        vip: &'a Vip,
        known: Option<Flow>,
        sender: &Endpoint,
    ) -> Result<Option<Verdict>, Refusal> {
        if !packet.ports {
            let why = format!("a VIP accepts TCP, UDP and ping, not protocol {}", packet.protocol);
            return dropped(DropReason::NoBackend, why);
        }
        let address = match self.usable(packet, known) {
            Some(address) => address,
            None if vip.count == 0 && packet.protocol == TCP => {
                self.tail_called = true;
                return self.reset(packet, DropReason::NoBackend, NO_SERVING_TASK).map(Some);
            }
            None => self.choose(packet, vip, sender)?,
        };
        to_backend(packet, address)?;
        Ok(None)
    }

    /// The backend of a known flow, if it may still be used.
    fn usable(&mut self, packet: &Packet, known: Option<Flow>) -> Option<Address> {
        let key = packet.key();
        let half_open = match known {
            None if packet.protocol == TCP => self.find_half_open(&key),
            _ => None,
        };
        let flow = known.or(half_open).filter(|flow| is(flow, FlowAction::VipForward))?;
        if packet.opens() && flow.state_flags & (state_flags::CONFIRMED | state_flags::ENDING) != 0
        {
            self.step("a SYN with the ports of an earlier connection: a backend is chosen again");
            return None;
        }
        if packet.opens() {
            if self.classify_syn(packet) == SynStatus::Failed {
                self.step(
                    "the SYN is retransmitted because its backend failed: another one is chosen",
                );
                return None;
            }
        } else if half_open.is_some() && confirms(packet, &flow) {
            self.promote(&key);
        }
        let task = self.context.names.of_task(flow.task);
        if self.endpoint(flow.address).is_none() {
            self.step(format!(
                "known flow, but {task} no longer exists: a backend is chosen again"
            ));
            return None;
        }
        self.step(format!("known flow: keeps {task}"));
        Some(flow.address)
    }

    /// Chooses a backend and adds flows for both directions.
    fn choose(
        &mut self,
        packet: &Packet,
        vip: &'a Vip,
        sender: &Endpoint,
    ) -> Result<Address, Refusal> {
        let (protocol, port) = (packet.protocol, packet.destination_port);
        let closed_subsets = self.closed_subsets(vip, sender.service, port);
        let client = sender.task;
        let wanted =
            Wanted { protocol, port, excluded: 0, client, flow: flow(packet), closed_subsets };
        let Some(backend) = self.choose_backend(vip, &wanted) else {
            return dropped(DropReason::NoBackend, NO_SERVING_TASK);
        };
        let flow = Flow { address: backend.address, task: backend.task, ..Flow::default() };
        self.begin(packet.key(), Flow { action: FlowAction::VipForward as u32, ..flow });
        let answer = packet.answering();
        if backend.address == packet.source {
            // A task that is its own backend answers to the VIP.
            let action = FlowAction::VipForward as u32;
            let key = FlowKey { source: packet.source, destination: packet.destination, ..answer };
            self.begin(key, Flow { action, ..flow });
        } else {
            let (address, action) = (packet.destination, FlowAction::VipReply as u32);
            let key = FlowKey { source: backend.address, ..answer };
            self.begin(key, Flow { address, action, ..flow });
        }
        self.memory.count_connection(backend.task);
        if packet.opens() {
            self.record_assignment(
                packet,
                packet.destination,
                backend.task,
                packet.destination_port,
            );
        }
        Ok(backend.address)
    }

    /// Sends a task's reply to a client outside, from the published address.
    fn mesh_reply(&mut self, packet: &mut Packet, flow: &Flow) -> Result<Verdict, Refusal> {
        if flow.node != Address::NONE
            && let Some(mtu) = self.exceeds(packet, self.inner_mtu())
        {
            self.tail_called = true;
            return self.too_big(packet, mtu);
        }
        packet
            .set_port(End::Destination, masked_port(packet.destination_port, flow.established))?;
        packet.set_address(End::Source, flow.address)?;
        packet.set_port(End::Source, flow.port)?;
        let published = port(flow.port);
        self.step(format!(
            "a reply to a client of published port {published}: source becomes {} port {published}",
            ip(flow.address)
        ));
        if flow.node == Address::NONE {
            self.handle_syn_answer(packet, flow.task)?;
            self.handle_stray_reset(packet, flow.task)?;
            return self.out_to_client(packet, flow.ingress_task);
        }
        self.step(format!("the client connected through node {}", ip(flow.node)));
        if packet.syn().is_some() {
            self.clamp(packet)?;
            if let Some(task) = self.contents.ingress_tasks.get(&flow.ingress_task) {
                self.write_load(packet, task.task)?;
            }
        }
        let vni = FROM_TASK | flow.ingress_task;
        geneve::encapsulate(packet, self.contents.config.overlay, flow.node, vni);
        Ok(Verdict::Tunnel)
    }

    fn is_node(&self, address: Address) -> bool {
        self.endpoint(address).is_some_and(|endpoint| endpoint.task == 0)
    }

    pub(crate) fn network(&self, endpoint: &Endpoint) -> String {
        self.context.names.of_network(endpoint.network)
    }
}

/// Translates a packet of a connection that was moved away from the backend its socket is connected
/// to.
fn to_retry_backend(packet: &mut Packet, flow: &Flow) -> Result<(), Refusal> {
    packet.set_port(End::Source, flow.port)?;
    to_backend(packet, flow.address)
}

/// Translates the destination. A task that is its own backend would refuse a packet from its own
/// address, so the packet gets the called address as its source.
fn to_backend(packet: &mut Packet, address: Address) -> Result<(), Refusal> {
    if address == packet.source {
        packet.set_address(End::Source, packet.destination)?;
    }
    packet.set_address(End::Destination, address)
}
