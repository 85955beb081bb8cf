//! Finds the frontend that a traced connection calls, and describes its plan. Pure.
use super::{TraceInput, addresses};
use crate::{
    nearness::Here,
    ports::{TCP, UDP},
};
use shoal_decisions::traffic::{FrontendKind, Resolver, describe};
use shoal_model::{NetAddresses, TableService, TraceProtocol};
use std::net::SocketAddr;

/// `None` if the address belongs to no service.
pub(super) fn rules(
    input: &TraceInput<'_>,
    protocol: TraceProtocol,
    target: SocketAddr,
) -> Option<String> {
    let mut services = input.table.services.iter().filter(|service| !service.is_container());
    let (service, kind) =
        services.find_map(|service| Some((service, kind(input, service, protocol, target)?)))?;
    let here = Here::new(input.table, input.node, input.local);
    let plan = Resolver::new(input.table).resolve(service, kind, &here);
    Some(format!("service {}, {}", service.name, describe(kind, plan)))
}

fn kind(
    input: &TraceInput<'_>,
    service: &TableService,
    protocol: TraceProtocol,
    target: SocketAddr,
) -> Option<FrontendKind> {
    let number = if protocol == TraceProtocol::Udp { UDP } else { TCP };
    let is_target = |own: &NetAddresses| addresses(own).any(|address| address == target.ip());
    let is_of_host = target.ip().is_loopback() || input.node.addresses.contains(&target.ip());
    let is_called = |protocol, port| is_of_host && protocol == number && port == target.port();
    let is_proxied = protocol == TraceProtocol::Tcp && input.http_ports.contains_key(&target);
    FrontendKind::ALL.into_iter().find(|kind| match kind {
        FrontendKind::Vip => !is_proxied && service.vips_of(*kind).into_iter().any(is_target),
        FrontendKind::SecondName | FrontendKind::MeshPort => {
            service.vips_of(*kind).into_iter().any(is_target)
        }
        FrontendKind::TaskAddress => {
            let of_tasks = service.tasks.iter().flat_map(|task| &task.networks);
            of_tasks.chain(service.member_vips()).any(is_target)
        }
        FrontendKind::PublishedPort => {
            service.all_ports().any(|port| is_called(port.protocol, port.published))
        }
        FrontendKind::HostPort => {
            let local = service.tasks.iter().filter_map(|task| input.local.get(&task.id));
            local.flat_map(|own| &own.ports).any(|port| is_called(port.protocol, port.published))
        }
        // The request selects a route, and a trace ends at the proxy.
        FrontendKind::Route => false,
    })
}
