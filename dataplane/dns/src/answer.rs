//! Answers from the name table. Pure.
use crate::{
    message::{CLASS_ANY, CLASS_IN, MAX_NAME, Query, Response, code, encode, kind, reverse},
    table::{Location, NameTable, TASK_TTL, VIP_TTL},
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Addresses of `localhost` and all names below it (RFC 6761, section 6.3).
const LOCALHOST: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// What the name table has for a query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Found<'t> {
    /// The name's addresses of both families. It has no other records.
    Addresses { addresses: &'t [IpAddr], ttl: u32 },
    /// The encoded name of an address.
    Pointer(Vec<u8>),
    /// Where a service listens.
    Locations { all: Vec<Location<'t>>, ttl: u32 },
    /// There is no such name, and no resolver knows better.
    Nothing,
}

impl<'t> Found<'t> {
    /// Looks up a query of a container on `networks` (ids, in order of preference). `None`:
    /// resolvers have to answer.
    pub(crate) fn look_up(
        table: &'t NameTable,
        networks: &[String],
        query: &Query<'_>,
    ) -> Option<Found<'t>> {
        if !matches!(query.class, CLASS_IN | CLASS_ANY) {
            return None;
        }
        let mut buffer = [0; MAX_NAME];
        let name = query.name(&mut buffer)?;
        if name == "localhost" || name.ends_with(".localhost") {
            return Some(Found::Addresses { addresses: &LOCALHOST, ttl: VIP_TTL });
        }
        if let Some((addresses, ttl)) = table.find(networks, name) {
            return Some(Found::Addresses { addresses, ttl });
        }
        if let Some((all, ttl)) = table.locations(networks, name) {
            return Some(match all.is_empty() {
                true => Found::Nothing,
                false => Found::Locations { all, ttl },
            });
        }
        let address = reverse(name)?;
        let name = match address.is_loopback() {
            true => Some("localhost".to_owned()),
            false => table.name(networks, address),
        };
        match name {
            Some(name) => encode(&name).map(Found::Pointer),
            None => table.has_address(networks, address).then_some(Found::Nothing),
        }
    }

    /// Completes the response. Of several addresses another one is the first each time, since many
    /// clients use only that.
    pub(crate) fn write(&self, query: &Query<'_>, mut response: Response<'_>) {
        match self {
            Found::Addresses { addresses, ttl } => {
                let wanted = |address: &&IpAddr| match query.kind {
                    kind::A => address.is_ipv4(),
                    kind::AAAA => address.is_ipv6(),
                    kind::ANY => true,
                    _ => false,
                };
                let count = addresses.iter().filter(wanted).count();
                if count == 0 {
                    response.no_data(*ttl);
                } else {
                    let all = addresses.iter().filter(wanted).cycle().skip(query.turn() % count);
                    all.take(count).for_each(|address| response.address(*address, *ttl));
                }
            }
            Found::Pointer(name) if matches!(query.kind, kind::PTR | kind::ANY) => {
                response.answer(kind::PTR, TASK_TTL, name);
            }
            Found::Pointer(_) => response.no_data(TASK_TTL),
            Found::Locations { all, ttl } if matches!(query.kind, kind::SRV | kind::ANY) => {
                for Location { host, port, .. } in all {
                    // Without a preference: priority and weight are 0.
                    let numbers = [0, 0, *port].into_iter().flat_map(u16::to_be_bytes);
                    let data: Vec<u8> = numbers.chain(host.iter().copied()).collect();
                    response.answer(kind::SRV, *ttl, &data);
                }
                for Location { host, addresses, .. } in all {
                    for address in *addresses {
                        response.additional_address(host, *address, *ttl);
                    }
                }
            }
            Found::Locations { ttl, .. } => response.no_data(*ttl),
            Found::Nothing => {
                response.no_data(TASK_TTL);
                return response.finish(code::NO_SUCH_NAME);
            }
        }
        response.finish(code::NO_ERROR);
    }
}
