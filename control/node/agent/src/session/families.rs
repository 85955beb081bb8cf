//! Chooses each manager's address in a family that this host has.
use shoal_rpc::{ManagerAddress, ManagersInfo};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Replaces each advertised address that this host has no route to by the manager's other address.
pub(super) fn routable(managers_info: &ManagersInfo) -> ManagersInfo {
    let mut chosen = managers_info.clone();
    for manager in &mut chosen.managers {
        if needs_other_addr(manager, has_route) {
            tracing::debug!(manager.addr, manager.other_addr, "using a manager's other address");
            manager.addr.clone_from(&manager.other_addr);
        }
    }
    chosen
}

fn needs_other_addr(manager: &ManagerAddress, has_route: fn(SocketAddr) -> bool) -> bool {
    let Ok(other) = manager.other_addr.parse() else { return false };
    !manager.addr.parse().is_ok_and(has_route) && has_route(other)
}

fn has_route(to: SocketAddr) -> bool {
    let socket = match to {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    };
    // Connecting a UDP socket looks up the route, and sends nothing.
    socket.and_then(|socket| socket.connect(to)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_address_is_used_only_if_it_alone_has_a_route() {
        let manager = ManagerAddress {
            node_id: "m".into(),
            addr: "192.0.2.1:2377".into(),
            other_addr: "[2001:db8::1]:2377".into(),
        };
        assert!(needs_other_addr(&manager, |to| to.is_ipv6()));
        assert!(!needs_other_addr(&manager, |_| true));
        assert!(!needs_other_addr(&manager, |_| false));
    }
}
