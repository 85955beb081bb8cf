//! Whether the host's firewall admits other nodes, before the host has a data plane.
use super::firewall::{CLIENT_PORT, UNKNOWN_V4, UNKNOWN_V6, program};
use shoal_links::{Uplink, route_to};
use shoal_model::PortRange;
use std::{io, net::IpAddr};

/// A port for other nodes that the firewall closes.
#[derive(Debug)]
pub struct ClosedPort {
    /// The port.
    pub port: PortRange,
    /// To whom it is closed. `None`: to a host that no rule names.
    pub manager: Option<IpAddr>,
    /// The command that opens it, in backticks.
    pub command: String,
}

/// Why the firewall could not be asked.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The kernel might drop the packet for its source alone.
    #[error(
        "{0} has neither the default route nor one to a manager, so a test packet has no sender"
    )]
    NoSender(String),
    /// The kernel refuses.
    #[error("cannot send a test packet")]
    Refused(#[from] io::Error),
}

/// Tries a port at the host's address `own`, as the first manager that is behind `uplink`, or else as
/// an unknown host. Blocks for 200 ms if it is closed.
///
/// # Errors
/// If no packet could be sent.
pub fn closed_to_nodes(
    uplink: &Uplink,
    own: IpAddr,
    port: PortRange,
    managers: &[IpAddr],
) -> Result<Option<ClosedPort>, ProbeError> {
    let is_behind = |other: &IpAddr| {
        other.is_ipv4() == own.is_ipv4()
            && route_to(own, *other).is_some_and(|(ifindex, _)| ifindex == uplink.ifindex)
    };
    let manager = managers.iter().copied().find(is_behind);
    let unknown = || [IpAddr::V4(UNKNOWN_V4), IpAddr::V6(UNKNOWN_V6)].into_iter().find(is_behind);
    let sender =
        manager.or_else(unknown).ok_or_else(|| ProbeError::NoSender(uplink.ifname.clone()))?;
    let ends = [(sender, CLIENT_PORT).into(), (own, port.first).into()];
    let hook = shoal_lb::probe_host().hook();
    let is_closed = !shoal_lb::host_admits(hook, uplink.ifindex, port.udp, ends)?;
    Ok(is_closed.then(|| ClosedPort { port, manager, command: program().command_to_open(port) }))
}
