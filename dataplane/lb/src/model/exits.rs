//! Outbound traffic through an exit: on the task's node, and on the exit.
use super::{
    Packet, Refusal, Verdict,
    answer::Error,
    egress::{self, Origin, Target, is_forwarded},
    flows::is,
    geneve, icmp,
    names::ip,
    packet::{End, TCP, dropped},
    run::{Run, put_ethernet},
};
use shoal_labels::EGRESS_VIA;
use shoal_maps::{
    Address, DropReason, Endpoint, Exit, ExitCaller, FROM_EXIT_VNI, Flow, FlowAction, THROUGH_EXIT,
    exit_way, state_flags,
};

impl Run<'_> {
    /// The exit of a container's packet to another host, if it takes one.
    pub(crate) fn exit_of(&self, packet: &Packet, sender: &Endpoint) -> Option<Exit> {
        let exits = &self.memory.destinations.exits;
        let exit = *exits.tasks.get(&sender.task)?;
        if !is_forwarded(packet.destination) || !exits.lists(exit.prefixes, packet.destination) {
            return None;
        }
        let is_other_family = exit.source != Address::NONE && exit.source.is_v4() == packet.v6;
        Some(if is_other_family { Exit { way: exit_way::CLOSED, ..exit } } else { exit })
    }

    /// Rejects a packet whose exit cannot take it.
    pub(crate) fn check_exit(
        &mut self,
        packet: &Packet,
        exit: &Exit,
        is_new: bool,
    ) -> Result<(), Refusal> {
        let destination = ip(packet.destination);
        let node = self.context.names.of_node(exit.node);
        let why = match exit.way {
            exit_way::CLOSED
                if exit.source != Address::NONE && exit.source.is_v4() == packet.v6 =>
            {
                format!("its exit, the floating IP {}, has the other IP version", ip(exit.source))
            }
            exit_way::CLOSED => "no node is its exit; shoal status says why".to_owned(),
            exit_way::SILENT if is_new => format!("its exit, {node}, does not respond"),
            exit_way::HERE => {
                self.step(format!("{EGRESS_VIA} covers {destination}, and this node is the exit"));
                return Ok(());
            }
            _ => {
                self.step(format!("{EGRESS_VIA} covers {destination}, and the exit is {node}"));
                return Ok(());
            }
        };
        dropped(DropReason::NoExit, format!("{EGRESS_VIA} covers {destination}, but {why}"))
    }

    /// Sends a container's packet to another node, which is its exit.
    pub(crate) fn to_exit(
        &mut self,
        packet: &mut Packet,
        sender: &Endpoint,
        exit: &Exit,
    ) -> Result<Verdict, Refusal> {
        if !packet.ports {
            egress::read_identifier(packet)?;
        }
        if let Some(mtu) = self.exceeds(packet, self.inner_mtu()) {
            return self.too_big(packet, mtu);
        }
        let key = packet.key();
        let is_known = !packet.opens()
            && self.find(&key).is_some_and(|f| self.is_masqueraded(&f, sender) && exit.carries(&f));
        if !is_known {
            if packet.protocol == TCP && !packet.opens() {
                return self.reset(packet, DropReason::NoFlow, "it began at another exit");
            }
            let flow = Flow {
                address: exit.source,
                task: sender.task,
                action: FlowAction::Masquerade as u32,
                ingress_task: THROUGH_EXIT,
                state_flags: state_flags::FIRST,
                sequence: exit.node_word(),
                ..Flow::default()
            };
            self.put(key, flow);
        }
        if packet.syn().is_some() {
            self.clamp(packet)?;
        }
        self.memory.count_sent(sender.task, packet.length);
        geneve::encapsulate(packet, self.contents.config.overlay, exit.node, exit.key);
        Ok(Verdict::Tunnel)
    }

    /// Handles a packet in Geneve if it is to or from an exit. `packet` is the inner one.
    pub(crate) fn exit_packet_from_node(
        &mut self,
        packet: &mut Packet,
        node: Address,
        vni: u32,
    ) -> Option<Result<Verdict, Refusal>> {
        let caller = self.memory.destinations.exits.callers.get(&vni).copied();
        if vni != FROM_EXIT_VNI && caller.is_none() {
            return None;
        }
        geneve::decapsulate(packet);
        Some(match caller {
            Some(caller) => self.at_exit(packet, node, vni, &caller),
            None => self.from_exit(packet, node),
        })
    }

    fn at_exit(
        &mut self,
        packet: &mut Packet,
        node: Address,
        key: u32,
        caller: &ExitCaller,
    ) -> Result<Verdict, Refusal> {
        let task = self.context.names.of_task(caller.sender.task);
        if caller.node != node {
            return dropped(DropReason::SpoofedSource, format!("{task} runs on another node"));
        }
        self.step(format!("this node is the exit of {task}"));
        put_ethernet(packet, [0; 6], [0; 6]);
        self.restore_ports(packet);
        let answered =
            [DropReason::Internal, DropReason::Unroutable, DropReason::NoPort, DropReason::NoExit];
        let verdict = match self.leave_for_caller(packet, key, caller) {
            Err(Refusal::Drop(reason, why))
                if answered.contains(&reason)
                    && !packet.later
                    && is_forwarded(packet.destination) =>
            {
                self.unreachable(packet, &caller.sender, Error::Dropped(reason), why)?
            }
            outcome => outcome?,
        };
        match verdict {
            Verdict::Back(_) => self.to_caller(packet, caller),
            verdict => Ok(verdict),
        }
    }

    fn leave_for_caller(
        &mut self,
        packet: &mut Packet,
        key: u32,
        caller: &ExitCaller,
    ) -> Result<Verdict, Refusal> {
        let destination = ip(packet.destination);
        let owner = self.endpoint(packet.source);
        if owner.is_some_and(|owner| owner.task != caller.sender.task)
            || self.is_local(packet.source)
        {
            return dropped(DropReason::SpoofedSource, "its source address is not that task's");
        }
        if !packet.ports && egress::read_identifier(packet).is_err() {
            return dropped(DropReason::BadEncapsulation, "an exit takes TCP, UDP and ping");
        }
        if !self.memory.destinations.exits.lists(caller.prefixes, packet.destination) {
            let why = format!("{EGRESS_VIA} of its service does not cover {destination}");
            return dropped(DropReason::NoExit, why);
        }
        if self.is_local(packet.destination) {
            let why = format!("{destination} is this node, and an exit does not offer its ports");
            return dropped(DropReason::Internal, why);
        }
        let flow_key = packet.key();
        let known = self.find(&flow_key).filter(|flow| self.is_masqueraded(flow, &caller.sender));
        match &known {
            Some(flow) => self.update_state(&flow_key, flow, packet.flags, true),
            None if packet.protocol == TCP && !packet.opens() => {
                return self.reset(packet, DropReason::NoFlow, "this exit has no such connection");
            }
            None => {}
        }
        let target = Target::Outside { source: caller.source };
        let left = self.leave(packet, &caller.sender, known, target, Origin::Caller(key))?;
        Ok(left.unwrap_or_else(|answered| answered))
    }

    /// The task on another node that a flow of replies leads to.
    fn caller_of(&self, flow: &Flow) -> Result<ExitCaller, Refusal> {
        let caller = self.memory.destinations.exits.callers.get(&flow.ingress_task).copied();
        let caller = caller.filter(|caller| caller.sender.task == flow.task);
        caller.ok_or_else(|| Refusal::Pass("this node is no longer the exit of its task".into()))
    }

    /// Returns a reply from outside to the node of its task.
    pub(crate) fn exit_reply(
        &mut self,
        packet: &mut Packet,
        flow: &Flow,
    ) -> Result<Verdict, Refusal> {
        let caller = self.caller_of(flow)?;
        let task = self.context.names.of_task(flow.task);
        self.step(format!("a reply to {task}, whose exit this node is"));
        if let Some(mtu) = self.exceeds(packet, self.inner_mtu()) {
            return self.too_big(packet, mtu);
        }
        egress::lower_time_to_live(packet)?;
        egress::translate(packet, End::Destination, flow.address, flow.port)?;
        self.to_caller(packet, &caller)
    }

    /// The same for an ICMP error.
    pub(crate) fn exit_error(
        &mut self,
        packet: &mut Packet,
        quoted: &mut Packet,
        flow: &Flow,
    ) -> Result<Verdict, Refusal> {
        let caller = self.caller_of(flow)?;
        self.step("an error about a packet that left through this exit");
        icmp::translate(packet, quoted, End::Destination, flow.address, flow.port)?;
        put_ethernet(packet, [0; 6], [0; 6]);
        self.to_caller(packet, &caller)
    }

    fn to_caller(&mut self, packet: &mut Packet, caller: &ExitCaller) -> Result<Verdict, Refusal> {
        *packet = Packet::untagged(&packet.bytes)?;
        if packet.fragment {
            packet.source_port = Default::default();
            packet.destination_port = Default::default();
        }
        if packet.syn().is_some() {
            self.clamp(packet)?;
        }
        geneve::encapsulate(packet, self.contents.config.overlay, caller.node, FROM_EXIT_VNI);
        Ok(Verdict::Tunnel)
    }

    fn from_exit(&mut self, packet: &mut Packet, node: Address) -> Result<Verdict, Refusal> {
        self.restore_ports(packet);
        let receiver = self.local_endpoint(packet.destination)?;
        let reply = egress::as_reply(packet);
        let key = match (&reply, packet.quoted()) {
            (Some(reply), _) => reply.answering(),
            (None, quoted) => match quoted? {
                Some(quoted) => quoted.key(),
                None => {
                    return dropped(DropReason::BadEncapsulation, "it is no reply and no error");
                }
            },
        };
        let left_there = |flow: &Flow| {
            is(flow, FlowAction::Masquerade)
                && flow.task == receiver.task
                && flow.ingress_task == THROUGH_EXIT
                && flow.sequence == Exit { node, ..Exit::default() }.node_word()
        };
        let Some(flow) = self.find(&key).filter(left_there) else {
            return dropped(DropReason::NoFlow, "no such flow has left through that node");
        };
        if reply.is_some() {
            self.update_state(&key, &flow, packet.flags, false);
        }
        self.step("a reply from the task's exit");
        Ok(self.into_container(packet, receiver))
    }
}
