//! Bans, and the services' lists of clients.
use super::{Packet, Refusal, names::ip, packet::dropped, run::Run};
use shoal_labels::{ALLOW_CLIENTS, DENY_CLIENTS};
use shoal_maps::{
    ANY_V4, Address, ClientKey, DropReason, HOST_TASK, MAX_NESTED_BANS, PortKey, PublishedPort,
    REFUSED,
};
use std::{cmp::Reverse, collections::BTreeMap};

impl Run<'_> {
    /// Checks a packet at the node that its client has called. `port` is the entry for all addresses.
    pub(crate) fn check_lists(
        &mut self,
        packet: &Packet,
        port: &PublishedPort,
    ) -> Result<(), Refusal> {
        let key = PortKey::new(packet.destination_port, packet.protocol);
        let port = match port.by_address {
            0 => Some(port),
            // The daemon relays clients with IPv6 to a container that has none.
            _ => (self.published(packet.destination, key.port, key.protocol))
                .or(self.contents.ports.get(&PortKey { address: ANY_V4, ..key })),
        };
        let Some(port) = port else { return Ok(()) };
        let is_own = packet.source == packet.destination;
        if !is_own {
            self.check_bans(packet.source)?;
        }
        let verdict = self.check_rules(packet.source, port);
        if verdict.is_err()
            && is_own
            && self.find(&packet.answering()).is_some_and(|flow| flow.task == HOST_TASK)
        {
            self.step("no list of clients applies to the host's own processes");
            return Ok(());
        }
        // Here the program passes packets of the host's own connections. The model knows no sockets.
        verdict
    }

    /// Checks a packet again at its task's node.
    pub(crate) fn check_lists_again(
        &self,
        packet: &Packet,
        port: &PublishedPort,
    ) -> Result<(), Refusal> {
        if packet.source == packet.destination {
            return Ok(());
        }
        self.check_bans(packet.source)?;
        self.check_rules(packet.source, port)
    }

    fn check_bans(&self, client: Address) -> Result<(), Refusal> {
        let now = self.context.now;
        let bans = matches(&self.memory.clients.bans, 0, client);
        let mut tried = bans.into_iter().take(MAX_NESTED_BANS as usize);
        let Some((key, ban)) = tried.find(|(_, ban)| now < ban.until) else { return Ok(()) };
        let time = match ban.until {
            u64::MAX => "for ever".to_owned(),
            until => format!("for another {} s", (until - now).div_ceil(1_000_000_000)),
        };
        let (client, prefix) = (ip(client), prefix(key));
        let why = format!("{client} is banned {time}; `shoal unban {prefix}` lifts that");
        dropped(DropReason::Banned, why)
    }

    fn check_rules(&self, client: Address, port: &PublishedPort) -> Result<(), Refusal> {
        let rules = matches(&self.memory.clients.rules.0, port.service, client);
        let Some((key, _)) = rules.first().filter(|(_, rule)| **rule == REFUSED) else {
            return Ok(());
        };
        let owner = match port.host_task {
            0 => self.context.names.of_service(port.service),
            _ => self.context.names.of_task(port.service),
        };
        let client = ip(client);
        let why = match key.prefix() {
            (_, 0) => {
                format!("label {ALLOW_CLIENTS} of {owner} does not admit {client}")
            }
            _ => format!("label {DENY_CLIENTS} of {owner} rejects {}", prefix(key)),
        };
        dropped(DropReason::ClientRefused, why)
    }
}

/// The entries of a trie that contain a client, the longest prefix first.
fn matches<V>(trie: &BTreeMap<ClientKey, V>, list: u64, client: Address) -> Vec<(&ClientKey, &V)> {
    let client = ClientKey::of_client(list, client);
    let mut found: Vec<_> = trie.iter().filter(|(key, _)| key.contains(&client)).collect();
    found.sort_by_key(|(key, _)| Reverse(key.bits));
    found
}

fn prefix(key: &ClientKey) -> String {
    let (address, length) = key.prefix();
    format!("{address}/{length}")
}
