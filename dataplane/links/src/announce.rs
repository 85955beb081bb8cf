//! Announces a container's addresses to its neighbours. They may know an address with the MAC address
//! of the container that had it before, and would send there for half a minute.
use crate::{Attachment, Links, LinksError, NetNs, Reach, links::netlink};
use rtnetlink::packet_route::neighbour::{NeighbourFlags, NeighbourState};
use shoal_common::boxed;
use socket2::{Domain, Protocol, Socket, Type};
use std::{
    io,
    net::{IpAddr, Ipv6Addr, SocketAddrV6},
};

/// A neighbour advertisement with the flag "override", up to its target, and the start of its option
/// with the MAC address (RFC 4861, 4.4). The kernel adds the checksum.
const ADVERTISEMENT: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
const TARGET_MAC: [u8; 2] = [2, 1];
/// Receivers drop neighbour discovery with another hop limit (RFC 4861, 7.1.2).
pub(crate) const HOP_LIMIT: u32 = 255;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Announces the addresses of those attachments that have their neighbours on the link. `ifname` and
/// `mac` are those of the container's interface.
///
/// # Errors
/// When the interface is gone, or the kernel refuses.
#[boxed]
pub async fn announce(
    netns: &NetNs,
    (ifname, mac): (&str, [u8; 6]),
    attachments: &[Attachment],
) -> Result<(), LinksError> {
    if !attachments.iter().any(|a| a.reach == Reach::Link) {
        return Ok(());
    }
    let inside = netns.links()?;
    let index = inside.index(ifname).await?;
    for attachment in attachments.iter().filter(|a| a.reach == Reach::Link) {
        match attachment.address {
            IpAddr::V4(_) => inside.ask_for(index, attachment.address).await?,
            IpAddr::V6(address) => netns
                .run_in(|| advertise(index, address, mac))?
                .map_err(|source| LinksError::Announce { address, source })?,
        }
    }
    Ok(())
}

impl Links {
    /// Makes the kernel send an ARP request for an address. For one of its own that is an announcement
    /// (RFC 5227, 2.3).
    async fn ask_for(&self, index: u32, address: IpAddr) -> Result<(), LinksError> {
        let request = self.handle.neighbours().add(index, address).state(NeighbourState::None);
        let mut request = request.flags(NeighbourFlags::Use).replace();
        let entry = request.message_mut().clone();
        request.execute().await.map_err(netlink("announce", address))?;
        let removed = self.handle.neighbours().del(entry).execute().await;
        removed.map_err(netlink("remove neighbour", address))
    }
}

pub(crate) fn advertise(index: u32, address: Ipv6Addr, mac: [u8; 6]) -> io::Result<()> {
    let socket = Socket::new(Domain::IPV6, Type::from(libc::SOCK_RAW), Some(Protocol::ICMPV6))?;
    socket.set_multicast_hops_v6(HOP_LIMIT)?;
    socket.set_multicast_loop_v6(false)?;
    let message = [&ADVERTISEMENT[..], &address.octets(), &TARGET_MAC, &mac].concat();
    socket.send_to(&message, &SocketAddrV6::new(ALL_NODES, 0, 0, index).into()).map(drop)
}
