//! A listener in a container's network namespace that only its own processes can reach.
use crate::{LinksError, NetNs, links::netlink};
use ipnetwork::Ipv6Network;
use rtnetlink::{
    RouteMessageBuilder,
    packet_route::route::{RouteScope, RouteType},
};
use shoal_common::boxed;
use socket2::{Domain, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::OwnedFd,
};

const LOOPBACK: (&str, u32) = ("lo", 1);
/// `RT_TABLE_LOCAL`.
const LOCAL_TABLE: u32 = 255;
/// The namespace's `net.core.somaxconn` bounds it.
const BACKLOG: i32 = 4_096;

impl NetNs {
    /// Listens at a free port for connections to all of 127.0.0.0/8, and to the addresses of `v6`.
    ///
    /// # Errors
    /// When the namespace cannot be entered, or the kernel refuses the socket or the route.
    #[boxed]
    pub async fn listen_on_loopback(&self, v6: Option<Ipv6Network>) -> Result<OwnedFd, LinksError> {
        if let Some(v6) = v6 {
            let route = RouteMessageBuilder::<Ipv6Addr>::new()
                .destination_prefix(v6.network(), v6.prefix())
                .pref_source(Ipv6Addr::LOCALHOST)
                .output_interface(LOOPBACK.1)
                .table_id(LOCAL_TABLE)
                .kind(RouteType::Local)
                .scope(RouteScope::Host);
            let added = self.links()?.handle.route().add(route.build()).replace().execute().await;
            added.map_err(netlink("add route", v6.to_string()))?;
        }
        let any: IpAddr = v6.map_or(Ipv4Addr::UNSPECIFIED.into(), |_| Ipv6Addr::UNSPECIFIED.into());
        let failed =
            |source| LinksError::NetNs { action: "listen in", path: self.path().into(), source };
        self.run_in(|| listen(SocketAddr::new(any, 0)))?.map_err(failed)
    }
}

fn listen(at: SocketAddr) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM.nonblocking(), None)?;
    if at.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind_device(Some(LOOPBACK.0.as_bytes()))?;
    socket.bind(&at.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
