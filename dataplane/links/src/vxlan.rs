//! The VXLAN device for plain packets. It only receives. With it the kernel and the network card know the
//! port as a tunnel's, and merge the segments inside.
use crate::{Links, LinksError, links::netlink, sysctl};
use rtnetlink::{
    LinkUnspec, LinkVxlan,
    packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage},
};
use shoal_common::boxed;
use std::net::{IpAddr, SocketAddr};

impl Links {
    /// Whether an address is on this very link.
    ///
    /// # Errors
    /// When there is no such link.
    #[boxed]
    pub async fn has_address(&self, ifname: &str, address: IpAddr) -> Result<bool, LinksError> {
        let index = self.index(ifname).await?;
        Ok(self.addresses(Some(index)).await?.iter().any(|(_, (own, _))| *own == address))
    }

    /// Creates the device unless it is up with this address and port. Returns its index.
    ///
    /// # Errors
    /// When the kernel has no VXLAN, or the port is in use.
    #[boxed]
    pub async fn ensure_vxlan(
        &self,
        name: &str,
        vni: u32,
        at: SocketAddr,
    ) -> Result<u32, LinksError> {
        let device = LinkVxlan::new(name, vni).port(at.port()).learning(false);
        let (device, local) = match at.ip() {
            IpAddr::V4(own) => (device.local(own), InfoVxlan::Local(own)),
            IpAddr::V6(own) => (device.local6(own).udp_zero_csum6_rx(true), InfoVxlan::Local6(own)),
        };
        let fits = |link: &LinkMessage| has(link, &local) && has(link, &InfoVxlan::Port(at.port()));
        match self.find(name).await?.filter(fits) {
            Some(link) if link.header.flags.contains(LinkFlags::Up) => {
                return Ok(link.header.index);
            }
            Some(_) => {}
            None => {
                self.remove(name).await?;
                let added = self.handle.link().add(device.build()).execute().await;
                added.map_err(netlink("add the VXLAN device", name))?;
            }
        }
        sysctl::keep_from_host(name)?;
        let index = self.index(name).await?;
        let up = self.handle.link().set(LinkUnspec::new_with_index(index).up().build());
        up.execute().await.map_err(netlink("open UDP port", at.port()))?;
        Ok(index)
    }
}

fn has(link: &LinkMessage, setting: &InfoVxlan) -> bool {
    link.attributes.iter().any(|attribute| {
        let LinkAttribute::LinkInfo(infos) = attribute else { return false };
        infos.iter().any(
            |info| matches!(info, LinkInfo::Data(InfoData::Vxlan(all)) if all.contains(setting)),
        )
    })
}
