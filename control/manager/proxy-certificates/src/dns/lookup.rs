//! Questions to the DNS: addresses, aliases, and whether a record has spread.
use super::wire;
use crate::names;
use hickory_proto::{
    op::{Message, ResponseCode},
    rr::{Name, RData, RecordType},
};
use shoal_routes::{Challenge, Resolver};
use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use tokio::time::{Instant, sleep};

const HOSTS_RESOLVERS: &str = "/etc/resolv.conf";
/// Most aliases that are followed, and most name servers of a zone that are asked.
const MAX_ALIASES: usize = 8;
const MAX_SERVERS: usize = 8;
/// For so long records may take to spread, unless the resolver says otherwise. Then the CA is told
/// even so, as it may see another DNS.
const SPREAD_SECONDS: u32 = 300;
/// The same if no name server answers.
const BLIND_WAIT: Duration = Duration::from_secs(60);
const FIRST_POLL: Duration = Duration::from_millis(250);
const SLOWEST_POLL: Duration = Duration::from_secs(5);

/// The name servers of a resolver.
pub(crate) struct Lookup {
    servers: Vec<SocketAddr>,
    /// Whether the user has named them.
    are_given: bool,
    spread_timeout: Duration,
}

impl Lookup {
    pub(crate) async fn new(resolver: &Resolver) -> Result<Self, String> {
        let mut servers = Vec::new();
        for server in &resolver.name_servers {
            servers.push(wire::address(server).await?);
        }
        let are_given = !servers.is_empty();
        if !are_given {
            // It knows zones that the host's name servers may not.
            if let Challenge::Rfc2136 { server, .. } = &resolver.challenge {
                servers.push(wire::address(server).await?);
            }
            let text = tokio::fs::read_to_string(HOSTS_RESOLVERS).await.unwrap_or_default();
            servers.extend(text.lines().filter_map(|line| {
                let address = line.trim().strip_prefix("nameserver")?.split_whitespace().next()?;
                Some(SocketAddr::new(address.parse().ok()?, wire::PORT))
            }));
        }
        let seconds = resolver.propagation_seconds.unwrap_or(SPREAD_SECONDS);
        Ok(Self { servers, are_given, spread_timeout: Duration::from_secs(seconds.into()) })
    }

    /// The answer of the first server that has one.
    async fn ask(&self, name: &Name, kind: RecordType) -> Option<Message> {
        for server in &self.servers {
            if let Some(answer) = ask(*server, name, kind).await {
                return Some(answer);
            }
        }
        None
    }

    /// The addresses of a name, sorted. `None` if the name servers do not tell.
    pub(crate) async fn addresses(&self, name: &str) -> Option<Vec<IpAddr>> {
        if let Ok(address) = name.parse() {
            return Some(vec![address]);
        }
        let name = wire::name(name).ok()?;
        let (v4, v6) =
            tokio::join!(self.ask(&name, RecordType::A), self.ask(&name, RecordType::AAAA));
        let records = v4?.answers.into_iter().chain(v6?.answers);
        let mut addresses: Vec<_> = records.filter_map(|record| record.data.ip_addr()).collect();
        addresses.sort_unstable();
        Some(addresses)
    }

    async fn alias(&self, name: &str) -> Option<String> {
        let name = wire::name(name).ok()?;
        let answer = self.ask(&name, RecordType::CNAME).await?;
        answer.answers.iter().find_map(|record| match &record.data {
            RData::CNAME(target) if record.name == name => Some(names::clean(&target.to_ascii())),
            _ => None,
        })
    }

    /// The name of the TXT record that proves `name`, at the end of its aliases.
    pub(crate) async fn challenge_name(&self, name: &str) -> String {
        let mut record = format!("_acme-challenge.{name}");
        for step in 0..MAX_ALIASES {
            let Some(target) = self.alias(&record).await else { break };
            // The alias of a wildcard is no delegation, and gives way to a record of this name.
            if step == 0
                && self.alias(&format!("_acme-probe.{name}")).await.as_ref() == Some(&target)
            {
                break;
            }
            record = target;
        }
        record
    }

    /// The addresses of the name servers of the zone that has this name. None are needed if the
    /// user's servers are such themselves.
    async fn zones_own(&self, name: &Name) -> Option<Vec<SocketAddr>> {
        for above in wire::upwards(name) {
            let answer = self.ask(&above, RecordType::SOA).await?;
            if self.are_given && answer.metadata.authoritative {
                return None;
            }
            let Some(zone) = wire::zone_in(&answer, &above) else { continue };
            let mut servers = Vec::new();
            for record in self.ask(&zone, RecordType::NS).await?.answers.iter().take(MAX_SERVERS) {
                if let RData::NS(host) = &record.data
                    && let Some(addresses) = self.addresses(&host.to_ascii()).await
                {
                    let of = |v4| addresses.iter().find(|address| address.is_ipv4() == v4);
                    let both = of(true).into_iter().chain(of(false));
                    servers.extend(both.map(|address| SocketAddr::new(*address, wire::PORT)));
                }
            }
            return Some(servers);
        }
        None
    }

    /// Waits until the name servers have these values of TXT records. The error says which is
    /// missing at the end.
    pub(crate) async fn await_spread(&self, records: &[(&str, &str)]) -> Result<(), String> {
        if self.spread_timeout.is_zero() {
            return Ok(());
        }
        let began = Instant::now();
        for (text, value) in records {
            let name = wire::name(text)?;
            let own = self.zones_own(&name).await.unwrap_or_default();
            let mut pause = FIRST_POLL;
            loop {
                // A recursive server may remember for long that the record was missing, so the
                // word of the zone's own is enough.
                let mut seen = all_have(&own, &name, value).await;
                if self.are_given && seen != Some(true) {
                    seen = all_have(&self.servers, &name, value).await.or(seen);
                } else if seen.is_none() {
                    seen = self.ask(&name, RecordType::TXT).await.map(|a| has(&a, value));
                }
                match seen {
                    Some(true) => break,
                    Some(false) if began.elapsed() > self.spread_timeout => {
                        return Err(format!(
                            "the TXT record {text} has not reached all DNS servers; a slow \
                             provider needs a longer --propagation-timeout"
                        ));
                    }
                    None if began.elapsed() > BLIND_WAIT.min(self.spread_timeout) => {
                        return Err(format!("no DNS server has responded for {text}"));
                    }
                    _ => sleep(pause).await,
                }
                pause = SLOWEST_POLL.min(pause * 2);
            }
        }
        Ok(())
    }
}

/// A server's answer, unless it fails, refuses, or refers to others.
async fn ask(server: SocketAddr, name: &Name, kind: RecordType) -> Option<Message> {
    let answer = wire::ask(server, name, kind).await.ok()?;
    let is_referral = answer.answers.is_empty()
        && !answer.authorities.is_empty()
        && answer.authorities.iter().all(|record| matches!(record.data, RData::NS(_)));
    let code = answer.metadata.response_code;
    (code == ResponseCode::NXDomain || code == ResponseCode::NoError && !is_referral)
        .then_some(answer)
}

/// Whether all servers that answer have the value. `None` if none answers.
async fn all_have(servers: &[SocketAddr], name: &Name, value: &str) -> Option<bool> {
    let mut seen = None;
    for server in servers {
        match ask(*server, name, RecordType::TXT).await {
            Some(answer) if has(&answer, value) => seen = Some(true),
            Some(_) => return Some(false),
            None => {}
        }
    }
    seen
}

fn has(answer: &Message, value: &str) -> bool {
    let is_it =
        |data: &RData| matches!(data, RData::TXT(txt) if txt.txt_data.concat() == value.as_bytes());
    answer.answers.iter().any(|record| is_it(&record.data))
}
