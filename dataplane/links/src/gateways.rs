//! The host's addresses on the networks of this node: the networks' gateways. They are on the
//! host's end of the host veth. By their routes the host's own processes reach containers.
use crate::{
    Attachment, HOST_VETH_ADDRESSES, HOST_VETH_PEER, Links, LinksError, Reach,
    host::is_global_unicast, links::errno, sysctl::has_ipv6,
};
use ipnetwork::IpNetwork;
use shoal_common::boxed;
use std::collections::BTreeSet;

impl Links {
    /// Gives the host exactly these addresses on its end of the host veth, each with a route to the
    /// address's subnet. Addresses of a family that the host has disabled are left out. `macs` as in
    /// [`Links::ensure_host_veth`].
    ///
    /// # Errors
    /// When there is no host veth, or the kernel refuses.
    #[boxed]
    pub async fn set_gateways(
        &self,
        gateways: &BTreeSet<IpNetwork>,
        macs: [[u8; 6]; 2],
    ) -> Result<(), LinksError> {
        let index = self.index(HOST_VETH_PEER).await?;
        let present = self.addresses(Some(index)).await?.into_iter();
        let present: BTreeSet<IpNetwork> = present
            .filter(|(_, (address, _))| is_global_unicast(*address))
            .filter_map(|(_, (address, length))| IpNetwork::new(address, length).ok())
            .collect();
        for old in present.difference(gateways) {
            self.remove_gateway(index, *old, macs).await?;
        }
        for new in gateways.difference(&present).filter(|new| new.is_ipv4() || has_ipv6()) {
            self.add_gateway(index, *new, macs).await?;
        }
        Ok(())
    }

    async fn add_gateway(
        &self,
        index: u32,
        gateway: IpNetwork,
        macs: [[u8; 6]; 2],
    ) -> Result<(), LinksError> {
        match self.add_address(index, (gateway.ip(), gateway.prefix())).await {
            // IPv6 is disabled on this host.
            Err(LinksError::Netlink { source, .. })
                if gateway.is_ipv6() && errno(&source) == Some(libc::EACCES) =>
            {
                return Ok(());
            }
            added => added?,
        }
        let subnet = (gateway.network(), gateway.prefix());
        let added = self.add_route(index, &attachment(gateway), subnet, true).await;
        if added.is_err() {
            // With the address the gateway would count as complete at the next call. An error of
            // the removal is ignored, because the first error is the one to report.
            let _ = self.remove_gateway(index, gateway, macs).await;
        }
        added
    }

    async fn remove_gateway(
        &self,
        index: u32,
        gateway: IpNetwork,
        macs: [[u8; 6]; 2],
    ) -> Result<(), LinksError> {
        let subnet = (gateway.network(), gateway.prefix());
        self.remove_route(index, &attachment(gateway), subnet, true).await?;
        self.remove_address(index, (gateway.ip(), gateway.prefix())).await?;
        // With an interface's last IPv4 address the kernel removes all its IPv4 routes and
        // neighbours. Answers to masqueraded containers need these.
        self.add_next_hops(index, macs[1]).await
    }
}

/// The host on a network, like a container. The next hop is the programs' end of the host veth,
/// which needs no ARP.
fn attachment(gateway: IpNetwork) -> Attachment {
    Attachment {
        address: gateway.ip(),
        subnet: gateway,
        gateway: HOST_VETH_ADDRESSES[usize::from(gateway.is_ipv6())],
        default_route: false,
        reach: Reach::Gateway,
    }
}
