//! The devices at both ends of a guest's tunnel.
use crate::{
    Links, LinksError, NetNs,
    links::{errno, netlink},
    sysctl,
};
use ipnetwork::Ipv4Network;
use rtnetlink::{
    LinkUnspec, RouteMessageBuilder,
    packet_route::route::{RouteProtocol, RouteScope, RouteType},
};
use shoal_common::boxed;
use std::net::Ipv4Addr;

impl Links {
    /// Sets a new device up with an address, and routes these subnets into it.
    ///
    /// # Errors
    /// When the kernel refuses, as it does if one of the subnets has a route.
    #[boxed]
    pub async fn set_up_tunnel(
        &self,
        device: &str,
        mtu: u32,
        address: Ipv4Addr,
        subnets: &[Ipv4Network],
    ) -> Result<(), LinksError> {
        let index = self.index(device).await?;
        let up = LinkUnspec::new_with_index(index).mtu(mtu).up().build();
        self.handle.link().set(up).execute().await.map_err(netlink("set up", device))?;
        self.add_address(index, (address.into(), 32)).await?;
        for subnet in subnets {
            let route = route_to(*subnet).output_interface(index).scope(RouteScope::Link);
            self.handle
                .route()
                .add(route.build())
                .execute()
                .await
                .map_err(netlink("add route", subnet))?;
        }
        Ok(())
    }
}

impl NetNs {
    /// Turns a container's namespace into a router: what comes for its `address` goes on into `device`,
    /// and it answers at the network's `gateway` itself. So the guest has that address, untranslated.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn lend_address(
        &self,
        address: Ipv4Addr,
        gateway: Ipv4Addr,
        device: &str,
        mtu: u32,
    ) -> Result<(), LinksError> {
        let links = self.links()?;
        self.run_in(sysctl::set_guest)??;
        // The address stays on the interface, whose routes would go with it.
        let local =
            route_to(address.into()).table_id(libc::RT_TABLE_LOCAL.into()).kind(RouteType::Local);
        let local = local.scope(RouteScope::Host).protocol(RouteProtocol::Kernel);
        match links.handle.route().del(local.build()).execute().await {
            Err(error) if errno(&error) == Some(libc::ESRCH) => {}
            removed => removed.map_err(netlink("remove route", address))?,
        }
        links.set_up_tunnel(device, mtu, gateway, &[address.into()]).await
    }
}

fn route_to(subnet: Ipv4Network) -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(subnet.network(), subnet.prefix())
}
