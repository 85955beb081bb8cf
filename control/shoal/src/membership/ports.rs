//! Refuses a membership whose ports a container has published, or a program of the host uses. These
//! would get the packets of the other nodes.
use super::Membership;
use crate::host_check::is_busy;
use shoal_agent::JoinChecks;
use shoal_model::{ControlError, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

/// IP protocol numbers.
const TCP: u8 = 6;
const UDP: u8 = 17;

impl Membership {
    pub(super) fn check_control_ports(
        &self,
        listen: SocketAddr,
        advertised: SocketAddr,
    ) -> Result<(), ControlError> {
        [listen.port(), advertised.port()].into_iter().try_for_each(|port| {
            let what = format!("port {port}/tcp is the cluster's control port");
            self.check_port((TCP, port), &what, "give this node another port with --listen-addr")
        })
    }

    pub(super) fn check_data_path_port(&self, port: u16) -> Result<(), ControlError> {
        let what = format!("port {port}/udp is the cluster's data path port");
        self.check_port((UDP, port), &what, "create the cluster with another --data-path-port")
    }

    fn check_port(&self, port: (u8, u16), what: &str, remedy: &str) -> Result<(), ControlError> {
        let Some(container) = self.host.plane.container_with_port(port) else { return Ok(()) };
        let text = format!(
            "{what}, and {container} has published it: run that with another port, or {remedy}"
        );
        Err(ControlError::new(ErrorKind::InvalidArgument, text))
    }
}

/// The ports of a host that is about to join.
pub(super) struct JoinPorts<'a> {
    pub(super) membership: &'a Membership,
    pub(super) listen: SocketAddr,
}

impl JoinChecks for JoinPorts<'_> {
    fn data_path_port(&self, port: u16) -> Result<(), ControlError> {
        self.membership.check_data_path_port(port)?;
        if !is_busy(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))) {
            return Ok(());
        }
        let text = format!(
            "cannot listen on {port}/udp, the cluster's data path port: address already in use; stop \
             what uses it, such as a WireGuard interface, or create the cluster with another \
             --data-path-port"
        );
        Err(ControlError::new(ErrorKind::InvalidArgument, text))
    }

    fn cannot_manage(&self) -> Option<String> {
        let (addr, source) = (self.listen, TcpListener::bind(self.listen).err()?);
        Some(shoal_manager::ManagerError::Listen { addr, source }.to_string())
    }
}
