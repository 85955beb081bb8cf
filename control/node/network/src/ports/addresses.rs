//! The addresses of this node at which a service's port answers. Pure.
use crate::PortBinding;
use anyhow::{Result, ensure};
use ipnetwork::IpNetwork;
use shoal_model::{PortAddresses, PublishedPort, address_before_port, single_address};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Replaces each prefix by those of the node's `own` addresses that are in it. A single address stays
/// in any case, since the node may get it later.
pub(crate) fn on_node(named: &BTreeSet<IpNetwork>, own: &[IpAddr]) -> Vec<IpAddr> {
    let own = own.iter().copied().chain(LOOPBACK);
    let within = own.filter(|address| named.iter().any(|at| at.contains(*address)));
    let all = BTreeSet::from_iter(named.iter().copied().filter_map(single_address).chain(within));
    // Two sockets cannot have a port at one address and at all of its family.
    let is_covered =
        |a: &IpAddr| all.iter().any(|b| b != a && b.is_unspecified() && answers_at(*b, *a));
    all.iter().copied().filter(|address| !is_covered(address)).collect()
}

/// Whether a port that is published at `bound` answers at an address of the node.
pub(crate) fn answers_at(bound: IpAddr, address: IpAddr) -> bool {
    bound == address || bound.is_unspecified() && bound.is_ipv4() == address.is_ipv4()
}

/// A task's ports in mode `host`, once for each address that `label` gives them.
pub(crate) fn task_bindings(
    ports: &[PublishedPort],
    label: Option<&str>,
    own: &[IpAddr],
) -> Result<Vec<PortBinding>> {
    let label = label.filter(|_| !ports.is_empty()).map(str::parse::<PortAddresses>);
    let (label, mut bindings) = (label.transpose()?.unwrap_or_default(), Vec::new());
    for port in ports {
        let PublishedPort { protocol, published, target } = *port;
        let binding = |host_ip| PortBinding { protocol, published, target, host_ip };
        let Some(named) = label.at(*port) else {
            bindings.push(binding(None));
            continue;
        };
        let addresses = on_node(&named, own);
        ensure!(
            !addresses.is_empty(),
            "cannot publish target port {target}: this node has no address in {}",
            Vec::from_iter(named.into_iter().map(address_before_port)).join(" or ")
        );
        bindings.extend(addresses.into_iter().map(Some).map(binding));
    }
    Ok(bindings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_bound_to_the_named_addresses_or_does_not_start() {
        let bound = |label| {
            let port = PublishedPort { protocol: 6, published: 80, target: 80 };
            let own = [[192, 0, 2, 1].into(), [10, 8, 0, 1].into()];
            let all = task_bindings(&[port], Some(label), &own).ok()?;
            Some(format!("{:?}", Vec::from_iter(all.iter().map(|port| port.host_ip))))
        };
        assert_eq!(bound("81=::1").unwrap(), "[None]");
        assert_eq!(
            bound("80=10.8.0.0/24,80=10.9.0.1").unwrap(),
            "[Some(10.8.0.1), Some(10.9.0.1)]"
        );
        assert_eq!(bound("80=0.0.0.0,80=10.8.0.1,80=::1").unwrap(), "[Some(0.0.0.0), Some(::1)]");
        assert_eq!([bound("80=10.9.0.0/24"), bound("80=x"), bound("")], [None, None, None]);
    }
}
