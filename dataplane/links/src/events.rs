//! The kernel's notices that the host's network or firewall has changed. They tell only that something
//! has: the caller reads the state anew, so a lost notice does no harm.
use crate::{
    LinksError, VETH_PREFIX, floating::is_notice_of_floating, lookups::link_state,
    messages::messages,
};
use netlink_sys::{
    AsyncSocket as _, AsyncSocketExt as _, TokioSocket,
    protocols::{NETLINK_NETFILTER, NETLINK_ROUTE, NETLINK_XFRM},
};
use shoal_common::boxed;
use std::{collections::BTreeSet, fmt, io};

/// `RTNLGRP_*`: links, and for both families addresses, routes and settings of interfaces.
const NETWORK_GROUPS: [u32; 7] = [1, 5, 7, 9, 11, 24, 25];
/// `RTNLGRP_LINK`, `RTNLGRP_TC`.
const DAMAGE_GROUPS: [u32; 2] = [1, 4];
/// `NFNLGRP_NFTABLES`.
const FIREWALL_GROUPS: [u32; 1] = [7];
/// `XFRMNLGRP_POLICY`.
const IPSEC_GROUPS: [u32; 1] = [4];
/// `RTM_NEWNETCONF`, `RTM_DELNETCONF`.
const SETTINGS: [u16; 2] = [80, 81];
/// Bytes that are read of a notice. Those of links are the longest.
const MAX_NOTICE: usize = 8 * 1024;

/// A subscription in the network namespace in which it was made.
pub struct Events {
    socket: TokioSocket,
    matters: fn(u16, &[u8]) -> bool,
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

impl Events {
    /// Changes of links, addresses and routes. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// When no socket can be opened.
    pub fn of_network() -> Result<Events, LinksError> {
        Events::open(NETLINK_ROUTE, &NETWORK_GROUPS, concerns_host).map_err(LinksError::Socket)
    }

    /// Changes in nftables, which today's iptables, ufw and firewalld use, too.
    ///
    /// # Errors
    /// As [`Events::of_network`].
    pub fn of_firewall() -> Result<Events, LinksError> {
        Events::open(NETLINK_NETFILTER, &FIREWALL_GROUPS, |_, _| true).map_err(LinksError::Socket)
    }

    /// Changes of IPsec's policies.
    ///
    /// # Errors
    /// As [`Events::of_network`].
    pub fn of_ipsec() -> Result<Events, LinksError> {
        Events::open(NETLINK_XFRM, &IPSEC_GROUPS, |_, _| true).map_err(LinksError::Socket)
    }

    fn open(
        protocol: isize,
        groups: &[u32],
        matters: fn(u16, &[u8]) -> bool,
    ) -> io::Result<Events> {
        let mut socket = TokioSocket::new(protocol)?;
        socket.socket_mut().bind_auto()?;
        groups.iter().try_for_each(|group| socket.socket_ref().add_membership(*group))?;
        Ok(Events { socket, matters })
    }

    /// Waits for a change, and takes all notices so far. None is lost if this is cancelled.
    #[boxed]
    pub async fn changed(&self) {
        let mut notice = Vec::with_capacity(MAX_NOTICE);
        // An error means that there were more notices than the socket holds.
        while self.socket.recv(&mut notice).await.is_ok()
            && !messages(&notice).any(|(kind, body)| (self.matters)(kind, body))
        {
            notice.clear();
        }
        notice.clear();
        while self.socket.socket_ref().recv(&mut notice, 0).is_ok() {
            notice.clear();
        }
    }
}

/// Notices of the links that are removed, are set down or lose a filter. Unlike [`Events`] they name the
/// link, because containers' veths come and go all the time.
#[derive(Debug)]
pub struct LinkDamage(Events);

impl LinkDamage {
    /// Must be called within a tokio runtime.
    ///
    /// # Errors
    /// As [`Events::of_network`].
    pub fn subscribe() -> Result<LinkDamage, LinksError> {
        let events = Events::open(NETLINK_ROUTE, &DAMAGE_GROUPS, |_, _| true);
        events.map(LinkDamage).map_err(LinksError::Socket)
    }

    /// Waits for such notices, and returns the indexes of their links. `None`: some notices were lost.
    /// None is lost if this is cancelled.
    #[boxed]
    pub async fn next(&self) -> Option<BTreeSet<u32>> {
        let socket = &self.0.socket;
        let mut notice = Vec::with_capacity(MAX_NOTICE);
        let mut links = BTreeSet::new();
        let mut is_complete = true;
        while links.is_empty() && is_complete {
            notice.clear();
            is_complete = socket.recv(&mut notice).await.is_ok();
            links.extend(messages(&notice).filter_map(|(kind, body)| damaged_link(kind, body)));
        }
        loop {
            notice.clear();
            match socket.socket_ref().recv(&mut notice, 0) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(_) => return None,
            }
            links.extend(messages(&notice).filter_map(|(kind, body)| damaged_link(kind, body)));
        }
        is_complete.then_some(links)
    }
}

fn damaged_link(kind: u16, body: &[u8]) -> Option<u32> {
    match kind {
        libc::RTM_NEWLINK => link_state(body).filter(|link| !link.is_up).map(|link| link.ifindex),
        // Both kinds of header have the index at the same place.
        libc::RTM_DELLINK | libc::RTM_DELQDISC | libc::RTM_DELTFILTER => {
            body.get(4..)?.first_chunk().copied().map(u32::from_ne_bytes)
        }
        _ => None,
    }
}

/// Whether a notice is about more than a container's veth pair, of which there may be thousands.
fn concerns_host(kind: u16, body: &[u8]) -> bool {
    if SETTINGS.contains(&kind) {
        // The first attribute is the interface's index. Only the loopback device's settings matter.
        return body.get(8..12) == Some(&1_u32.to_ne_bytes());
    }
    // A floating address is renewed each second. When it is new, its local route has a notice, too.
    if kind == libc::RTM_NEWADDR && is_notice_of_floating(body) {
        return false;
    }
    !body.windows(VETH_PREFIX.len()).any(|bytes| bytes == VETH_PREFIX.as_bytes())
}
