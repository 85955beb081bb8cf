//! Packets that reach the node from outside: published ports.
use super::{
    Packet, Refusal, Verdict,
    container::NO_SERVING_TASK,
    flows::{confirms, is},
    geneve,
    names::{ip, port},
    packet::{TCP, dropped},
    retry::SynStatus,
    run::Run,
};
use shoal_maps::{
    ASK_FIREWALL, Address, DropReason, Flow, FlowAction, HOST_TASK, IngressTask, PortKey,
    PublishedPort, state_flags,
};

impl<'a> Run<'a> {
    pub(crate) fn from_uplink(&mut self, packet: &mut Packet) -> Result<Verdict, Refusal> {
        let pass = |why: String| Err(Refusal::Pass(why));
        self.restore_ports(packet);
        if !packet.ports && packet.is_icmp() {
            return self.icmp_from_outside(packet);
        }
        if let Some(verdict) = self.answer_from_outside(packet)? {
            return Ok(verdict);
        }
        if !packet.ports {
            return pass("neither TCP nor UDP, or a fragment whose first one was not seen".into());
        }
        let key = PortKey::new(packet.destination_port, packet.protocol);
        let (number, protocol) = (port(key.port), if key.protocol == TCP { "tcp" } else { "udp" });
        let Some(published) = self.contents.ports.get(&key) else {
            return pass(format!("port {number}/{protocol} is not published"));
        };
        let destination = ip(packet.destination);
        if !self.is_local(packet.destination) {
            return pass(format!("{destination} is not an address of this node"));
        }
        self.check_lists(packet, published)?;
        let published = match published.by_address {
            0 => published,
            _ => {
                let called = self.called_address(packet);
                let Some(published) = self.published(called, key.port, key.protocol) else {
                    let called = ip(called);
                    return pass(format!("port {number}/{protocol} is not published on {called}"));
                };
                published
            }
        };
        let service = self.context.names.of_service(published.service);
        self.step(format!("port {number}/{protocol} is published by {service}"));
        self.check_access(packet, published)?;
        let Some((vni, task)) = self.assign(packet, published)? else {
            return self.reset(packet, DropReason::NoBackend, NO_SERVING_TASK);
        };
        let address = if packet.v6 { task.v6 } else { task.v4 };
        if address == Address::NONE {
            let why = "its task has no address of the client's family in the ingress network";
            return self.reset(packet, DropReason::NoBackend, why);
        }
        self.clamp_to_link(packet, self.ifindex)?;
        if task.node == Address::NONE {
            let receiver = self.local_endpoint(address)?;
            let of = (task.task, vni);
            self.translate_to_task(packet, Address::NONE, of, address, task.target(published))?;
            return Ok(self.into_container(packet, receiver));
        }
        self.step(format!("the task runs on node {}", ip(task.node)));
        self.to_node(packet, task, vni)
    }

    /// Returns the task of the packet's flow, or else one chosen by its hash. `None` if there is no
    /// serving task.
    fn assign(
        &mut self,
        packet: &Packet,
        published: &PublishedPort,
    ) -> Result<Option<(u32, &'a IngressTask)>, Refusal> {
        let (key, opening) = (packet.key(), packet.opens());
        let open = self.find(&key).filter(|flow| is(flow, FlowAction::MeshForward));
        let known = match open {
            Some(flow) => Some(flow),
            None => self.find_half_open(&key),
        };
        let leaves_task = known.is_some_and(|flow| match packet.protocol {
            TCP => !opening && open.is_none() && self.has_reset_stray(packet, flow.task),
            _ => self.is_silent(flow.task),
        });
        // A retransmitted SYN keeps its task, unless the task has refused it or did not answer.
        if let Some(flow) = known
            && !leaves_task
            && (!opening || open.is_none() && self.classify_syn(packet) == SynStatus::Pending)
            && let Some(task) = self.contents.ingress_tasks.get(&flow.ingress_task)
        {
            if open.is_some() {
                self.update_state(&key, &flow, packet.flags, true);
            } else if confirms(packet, &flow) {
                self.promote(&key);
            }
            let name = self.context.names.of_task(task.task);
            self.step(format!("known flow: keeps {name}"));
            return Ok(Some((flow.ingress_task, task)));
        }
        // Here the program passes packets of the host's own connections. The model knows no sockets.
        self.check_client(packet.source)?;
        let itself = packet.source == packet.destination;
        if (itself || self.contents.node_addresses.contains(&packet.source))
            && !(itself && self.find(&packet.answering()).is_some())
        {
            return dropped(DropReason::SpoofedSource, "its source is this node's own address");
        }
        if !itself {
            self.check_ipsec(packet.source)?;
        }
        if self.contents.masquerade.flags & ASK_FIREWALL != 0 && !itself {
            // The model goes on like the packet that has come back.
            self.step("the first packet of a connection: the host's firewall must admit it");
        }
        let Some((chosen, task)) = self.port_task(published, packet, leaves_task) else {
            return match published.backends {
                0 => Ok(None),
                _ => dropped(DropReason::NoBackend, "its tasks are being replaced"),
            };
        };
        let same = known.is_some_and(|flow| {
            flow.ingress_task == chosen && flow.state_flags & state_flags::ENDING == 0
        });
        if !same {
            if open.is_some() {
                self.memory.flows.remove(&key);
            }
            let flow = Flow {
                node: task.node,
                task: task.task,
                action: FlowAction::MeshForward as u32,
                ingress_task: chosen,
                ..Flow::default()
            };
            self.put_half_open(key, flow);
            if !leaves_task {
                self.record_stray(packet, published, task.task);
            }
        }
        if opening && open.is_some() || !same && (opening || packet.protocol != TCP) {
            self.memory.count_connection(task.task);
        }
        if opening {
            self.record_connection(task.task, published.target_port);
            self.record_assignment(packet, Address::NONE, task.task, published.target_port);
        }
        Ok(Some((chosen, task)))
    }

    /// Sends the packet to the task's node, with the client's addresses inside.
    fn to_node(
        &mut self,
        packet: &mut Packet,
        task: &IngressTask,
        vni: u32,
    ) -> Result<Verdict, Refusal> {
        let is_datagram_of_host = packet.protocol != TCP
            && packet.source == packet.destination
            && self
                .memory
                .flows
                .get(&packet.answering())
                .is_some_and(|flow| flow.task == HOST_TASK);
        if let Some(mtu) = self.exceeds(packet, self.inner_mtu()).filter(|_| !is_datagram_of_host) {
            return self.too_big(packet, mtu);
        }
        // The flow of the answer to a container that connects to its own node exists already.
        if packet.source != packet.destination {
            let flow = Flow {
                node: task.node,
                task: task.task,
                action: FlowAction::MeshReturn as u32,
                ingress_task: self.ifindex,
                ..Flow::default()
            };
            self.expect_answers(packet.answering(), flow, packet);
        }
        if packet.syn().is_some() {
            self.clamp(packet)?;
        }
        geneve::encapsulate(packet, self.contents.config.overlay, task.node, vni);
        Ok(Verdict::Tunnel)
    }
}
