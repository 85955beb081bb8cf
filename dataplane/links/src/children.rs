//! Interfaces of containers on an interface of the host, their parent (macvlan, ipvlan). Their
//! packets pass neither the host's IP stack nor the load balancer's programs.
//!
//! The host has most parents. Two kinds are created here, and removed again: VLANs such as
//! `eth0.10`, and dummies for networks without an interface of the host.
use crate::{
    Attachment, Links, LinksError, NetNs,
    links::{errno, netlink},
    sysctl,
    veth::{any, hash},
};
pub use rtnetlink::packet_route::link::{IpVlanMode, MacVlanMode};
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::{LinkDummy, LinkIpVlan, LinkMacVlan, LinkUnspec, LinkVlan};
use shoal_common::boxed;
use std::{
    ops::RangeInclusive,
    os::fd::{AsFd, AsRawFd},
};

/// Prefix of the names of dummies (Docker's).
pub(crate) const DUMMY_PREFIX: &str = "dm-";
/// Group of the parents that are created here. Only these are removed. A new link has its group at
/// once, but an alias only by a second request. The number is the word `shoa`.
const GROUP: u32 = 0x7368_6f61;
/// Name of a container's interface until it has its own, in the container.
const INTERIM_IFNAME: &str = "shoal-new";
/// Ids of VLANs. 0 and 4095 are reserved (IEEE 802.1Q).
const VLAN_IDS: RangeInclusive<u16> = 1..=4094;

/// Kind of an interface that has a parent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChildKind {
    /// With a MAC address of its own.
    MacVlan(MacVlanMode),
    /// With the parent's MAC address.
    IpVlan(IpVlanMode),
}

impl ChildKind {
    /// Whether it reaches gateways. Otherwise the parent routes all packets.
    fn has_neighbours(self) -> bool {
        matches!(self, ChildKind::MacVlan(_) | ChildKind::IpVlan(IpVlanMode::L2))
    }
}

/// Specification of a container's interface on one of the host.
#[derive(Debug)]
pub struct ChildSpec<'a> {
    /// The container's namespace.
    pub netns: &'a NetNs,
    /// Its name in the container.
    pub ifname: &'a str,
    /// Name of the host's interface.
    pub parent: &'a str,
    /// Its kind.
    pub kind: ChildKind,
    /// Its MAC address. Has no effect on an existing interface, nor on one that has its parent's.
    pub mac: [u8; 6],
    /// MTU, bytes. Default: the parent's.
    pub mtu: Option<u32>,
    /// Its addresses.
    pub attachments: &'a [Attachment],
}

/// A MAC address for an interface: locally administered, and always the same for the same id.
pub fn child_mac(id: &str) -> [u8; 6] {
    let h = hash(id).to_be_bytes();
    [0x06, h[0], h[1], h[2], h[3], h[4]]
}

impl Links {
    /// Creates a container's interface, unless it exists, and configures its addresses and routes.
    /// Returns its MAC address. After an error the interface may exist. `self` must be in the host's
    /// namespace.
    ///
    /// # Errors
    /// When there is no such parent, or the kernel refuses.
    #[boxed]
    pub async fn attach_child(&self, spec: &ChildSpec<'_>) -> Result<[u8; 6], LinksError> {
        let inside = spec.netns.links()?;
        if inside.find(spec.ifname).await?.is_none() {
            self.create_child(&inside, spec).await?;
        }
        let link = inside.find(spec.ifname).await?;
        let link = link.ok_or_else(|| LinksError::NoLink(spec.ifname.into()))?;
        let index = link.header.index;
        for a in spec.attachments {
            inside.add_address(index, (a.address, a.subnet.prefix())).await?;
        }
        inside.up(index, spec.ifname).await?;
        for a in spec.attachments {
            let (subnet, everything) = (&a.subnet, (any(a.address), 0));
            inside.add_route(index, a, (subnet.network(), subnet.prefix()), false).await?;
            let by_gateway = spec.kind.has_neighbours();
            if a.default_route {
                inside.add_route(index, a, everything, by_gateway).await?;
            } else {
                inside.remove_route(index, a, everything, by_gateway).await?;
            }
        }
        Ok(mac(&link).unwrap_or(spec.mac))
    }

    /// Creates an interface, and then gives it its name: Linux before 6.15 refuses to create one with
    /// a name that the host has, such as `eth0`, also in another namespace.
    async fn create_child(&self, inside: &Links, spec: &ChildSpec<'_>) -> Result<(), LinksError> {
        let parent = self.ensure_parent(spec.parent).await?;
        // A daemon that was killed may have left one.
        inside.remove(INTERIM_IFNAME).await?;
        let mut message = match spec.kind {
            ChildKind::MacVlan(mode) => {
                let link = LinkMacVlan::new(INTERIM_IFNAME, parent, mode);
                link.address(spec.mac.to_vec()).build()
            }
            ChildKind::IpVlan(mode) => LinkIpVlan::new(INTERIM_IFNAME, parent, mode).build(),
        };
        message.attributes.push(LinkAttribute::NetNsFd(spec.netns.as_fd().as_raw_fd()));
        message.attributes.extend(spec.mtu.map(LinkAttribute::Mtu));
        let added = self.handle.link().add(message).execute().await;
        added.map_err(netlink("add an interface on", spec.parent))?;
        let index = inside.index(INTERIM_IFNAME).await?;
        let change = LinkUnspec::new_with_index(index).name(spec.ifname).build();
        let renamed = inside.handle.link().set(change).execute().await;
        renamed.map_err(netlink("rename an interface to", spec.ifname))?;
        spec.netns.run_in(|| sysctl::announce_addresses(spec.ifname))?
    }

    /// Index of a parent. Creates it if there is none, and its name is that of a VLAN or of a dummy.
    ///
    /// # Errors
    /// When there is no such interface, or the kernel refuses.
    #[boxed]
    pub async fn ensure_parent(&self, ifname: &str) -> Result<u32, LinksError> {
        if let Some(link) = self.find(ifname).await? {
            return Ok(link.header.index);
        }
        let message = if ifname.starts_with(DUMMY_PREFIX) {
            LinkDummy::new(ifname).link_group(GROUP).up().build()
        } else if let Some((parent, id)) = vlan(ifname) {
            let parent = self.index(parent).await?;
            LinkVlan::new(ifname, parent, id).link_group(GROUP).up().build()
        } else {
            // The second half is Docker's.
            let reason = format!(
                "the host has no such interface, and it is an invalid subinterface vlan name \
                 {ifname}, example formatting is eth0.10"
            );
            return Err(LinksError::Spec { ifname: ifname.into(), reason });
        };
        match self.handle.link().add(message).execute().await {
            // Another container has needed it at the same time.
            Err(error) if errno(&error) == Some(libc::EEXIST) => {}
            added => added.map_err(netlink("add link", ifname))?,
        }
        self.index(ifname).await
    }

    /// Removes a parent with all interfaces on it, if it was created by [`Links::ensure_parent`].
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn remove_parent(&self, ifname: &str) -> Result<(), LinksError> {
        let is_own = |link: LinkMessage| link.attributes.contains(&LinkAttribute::Group(GROUP));
        match self.find(ifname).await?.is_some_and(is_own) {
            true => self.remove(ifname).await,
            false => Ok(()),
        }
    }
}

/// Parent and id of a VLAN, by its name.
fn vlan(ifname: &str) -> Option<(&str, u16)> {
    let (parent, id) = ifname.rsplit_once('.')?;
    let id = id.parse::<u16>().ok().filter(|id| VLAN_IDS.contains(id))?;
    Some((parent, id))
}

pub(crate) fn mac(link: &LinkMessage) -> Option<[u8; 6]> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(mac) => mac.as_slice().try_into().ok(),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vlan_is_known_by_its_name() {
        assert_eq!(vlan("eth0.10"), Some(("eth0", 10)));
        assert_eq!(vlan("bond0.4.4094"), Some(("bond0.4", 4094)));
        for other in ["eth0", "eth0.", "eth0.0", "eth0.4095", "eth0.x"] {
            assert_eq!(vlan(other), None, "{other}");
        }
    }
}
