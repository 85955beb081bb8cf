//! The overlay device: created by the overlay engine, configured here.
use crate::{
    Links, LinksError,
    links::{errno, netlink},
    sysctl,
};
use rtnetlink::{
    LinkUnspec,
    packet_route::link::{LinkAttribute, LinkFlags},
};
use shoal_common::boxed;
use std::net::IpAddr;

impl Links {
    /// Sets MTU (bytes) and addresses of an existing device, and sets it up. Each address is a host
    /// address (/32, /128). No route to the device is needed, because the BPF programs redirect
    /// packets into it. Other addresses are removed. Returns the device's index.
    ///
    /// # Errors
    /// [`LinksError::NoLink`] when there is no such device, or when the kernel refuses.
    #[boxed]
    pub async fn set_up(
        &self,
        device: &str,
        mtu: u32,
        addresses: &[IpAddr],
    ) -> Result<u32, LinksError> {
        let link = self.find(device).await?.ok_or_else(|| LinksError::NoLink(device.into()))?;
        let index = link.header.index;
        let has_mtu = link.attributes.contains(&LinkAttribute::Mtu(mtu));
        let present = self.addresses(Some(index)).await?;
        let alone = |address: &IpAddr| (*address, if address.is_ipv4() { 32 } else { 128 });
        // The kernel gives notice of an address that is set again, and the daemon then reads the host.
        if has_mtu
            && link.header.flags.contains(LinkFlags::Up)
            && !addresses.is_empty()
            && present.len() == addresses.len()
            && addresses.iter().all(|address| present.contains(&(index, alone(address))))
        {
            return Ok(index);
        }
        sysctl::set_overlay(device)?;
        let change = LinkUnspec::new_with_index(index);
        let change = if has_mtu { change } else { change.mtu(mtu) };
        self.handle
            .link()
            .set(change.up().build())
            .execute()
            .await
            .map_err(netlink("set up", device))?;
        for address in addresses {
            self.add_address(index, alone(address)).await?;
        }
        for (_, (address, length)) in present {
            if !addresses.contains(&address) {
                self.remove_address(index, (address, length)).await?;
            }
        }
        Ok(index)
    }

    /// Removes an address from a link. Succeeds if the link does not have it.
    pub(crate) async fn remove_address(
        &self,
        index: u32,
        on: (IpAddr, u8),
    ) -> Result<(), LinksError> {
        let message = self.handle.address().add(index, on.0, on.1).message_mut().clone();
        match self.handle.address().del(message).execute().await {
            Err(e) if errno(&e) == Some(libc::EADDRNOTAVAIL) => Ok(()),
            other => other.map_err(netlink("remove address", on.0)),
        }
    }
}
