//! A floating address on one of the host's links.
//!
//! It has a lifetime, so that it ends by itself if nobody renews it. It has a full prefix and is
//! deprecated, so that it brings no route and is not chosen as the source of the host's packets.
use crate::{
    Links, LinksError,
    host::is_made,
    links::{errno, netlink},
};
use futures_util::TryStreamExt;
use ipnetwork::IpNetwork;
use rtnetlink::packet_route::{
    address::{AddressAttribute, AddressFlags, AddressMessage, CacheInfo},
    link::{LinkAttribute, LinkFlags, LinkLayerType, LinkMessage},
};
use shoal_common::boxed;
use std::net::IpAddr;

/// Seconds for which an address outlasts its last renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddressLifetime {
    /// While it is renewed each second. If all programs of a host die, it expires about when the leader
    /// gives it to another node.
    Short = 4,
    /// A daemon's restart fits into it.
    Restart = 15,
}

/// An Ethernet link that is up and has a carrier.
#[derive(Clone, Debug)]
pub struct Lan {
    /// Its index.
    pub index: u32,
    /// Its MAC address.
    pub mac: [u8; 6],
    /// The host's regular address on it.
    pub(crate) source: IpAddr,
    /// Those of all the host's links. Linux answers for an address on each of them.
    pub(crate) own: Vec<[u8; 6]>,
}

fn mac(link: &LinkMessage) -> Option<[u8; 6]> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok(),
        _ => None,
    })
}

fn is_floating(message: &AddressMessage) -> bool {
    message.attributes.iter().any(|attribute| {
        matches!(attribute, AddressAttribute::CacheInfo(it) if has_floating_times(it.ifa_preferred, it.ifa_valid))
    })
}

fn has_floating_times(preferred: u32, valid: u32) -> bool {
    preferred == 0 && valid <= AddressLifetime::Restart as u32
}

/// Whether the body of an `RTM_NEWADDR` notice is about a floating address.
pub(crate) fn is_notice_of_floating(body: &[u8]) -> bool {
    // The attribute's length and type, which the two lifetimes follow (`struct ifa_cacheinfo`).
    let header = [20_u16.to_ne_bytes(), libc::IFA_CACHEINFO.to_ne_bytes()].concat();
    let (words, _) = body.as_chunks::<4>();
    words.windows(3).any(|words| {
        words[0] == header[..]
            && has_floating_times(u32::from_ne_bytes(words[1]), u32::from_ne_bytes(words[2]))
    })
}

impl Links {
    /// The link with another address in whose subnet this one is, or with `anywhere` the link of the
    /// host's main address if there is none.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn lan_of(&self, address: IpAddr, anywhere: bool) -> Result<Option<Lan>, LinksError> {
        let (links, addresses) = (self.all().await?, self.addresses(None).await?);
        let near = addresses.iter().filter(|(_, (own, prefix))| {
            *own != address && IpNetwork::new(*own, *prefix).is_ok_and(|it| it.contains(address))
        });
        let main = if anywhere { self.likely_address(&[]).await? } else { None };
        let far = addresses.iter().filter(|(_, (own, _))| Some(*own) == main);
        Ok(near.chain(far).find_map(|&(index, (source, _))| {
            let link = links.iter().find(|link| link.header.index == index && !is_made(link))?;
            let works = link.header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp)
                && link.header.link_layer_type == LinkLayerType::Ether;
            Some(Lan {
                index,
                mac: mac(link).filter(|_| works)?,
                source,
                own: links.iter().filter_map(mac).collect(),
            })
        }))
    }

    /// Whether the address floats on this host. `Some(false)`: someone else has given it to the host.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn floats(&self, address: IpAddr) -> Result<Option<bool>, LinksError> {
        Ok(self.entries_of(address).await?.iter().map(is_floating).min())
    }

    /// Adds or renews a floating address.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn hold_floating(
        &self,
        lan: &Lan,
        address: IpAddr,
        lifetime: AddressLifetime,
    ) -> Result<(), LinksError> {
        let prefix = IpNetwork::from(address).prefix();
        let mut request = self.handle.address().add(lan.index, address, prefix).replace();
        let mut times = CacheInfo::default();
        times.ifa_valid = lifetime as u32;
        let attributes = &mut request.message_mut().attributes;
        attributes.retain(|attribute| !matches!(attribute, AddressAttribute::Broadcast(_)));
        attributes.push(AddressAttribute::CacheInfo(times));
        attributes.push(AddressAttribute::Flags(AddressFlags::Nodad | AddressFlags::Noprefixroute));
        request.execute().await.map_err(netlink("add address", address))
    }

    /// Removes an address if it floats here.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn drop_floating(&self, address: IpAddr) -> Result<(), LinksError> {
        for entry in self.entries_of(address).await?.into_iter().filter(is_floating) {
            match self.handle.address().del(entry).execute().await {
                Err(error) if errno(&error) == Some(libc::EADDRNOTAVAIL) => {}
                other => other.map_err(netlink("remove address", address))?,
            }
        }
        Ok(())
    }

    async fn entries_of(&self, address: IpAddr) -> Result<Vec<AddressMessage>, LinksError> {
        let found = self.handle.address().get().set_address_filter(address).execute();
        found.try_collect().await.map_err(netlink("list", "addresses"))
    }
}
