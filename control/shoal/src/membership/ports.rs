//! Refuses a membership whose ports a container has published. The container would get the packets
//! of the other nodes.
use super::Membership;
use shoal_model::{ControlError, ErrorKind};
use std::net::SocketAddr;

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
            self.check_port((TCP, port), &what, "give this node another one by --listen-addr")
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
