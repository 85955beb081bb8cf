//! Retries at another backend, for connections that their backend refuses or does not answer.
use super::{
    Packet, Refusal, Syn,
    balance::Wanted,
    flows::is,
    health::Failure,
    names::ip,
    packet::{End, TCP, dropped},
    run::Run,
};
use shoal_maps::{Address, Attempt, Backend, DropReason, Flow, FlowAction, FlowKey, PortKey};

/// How long a backend may take to answer a SYN, ns.
const ANSWER_TIMEOUT: u64 = 500_000_000;
/// Maximum number of bytes in a SYN, which its answer acknowledges too.
const MAX_SYN_DATA: u32 = 65_535;
/// First of the source ports of retried connections, their number, and how many are tried.
const FIRST_PORT: u16 = 61_000;
const PORTS: u32 = 65_536 - FIRST_PORT as u32;
const PORT_TRIES: u32 = 4;

/// Status of a SYN.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SynStatus {
    /// It opens a connection.
    New,
    /// A retransmission. Its task has answered, or may still answer.
    Pending,
    /// A retransmission because its task refused it or did not answer.
    Failed,
}

impl<'a> Run<'a> {
    /// Records the SYN of a socket that is connected through a VIP. If the SYN is a retransmission
    /// because the first backend does not answer, moves the connection and returns its flow to
    /// another backend.
    pub(crate) fn record_attempt(&mut self, packet: &Packet) -> Option<Flow> {
        let record = self.socket.filter(|record| {
            record.task != 0
                && record.backend == packet.destination
                && record.port == packet.destination_port
        })?;
        let vip = ip(record.vip);
        self.step(format!(
            "its socket connected to the VIP {vip}: if this backend fails, another one is tried"
        ));
        let attempt = Attempt {
            vip: record.vip,
            task: record.task,
            since: self.context.now,
            sequence: packet.numbers()[0],
            port: record.port,
            ..Attempt::default()
        };
        if self.insert_attempt(packet.key(), attempt) {
            None
        } else {
            self.retry_unanswered(packet)
        }
    }

    /// If the packet is a SYN that was retransmitted because its backend does not answer, moves the
    /// connection and returns its flow to another backend.
    pub(crate) fn retry_unanswered(&mut self, packet: &Packet) -> Option<Flow> {
        if packet.syn() != Some(Syn::Request) || self.classify_syn(packet) != SynStatus::Failed {
            return None;
        }
        let key = packet.key();
        let attempt = self.memory.attempts.get(&key).copied()?;
        let other = self.other_backend(&attempt, packet.source)?;
        if !self.add_retry_flows(key, packet.answering(), other, attempt.sequence, true) {
            return None;
        }
        self.reassign_attempt(&key, other.task);
        self.memory.count_connection(other.task);
        self.recount(other.task);
        self.find(&key)
    }

    /// Records that a SYN was sent to a task. `vip` is [`Address::NONE`] for a published port.
    pub(crate) fn record_assignment(
        &mut self,
        packet: &Packet,
        vip: Address,
        task: u64,
        port: [u8; 2],
    ) {
        let (since, sequence) = (self.context.now, packet.numbers()[0]);
        let attempt = Attempt { vip, task, since, sequence, port, ..Attempt::default() };
        if !self.insert_attempt(packet.key(), attempt) {
            self.reassign_attempt(&packet.key(), task);
        }
    }

    /// The status of a SYN. Ejects a task that did not answer.
    pub(crate) fn classify_syn(&mut self, packet: &Packet) -> SynStatus {
        let known = self.memory.attempts.get(&packet.key()).copied();
        let Some(attempt) = known.filter(|a| a.sequence == packet.numbers()[0] && a.stray == 0)
        else {
            return SynStatus::New;
        };
        if attempt.task == 0 {
            return SynStatus::Pending;
        }
        if attempt.since != 0 {
            if self.context.now.saturating_sub(attempt.since) < ANSWER_TIMEOUT {
                return SynStatus::Pending;
            }
            self.eject(attempt.task, attempt.port, attempt.since, Failure::Unanswered);
        }
        SynStatus::Failed
    }

    /// Handles a task's answer to a SYN before the client gets it. If there is another backend, a
    /// refusal is changed so that the client ignores it. `from` is the answering task, or 0 if it
    /// is unknown.
    pub(crate) fn handle_syn_answer(
        &mut self,
        packet: &mut Packet,
        from: u64,
    ) -> Result<(), Refusal> {
        let Some((accepts, acknowledged)) = packet.answers_syn() else { return Ok(()) };
        let key = packet.answering();
        let Some(mut attempt) = self.memory.attempts.get(&key).copied() else { return Ok(()) };
        let sequence = attempt.sequence;
        let is_open = attempt.task != 0 && attempt.stray == 0;
        if !is_open || acknowledged.wrapping_sub(sequence).wrapping_sub(1) > MAX_SYN_DATA {
            return Ok(());
        }
        if from != 0 && from != attempt.task {
            let why = "a late reply: the connection has moved to another backend";
            return dropped(DropReason::Retried, why);
        }
        if accepts {
            self.accepted(attempt.task, attempt.port, attempt.since);
            attempt.task = 0;
            self.memory.attempts.insert(key, attempt);
            return Ok(());
        }
        self.eject(attempt.task, attempt.port, attempt.since, Failure::Refused);
        if attempt.refused != 0 {
            self.hold_refusal(key, attempt)?;
            self.step("another backend was tried already: the refusal is passed on");
            return Ok(());
        }
        attempt.refused = 1;
        let retried = self.prepare_retry(packet, &mut attempt);
        self.memory.attempts.insert(key, attempt);
        if !retried {
            self.hold_refusal(key, attempt)?;
            self.step("there is no other backend: the refusal is passed on");
            return Ok(());
        }
        self.memory.count_drop(DropReason::Retried);
        self.step("the client ignores this refusal and retransmits its SYN");
        packet.set_acknowledgement(sequence)
    }

    /// Makes the retransmitted SYN go to another backend than the one that refused. Returns whether
    /// there is one.
    fn prepare_retry(&mut self, packet: &Packet, attempt: &mut Attempt) -> bool {
        if attempt.vip == Address::NONE {
            let key = PortKey::new(packet.source_port, TCP);
            if self.contents.ports.get(&key).is_none_or(|port| port.backends < 2) {
                return false;
            }
        } else {
            let Some(other) = self.other_backend(attempt, packet.destination) else { return false };
            // If packets to the VIP are translated here anyway, the next SYN gets another backend.
            if attempt.vip != packet.source {
                let (client, answers) = (packet.answering(), packet.key());
                if !self.add_retry_flows(client, answers, other, attempt.sequence, false) {
                    return false;
                }
                attempt.task = other.task;
                self.memory.count_connection(other.task);
            }
        }
        attempt.since = 0;
        true
    }

    /// Chooses another backend of the VIP than the one that failed.
    fn other_backend(&mut self, attempt: &Attempt, client: Address) -> Option<&'a Backend> {
        let vip = self.contents.vips.get(&attempt.vip)?;
        let wanted = Wanted {
            protocol: TCP,
            port: attempt.port,
            excluded: attempt.task,
            client: self.endpoint(client).map_or(0, |client| client.task),
            flow: u64::from(attempt.sequence),
            closed_subsets: 0,
        };
        self.choose_backend(vip, &wanted)
    }

    /// Adds the flows of a connection that is moved to another backend than its socket's. `client`
    /// is the key of the client's packets to the first backend, `answers` that of the first
    /// backend's answers. `sent`: the present packet is the SYN that goes to the other backend.
    fn add_retry_flows(
        &mut self,
        client: FlowKey,
        answers: FlowKey,
        other: &Backend,
        sequence: u32,
        sent: bool,
    ) -> bool {
        let Some(port) = self.translate_answers(answers, other) else { return false };
        let flow = Flow {
            address: other.address,
            task: other.task,
            action: FlowAction::Retried as u32,
            port,
            sequence,
            established: u8::from(sent),
            ..Flow::default()
        };
        self.put(client, flow);
        true
    }

    /// Adds the flow from the other backend to the client; returns the connection's source port
    /// there.
    fn translate_answers(&mut self, answers: FlowKey, other: &Backend) -> Option<[u8; 2]> {
        let key = FlowKey { source: other.address, ..answers };
        let flow = Flow { task: other.task, established: 1, ..Flow::default() };
        if other.address == answers.destination {
            // The client itself is the other backend.
            let flow = Flow {
                address: other.address,
                action: FlowAction::Retried as u32,
                port: answers.source_port,
                ..flow
            };
            self.put(FlowKey { destination: answers.source, ..key }, flow);
            return Some(answers.destination_port);
        }
        for _ in 0..PORT_TRIES {
            let number = (FIRST_PORT + self.below(PORTS) as u16).to_be_bytes();
            let key = FlowKey { destination_port: number, ..key };
            if !self.memory.flows.contains_key(&key) {
                let flow = Flow {
                    address: answers.source,
                    action: FlowAction::VipReply as u32,
                    port: answers.destination_port,
                    ..flow
                };
                self.put(key, flow);
                return Some(number);
            }
        }
        None
    }

    /// Whether a packet to the first backend belongs to the moved connection.
    pub(crate) fn is_retried(&mut self, packet: &Packet, flow: &Flow) -> bool {
        if packet.syn() != Some(Syn::Request) {
            return flow.established != 0;
        }
        let key = packet.key();
        if packet.numbers()[0] != flow.sequence || self.endpoint(flow.address).is_none() {
            self.memory.flows.remove(&key);
            return false;
        }
        if flow.established == 0 {
            if let Some(flow) = self.memory.flows.get_mut(&key) {
                flow.established = 1;
            }
            self.reassign_attempt(&key, flow.task);
            self.recount(flow.task);
        }
        true
    }

    /// Translates an answer to a connection through a VIP.
    pub(crate) fn vip_reply(&mut self, packet: &mut Packet, flow: &Flow) -> Result<(), Refusal> {
        debug_assert!(is(flow, FlowAction::VipReply), "only replies are translated back");
        if flow.port != [0; 2] {
            if matches!(packet.answers_syn(), Some((false, _))) {
                self.memory.flows.remove(&packet.key());
            }
            packet.set_port(End::Destination, flow.port)?;
        }
        self.step(format!("known flow, a reply: source becomes {}", ip(flow.address)));
        packet.set_address(End::Source, flow.address)
    }

    /// Adds an attempt to the table. Returns `false` if the SYN is there already: then it is a
    /// retransmission.
    fn insert_attempt(&mut self, key: FlowKey, attempt: Attempt) -> bool {
        let known = self.memory.attempts.get(&key);
        if known.is_some_and(|known| known.sequence == attempt.sequence && known.stray == 0) {
            return false;
        }
        self.memory.record_attempt(key, attempt);
        true
    }

    /// Records that a SYN, which failed at another task, is now sent to this one.
    fn reassign_attempt(&mut self, key: &FlowKey, task: u64) {
        if let Some(attempt) = self.memory.attempts.get_mut(key) {
            (attempt.task, attempt.since) = (task, self.context.now);
        }
    }

    /// Moves the socket's open connection to the counters of its actual backend.
    fn recount(&mut self, task: u64) {
        if let Some(record) = &mut self.socket
            && record.task != 0
            && record.task != task
        {
            let before = std::mem::replace(&mut record.task, task);
            record.stats = self.contents.stats.index(task).unwrap_or_default();
            self.memory.count_active(before, -1);
            self.memory.count_active(task, 1);
        }
    }
}
