//! The host's addresses on the networks of this node: the networks' gateways. They are on the
//! host's end of the host veth. By their routes the host's own processes reach containers.
use crate::{
    Attachment, HOST_VETH_ADDRESSES, HOST_VETH_PEER, Links, LinksError, Reach, links::errno,
};
use ipnetwork::IpNetwork;
use shoal_common::boxed;
use std::collections::BTreeSet;

impl Links {
    /// The addresses of a link with their prefixes.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn addresses_on(&self, ifindex: u32) -> Result<BTreeSet<IpNetwork>, LinksError> {
        let all = self.addresses(Some(ifindex)).await?.into_iter().map(|(_, address)| address);
        Ok(all.filter_map(|(address, length)| IpNetwork::new(address, length).ok()).collect())
    }

    /// Gives the host this address on its end of the host veth, with a route to the address's subnet.
    /// Does nothing if the host has disabled the family. `macs` as in [`Links::ensure_host_veth`].
    ///
    /// # Errors
    /// When there is no host veth, or the kernel refuses.
    #[boxed]
    pub async fn add_gateway(
        &self,
        gateway: IpNetwork,
        macs: [[u8; 6]; 2],
    ) -> Result<(), LinksError> {
        let index = self.index(HOST_VETH_PEER).await?;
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
            // An address without its route is of no use. An error of the removal is ignored, because
            // the first error is the one to report.
            let _ = self.remove_gateway(gateway, macs).await;
        }
        added
    }

    /// Removes what [`Links::add_gateway`] has added.
    ///
    /// # Errors
    /// As [`Links::add_gateway`].
    #[boxed]
    pub async fn remove_gateway(
        &self,
        gateway: IpNetwork,
        macs: [[u8; 6]; 2],
    ) -> Result<(), LinksError> {
        let index = self.index(HOST_VETH_PEER).await?;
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
