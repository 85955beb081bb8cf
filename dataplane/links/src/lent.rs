//! Interfaces that a network plugin has made on the host, and lends to a container. Their packets do
//! not pass the load balancer's programs.
use crate::{
    Attachment, Links, LinksError, NetNs,
    children::mac,
    links::netlink,
    sysctl,
    veth::{alone, any},
};
use ipnetwork::IpNetwork;
use rtnetlink::LinkUnspec;
use rtnetlink::packet_route::link::LinkAttribute;
use shoal_common::boxed;
use std::{
    net::IpAddr,
    os::fd::{AsFd, AsRawFd},
    path::Path,
};

/// Specification of an interface that a container borrows from the host.
#[derive(Debug)]
pub struct LentSpec<'a> {
    /// The container's namespace.
    pub netns: &'a NetNs,
    /// Its name on the host.
    pub host_ifname: &'a str,
    /// Its name in the container.
    pub ifname: &'a str,
    /// Its MAC address. Default: the one that it has. Has no effect once it is in the container.
    pub mac: Option<[u8; 6]>,
    /// Its addresses. An unspecified gateway means that there is none.
    pub attachments: &'a [Attachment],
    /// Further destinations, each with its next hop unless it is on the link. Those of a family
    /// without an address are left out.
    pub routes: &'a [(IpNetwork, Option<IpAddr>)],
}

impl Links {
    /// Moves an interface into a container, unless it is there, and configures its addresses and
    /// routes. Returns its MAC address. After an error it may be in the container. `self` must be in
    /// the host's namespace.
    ///
    /// # Errors
    /// When there is no such interface, or the kernel refuses.
    #[boxed]
    pub async fn lend(&self, spec: &LentSpec<'_>) -> Result<[u8; 6], LinksError> {
        let inside = spec.netns.links()?;
        if inside.find(spec.ifname).await?.is_none() {
            self.move_link(spec.host_ifname, spec.netns, spec.ifname, spec.mac).await?;
            spec.netns.run_in(|| sysctl::announce_addresses(spec.ifname))??;
        }
        let link = inside.find(spec.ifname).await?;
        let link = link.ok_or_else(|| LinksError::NoLink(spec.ifname.into()))?;
        for a in spec.attachments {
            inside.add_address(link.header.index, (a.address, a.subnet.prefix())).await?;
        }
        inside.up(link.header.index, spec.ifname).await?;
        for a in spec.attachments {
            inside.route_lent(link.header.index, a, spec.routes).await?;
        }
        // An interface without a link layer has none.
        Ok(mac(&link).unwrap_or_default())
    }

    /// Adds the routes of one address. Those on the link come first, as next hops may need them.
    async fn route_lent(
        &self,
        index: u32,
        a: &Attachment,
        routes: &[(IpNetwork, Option<IpAddr>)],
    ) -> Result<(), LinksError> {
        let subnet = (a.subnet.prefix() < alone(a.address)).then_some((a.subnet, None));
        let own = routes.iter().copied().filter(|(to, _)| to.is_ipv4() == a.address.is_ipv4());
        let mut all: Vec<_> = subnet.into_iter().chain(own).collect();
        all.sort_by_key(|(_, hop)| hop.is_some());
        for (to, hop) in all {
            let by = Attachment { gateway: hop.unwrap_or(a.gateway), ..a.clone() };
            self.add_route(index, &by, (to.network(), to.prefix()), hop.is_some()).await?;
        }
        let everything = (any(a.address), 0);
        match a.default_route {
            _ if a.gateway.is_unspecified() => Ok(()),
            true => self.add_route(index, a, everything, true).await,
            false => self.remove_route(index, a, everything, true).await,
        }
    }

    /// Moves a container's interface back to the namespace of the calling thread, where it gets its
    /// former name. Succeeds if the interface or the container's namespace is gone.
    ///
    /// # Errors
    /// When the kernel refuses.
    #[boxed]
    pub async fn take_back(
        netns: &Path,
        ifname: &str,
        host_ifname: &str,
    ) -> Result<(), LinksError> {
        let host = NetNs::open(Path::new("/proc/thread-self/ns/net"))?;
        let moved = async {
            NetNs::open(netns)?.links()?.move_link(ifname, &host, host_ifname, None).await
        };
        match moved.await {
            Err(LinksError::NoNetNs { .. } | LinksError::NoLink(_)) => Ok(()),
            moved => moved,
        }
    }

    /// Moves and renames an interface by one request, so that a daemon that is killed leaves it
    /// under one of the two names.
    async fn move_link(
        &self,
        ifname: &str,
        to: &NetNs,
        new_name: &str,
        mac: Option<[u8; 6]>,
    ) -> Result<(), LinksError> {
        let mut change =
            LinkUnspec::new_with_index(self.index(ifname).await?).name(new_name).build();
        change.attributes.push(LinkAttribute::NetNsFd(to.as_fd().as_raw_fd()));
        change.attributes.extend(mac.map(|mac| LinkAttribute::Address(mac.to_vec())));
        self.handle.link().set(change).execute().await.map_err(netlink("move link", ifname))
    }
}
