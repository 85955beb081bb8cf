//! What the tasks of a service with a list may reach outside the cluster, and watched services.
use super::{
    Packet, Refusal,
    egress::is_forwarded,
    names::{ip, port},
    packet::dropped,
    run::Run,
};
use shoal_labels::{ALLOW_TO, WATCH};
use shoal_maps::{
    ANY_PORT, Address, AllowedKey, ClientKey, DropReason, Endpoint, MAX_SEEN_OF_SERVICE,
    RESOLVED_LIFETIME, ResolvedKey, SeenKey, SeenKind, is_link_local_or_metadata, prefix_list,
};

/// Minimum interval between two writes of an entry's end, ns.
const TOUCH_INTERVAL: u64 = 60_000_000_000;

impl Run<'_> {
    /// Checks the first packet of a flow.
    pub(crate) fn check_destination(
        &mut self,
        packet: &Packet,
        sender: &Endpoint,
        to_host: bool,
    ) -> Result<(), Refusal> {
        let policy = self.memory.destinations.policies.get(&sender.ifindex).copied();
        let (to, address) = (packet.destination, ip(packet.destination));
        let Some(policy) = policy.filter(|_| to_host || is_forwarded(to)) else { return Ok(()) };
        let wanted = if packet.ports { packet.destination_port } else { ANY_PORT };
        let is_metadata = is_link_local_or_metadata(&to);
        let by_name = !to_host && !is_metadata;
        let service = policy.service;
        let owner = self.context.names.of_service(service);
        if policy.watches != 0 {
            self.record_destination(service, to, wanted, by_name);
            self.step(format!("{owner} has the label {WATCH}: recorded, and not refused"));
            return Ok(());
        }
        for at in [wanted, ANY_PORT] {
            if by_name && self.prolong(&ResolvedKey::at(service, to, at)).is_some() {
                self.step(format!(
                    "{address} was the DNS answer for a name in {ALLOW_TO} of {owner}"
                ));
                return Ok(());
            }
            let key = ClientKey::of_client(prefix_list(service, at), to);
            if self.memory.destinations.prefixes.iter().any(|prefix| prefix.contains(&key)) {
                self.step(format!("{ALLOW_TO} of {owner} lists {address}"));
                return Ok(());
            }
        }
        let answered = self.memory.destinations.resolved.get(&ResolvedKey::of_name(service, to));
        let cause = match answered {
            _ if to_host => "it is this host, which cannot be allowed by name",
            _ if is_metadata => {
                "it is link-local or a metadata service, which cannot be allowed by name"
            }
            Some(answer) if answer.until > self.context.now => {
                "its name is listed with other ports"
            }
            _ => "no listed name resolved to it in the last day",
        };
        let at = match packet.ports {
            true => format!("at port {}", port(wanted)),
            false => "without a port".to_owned(),
        };
        let why = format!("{ALLOW_TO} of {owner} does not list {address} {at}, and {cause}");
        dropped(DropReason::NotAllowed, why)
    }

    /// Whether a service is watched. If so, its caller is recorded.
    pub(crate) fn watches_caller(
        &mut self,
        service: u64,
        from: u64,
        port: Option<[u8; 2]>,
    ) -> bool {
        let is_watched = self.contents.allowed.contains(&AllowedKey::watched(service));
        if is_watched {
            self.record(SeenKey::of_peer(
                service,
                SeenKind::Caller,
                from,
                port.unwrap_or(ANY_PORT),
            ));
            let owner = self.context.names.of_service(service);
            self.step(format!("{owner} has the label {WATCH}: its caller is recorded"));
        }
        is_watched
    }

    fn record_destination(&mut self, service: u64, to: Address, port: [u8; 2], by_name: bool) {
        let name = by_name.then(|| self.prolong(&ResolvedKey::of_name(service, to)));
        self.record(match name {
            Some(Some(name)) => SeenKey::of_peer(service, SeenKind::Name, name, port),
            Some(None) => SeenKey::of_address(service, SeenKind::Address, to, port),
            None => SeenKey::of_address(service, SeenKind::Local, to, port),
        });
    }

    fn record(&mut self, key: SeenKey) {
        let lists = &mut self.memory.destinations;
        if !lists.seen.contains_key(&key) {
            let Some(watch) = lists.watches.get_mut(&key.service) else { return };
            if watch.entries >= MAX_SEEN_OF_SERVICE {
                watch.missed += 1;
                return;
            }
            watch.entries += 1;
        }
        lists.seen.insert(key, self.context.now);
    }

    /// Marks an entry as used, and returns its name. `None` if there is none, or it has ended.
    fn prolong(&mut self, key: &ResolvedKey) -> Option<u64> {
        let now = self.context.now;
        let resolved = self.memory.destinations.resolved.get_mut(key).filter(|r| r.until > now)?;
        if resolved.until + TOUCH_INTERVAL < now + RESOLVED_LIFETIME {
            resolved.until = now + RESOLVED_LIFETIME;
        }
        Some(resolved.name)
    }
}
