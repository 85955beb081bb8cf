//! Answers from the name table. Pure.
use crate::{
    name,
    query::Query,
    response::Response,
    table::{Location, NameTable, TASK_TTL, VIP_TTL, base_of, is_asked_by_grpc, may_be_public},
};
use hickory_proto::{
    op::ResponseCode,
    rr::{
        Name, RData, RecordType,
        rdata::{PTR, SRV},
    },
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Addresses of `localhost` and all names below it (RFC 6761, section 6.3).
const LOCALHOST: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// What the name table has for a query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Found<'t> {
    /// The name's addresses of both families. It has no other records.
    Addresses { addresses: &'t [IpAddr], ttl: u32 },
    /// The same for a name that only a wildcard alias matches.
    Wildcard { addresses: &'t [IpAddr], ttl: u32 },
    /// The name of an address.
    Pointer(Name),
    /// Where a service listens.
    Locations { all: Vec<Location<'t>>, ttl: u32 },
    /// The cluster has no such name.
    Nothing,
}

impl<'t> Found<'t> {
    /// Looks up a query of a container on `networks` (ids, in order of preference). `None`:
    /// resolvers have to answer.
    pub(crate) fn look_up(
        table: &'t NameTable,
        networks: &[String],
        query: &Query,
    ) -> Option<Found<'t>> {
        if !query.is_for_internet() {
            return None;
        }
        let name = query.text()?;
        if name == "localhost" || name.ends_with(".localhost") {
            return Some(Found::Addresses { addresses: &LOCALHOST, ttl: VIP_TTL });
        }
        // A service may be called `com`. Without these records no name in that domain validates.
        if !name.contains('.') && matches!(query.kind(), RecordType::DS | RecordType::DNSKEY) {
            return None;
        }
        if let Some((addresses, ttl)) = table.find_exact(networks, name) {
            return Some(Found::Addresses { addresses, ttl });
        }
        if let Some((all, ttl)) = table.locations(networks, name) {
            return Some(match all.is_empty() {
                true => Found::Nothing,
                false => Found::Locations { all, ttl },
            });
        }
        if let Some((addresses, ttl)) = table.find_by_wildcard(networks, name) {
            return Some(Found::Wildcard { addresses, ttl });
        }
        if table.is_derived(networks, name) {
            // `_tcp.web` exists, since SRV records are below it (RFC 8020).
            if name.starts_with("_tcp.") || name.starts_with("_udp.") {
                return Some(Found::Addresses { addresses: &[], ttl: TASK_TTL });
            }
            return Some(Found::Nothing);
        }
        let address = name::address_in(query.name())?;
        let name = match address.is_loopback() {
            true => Some("localhost".to_owned()),
            false => table.name(networks, address),
        };
        match name {
            Some(name) => name::from_text(&name).map(Found::Pointer),
            None => table.has_address(networks, address).then_some(Found::Nothing),
        }
    }

    /// Whether the cluster has no record for the query, while a public domain with the same name may
    /// have one: the MX of `web.dev`, where that is also the service `web` on the network `dev`.
    pub(crate) fn may_hide_public_records(&self, query: &Query) -> bool {
        let Some(name) = query.text() else { return false };
        let base = base_of(name);
        let is_for_the_cluster = match query.kind() {
            // These would send a client of the service to the public host, or give it that host's
            // settings.
            _ if is_asked_by_grpc(name) => true,
            RecordType::HTTPS | RecordType::SVCB => true,
            RecordType::A | RecordType::AAAA | RecordType::CNAME if base == name => true,
            RecordType::ANY => *self != Found::Nothing,
            RecordType::SRV if matches!(self, Found::Locations { .. }) => true,
            // A top-level domain has only the records of a zone.
            RecordType::NS | RecordType::SOA if base == name => false,
            _ => !base.contains('.'),
        };
        !is_for_the_cluster && may_be_public(base)
    }

    /// Completes the response. Of several addresses another one is the first each time, since many
    /// clients use only that.
    pub(crate) fn write(&self, query: &Query, mut response: Response<'_>) -> Vec<u8> {
        match self {
            Found::Addresses { addresses, ttl } | Found::Wildcard { addresses, ttl } => {
                let wanted = |address: &&IpAddr| match query.kind() {
                    RecordType::A => address.is_ipv4(),
                    RecordType::AAAA => address.is_ipv6(),
                    RecordType::ANY => true,
                    _ => false,
                };
                let count = addresses.iter().filter(wanted).count();
                if count == 0 {
                    response.no_data(*ttl);
                } else {
                    let all = addresses.iter().filter(wanted).cycle().skip(query.turn() % count);
                    all.take(count).for_each(|address| response.answer(*ttl, (*address).into()));
                }
            }
            Found::Pointer(name) if matches!(query.kind(), RecordType::PTR | RecordType::ANY) => {
                response.answer(TASK_TTL, RData::PTR(PTR(name.clone())));
            }
            Found::Pointer(_) => response.no_data(TASK_TTL),
            Found::Locations { all, ttl }
                if matches!(query.kind(), RecordType::SRV | RecordType::ANY) =>
            {
                for Location { host, port, .. } in all {
                    // Without a preference: priority and weight are 0.
                    response.answer(*ttl, RData::SRV(SRV::new(0, 0, *port, host.clone())));
                }
                for Location { host, addresses, .. } in all {
                    for address in *addresses {
                        response.additional(host, *ttl, (*address).into());
                    }
                }
            }
            Found::Locations { ttl, .. } => response.no_data(*ttl),
            Found::Nothing => {
                response.no_data(TASK_TTL);
                return response.finish(ResponseCode::NXDomain);
            }
        }
        response.finish(ResponseCode::NoError)
    }
}
