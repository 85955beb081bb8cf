//! Policies: which clients may open connections to a service.
use super::{
    Packet, Refusal, Syn,
    names::ip,
    packet::{TCP, UDP, dropped},
    run::Run,
};
use shoal_maps::{
    Address, AllowedKey, DropReason, Endpoint, ExpectedReplyKey, PROXY, PublishedPort, ROUTED,
};

/// How long a task with a policy may get replies to a packet that it has sent, ns.
const REPLY_TIMEOUT: u64 = 120_000_000_000;
/// Minimum interval between two writes of an entry's time, ns.
const TOUCH_INTERVAL: u64 = 1_000_000_000;

impl Run<'_> {
    /// Whether the policy of a service allows connections from another, at this port if they have one.
    pub(crate) fn allows(&self, service: u64, from: u64, port: Option<[u8; 2]>) -> bool {
        let (key, allowed) = (AllowedKey { service, from }, &self.contents.allowed);
        allowed.contains(&key) || port.is_some_and(|port| allowed.contains(&key.at(port)))
    }

    /// Checks a packet between two tasks. Its addresses must be those of the tasks, not a VIP.
    pub(crate) fn check_policy(
        &mut self,
        packet: &Packet,
        sender: &Endpoint,
        receiver: &Endpoint,
    ) -> Result<(), Refusal> {
        if sender.has_policy | receiver.has_policy == 0 || sender.task == receiver.task {
            return Ok(());
        }
        // The content of a fragment cannot be seen: it could hide a SYN.
        let opens = if packet.protocol == TCP {
            Some(packet.fragment || packet.syn() == Some(Syn::Request))
        } else if packet.is_icmp() {
            Some(packet.fragment || packet.is_echo_request()?)
        } else {
            None
        };
        if opens == Some(false) {
            return Ok(());
        }
        let as_request = ExpectedReplyKey {
            requester: packet.source,
            responder: packet.destination,
            from: packet.source_port,
            to: packet.destination_port,
            protocol: packet.protocol,
            pad: [0; 3],
        };
        let as_reply = ExpectedReplyKey {
            requester: as_request.responder,
            responder: as_request.requester,
            from: as_request.to,
            to: as_request.from,
            ..as_request
        };
        let now = self.context.now;
        let age = |seen: &u64| now.saturating_sub(*seen);
        if sender.has_policy != 0 && opens.is_none() {
            let last = self.memory.expected_replies.get(&as_request);
            if last.is_none_or(|seen| age(seen) > TOUCH_INTERVAL) {
                self.memory.expected_replies.insert(as_request, now);
            }
        }
        let port = matches!(packet.protocol, TCP | UDP).then_some(packet.destination_port);
        if receiver.has_policy == 0 || self.allows(receiver.service, sender.service, port) {
            return Ok(());
        }
        // The proxy's sockets on this node are not modelled.
        let pair = AllowedKey { service: receiver.service, from: sender.service };
        if packet.protocol == TCP
            && sender.ifindex == 0
            && self.contents.allowed.contains(&pair.by_proxy_at(packet.destination_port))
        {
            self.step("the proxy of the sender's node checks the requests against the policy");
            return Ok(());
        }
        let last_request = self.memory.expected_replies.get(&as_reply);
        let is_reply = last_request.is_some_and(|seen| age(seen) < REPLY_TIMEOUT);
        if opens.is_none() && is_reply {
            self.step("a reply to what a task with a policy sent");
            return Ok(());
        }
        if self.watches_caller(receiver.service, sender.service, port) {
            return Ok(());
        }
        let (from, to) = (sender.service, receiver.service);
        let (from, to) = (self.context.names.of_service(from), self.context.names.of_service(to));
        let why = format!("the policy of {to} allows no connections from {from}");
        dropped(DropReason::Denied, why)
    }

    /// Checks whether a client outside may send this to a published port.
    pub(crate) fn check_access(
        &self,
        packet: &Packet,
        port: &PublishedPort,
    ) -> Result<(), Refusal> {
        if port.closed != 0 && (packet.protocol != TCP || packet.opens()) {
            let service = self.context.names.of_service(port.service);
            let why =
                format!("the policy of {service} allows no connections from outside the cluster");
            return dropped(DropReason::Denied, why);
        }
        Ok(())
    }

    /// Whether a packet belongs to a connection of an HTTP proxy to a task on another network.
    pub(crate) fn is_proxied(
        &mut self,
        packet: &Packet,
        sender: &Endpoint,
        receiver: &Endpoint,
    ) -> bool {
        let has = |endpoint: &Endpoint, flag: u32| endpoint.flags & flag != 0;
        let is_answer =
            has(sender, ROUTED) && has(receiver, PROXY) && !packet.fragment && !packet.opens();
        let is_proxied = packet.protocol == TCP
            && sender.network != receiver.network
            && (has(sender, PROXY) && has(receiver, ROUTED) || is_answer);
        if is_proxied {
            self.step("a connection of the HTTP proxy to a network with routes");
        }
        is_proxied
    }

    /// Refuses a client address that is invalid or belongs to the cluster.
    pub(crate) fn check_client(&self, client: Address) -> Result<(), Refusal> {
        let martian = match ip(client) {
            std::net::IpAddr::V4(v4) => {
                matches!(v4.octets()[0], 0 | 127 | 224..240) || v4.is_broadcast()
            }
            std::net::IpAddr::V6(v6) => {
                v6.is_multicast() || v6.is_loopback() || v6.is_unspecified()
            }
        };
        if martian || self.endpoint(client).is_some() || self.contents.vips.contains_key(&client) {
            let why = format!("no client outside has the address {}", ip(client));
            return dropped(DropReason::SpoofedSource, why);
        }
        Ok(())
    }
}
