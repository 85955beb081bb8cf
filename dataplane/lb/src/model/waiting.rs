//! New TCP connections that wait for a backend.
use super::{
    Packet, Refusal,
    packet::{TCP, dropped},
    run::Run,
};
use shoal_maps::{
    Address, AllowedKey, Attempt, DropReason, Endpoint, FlowKey, PortKey,
    waiting::{NO_TASK_YET, has_time_left, waiting_key},
};

/// The VIP or published port that a client has called.
#[derive(Default)]
struct Called {
    /// The key of a VIP's policy, or 0.
    policy: u64,
    /// Whether a SYN is refused although there are tasks, because they have no IPv6 address.
    lacks_family: bool,
    wait_seconds: u8,
}

impl Run<'_> {
    /// Drops a SYN that has no backend, if its connection may wait.
    pub(crate) fn hold_syn(&mut self, packet: &Packet) -> Result<(), Refusal> {
        if !packet.opens() {
            return Ok(());
        }
        let key = packet.key();
        let vip = self.recorded(packet).map_or(key.destination, |attempt| attempt.vip);
        let called = self.called(vip, &key);
        if called.lacks_family || !self.may_wait(&key, packet.numbers()[0], called.wait_seconds) {
            return Ok(());
        }
        if self.is_admitted(called.policy, &key) {
            self.step("the daemon is told, and wakes the service if it sleeps");
        } else {
            self.step("the policy rejects the caller, so it does not wake the service");
        }
        let why = format!("the connection waits up to {} s for a task", called.wait_seconds);
        dropped(DropReason::Waiting, why)
    }

    /// Drops a task's refusal, if its connection may wait.
    pub(crate) fn hold_refusal(&mut self, key: FlowKey, attempt: Attempt) -> Result<(), Refusal> {
        let wait_seconds = self.called(attempt.vip, &key).wait_seconds;
        if !self.may_wait(&key, attempt.sequence, wait_seconds) {
            return Ok(());
        }
        self.memory.attempts.insert(key, Attempt { task: NO_TASK_YET, since: 0, ..attempt });
        dropped(DropReason::Waiting, "the connection waits for a task that accepts it")
    }

    /// Whether a socket repeats its SYN to a backend that is gone, and may wait for a successor.
    pub(crate) fn has_lost_backend(&self, packet: &Packet) -> bool {
        let record = self.socket.filter(|record| {
            record.task != 0
                && record.backend == packet.destination
                && record.port == packet.destination_port
        });
        let vip = record.and_then(|record| self.contents.vips.get(&record.vip));
        self.recorded(packet).is_some()
            && vip.is_some_and(|vip| vip.count == 0 && vip.choice.wait_seconds != 0)
    }

    fn is_admitted(&self, policy: u64, flow: &FlowKey) -> bool {
        let is_listed =
            |sender: &Endpoint| self.allows(policy, sender.service, Some(flow.destination_port));
        policy == 0
            || self.contents.allowed.contains(&AllowedKey::watched(policy))
            || self.endpoint(flow.source).is_some_and(is_listed)
    }

    fn recorded(&self, syn: &Packet) -> Option<&Attempt> {
        self.memory.attempts.get(&syn.key()).filter(|attempt| attempt.sequence == syn.numbers()[0])
    }

    /// The VIP with this address, or else the flow's published port.
    fn called(&self, vip: Address, flow: &FlowKey) -> Called {
        if let Some(vip) = self.contents.vips.get(&vip) {
            return Called {
                policy: vip.policy,
                lacks_family: false,
                wait_seconds: vip.choice.wait_seconds,
            };
        }
        let port = self.contents.ports.get(&PortKey::new(flow.destination_port, TCP));
        port.map_or_else(Called::default, |port| Called {
            policy: 0,
            lacks_family: port.backends != 0 && !flow.destination.is_v4(),
            wait_seconds: port.wait_seconds,
        })
    }

    fn may_wait(&mut self, flow: &FlowKey, sequence: u32, wait_seconds: u8) -> bool {
        if wait_seconds == 0 {
            return false;
        }
        let now = self.context.now;
        let since = self.memory.waiting.entry(waiting_key(flow, sequence)).or_insert(now);
        has_time_left(*since, now, wait_seconds)
    }
}
