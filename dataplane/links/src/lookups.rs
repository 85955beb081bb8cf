//! Looks up single links and neighbours. A node does that every few seconds for each of its
//! containers, so this reads only a few fields of each response. `rtnetlink` would decode them all.
use crate::{
    LinksError,
    messages::{HEADER, attribute, attribute_values, read_answers},
};
use netlink_packet_core::{NLM_F_ACK, NLM_F_REQUEST};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};
use std::{io, net::IpAddr};

/// Size of `struct ifinfomsg`, and the offsets of its index and flags.
const LINK_HEADER: usize = 16;
const INDEX_AT: usize = 4;
const FLAGS_AT: usize = 8;
/// `RTEXT_FILTER_SKIP_STATS`.
const SKIP_STATISTICS: u32 = 1 << 3;

/// The settings of a link that Shoal depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkState {
    /// Its index.
    pub ifindex: u32,
    /// Whether it is set up. It may still lack a carrier.
    pub is_up: bool,
    /// Its MTU, bytes.
    pub mtu: u32,
    /// Its Ethernet address, if it has one.
    pub mac: Option<[u8; 6]>,
}

/// A socket in the network namespace in which it was opened. Its requests block for microseconds.
#[derive(Debug)]
pub struct Lookups(Socket);

impl Lookups {
    /// Opens the socket.
    ///
    /// # Errors
    /// When the process has no descriptors left.
    pub fn open() -> Result<Lookups, LinksError> {
        let socket = Socket::new(NETLINK_ROUTE).map_err(LinksError::Socket)?;
        socket.connect(&SocketAddr::new(0, 0)).map_err(LinksError::Socket)?;
        Ok(Lookups(socket))
    }

    /// The link with this name, if there is one.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn link(&self, ifname: &str) -> Result<Option<LinkState>, LinksError> {
        let request = [
            vec![0; LINK_HEADER],
            attribute(libc::IFLA_IFNAME, &[ifname.as_bytes(), &[0]].concat()),
            attribute(libc::IFLA_EXT_MASK, &SKIP_STATISTICS.to_ne_bytes()),
        ];
        let mut state = None;
        match self.ask(libc::RTM_GETLINK, &request.concat(), |body| state = link_state(body)) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(None),
            Err(error) => Err(LinksError::Socket(error)),
            Ok(()) if state.is_none() => Err(LinksError::Socket(io::ErrorKind::InvalidData.into())),
            Ok(()) => Ok(state),
        }
    }

    /// Whether a link has a permanent neighbour with this address.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub fn has_neighbour(&self, ifindex: u32, address: IpAddr) -> Result<bool, LinksError> {
        /// Offset of the state in `struct ndmsg`.
        const STATE_AT: usize = 8;
        let (family, octets) = match address {
            IpAddr::V4(v4) => (libc::AF_INET, v4.octets().to_vec()),
            IpAddr::V6(v6) => (libc::AF_INET6, v6.octets().to_vec()),
        };
        let header = [[family as u8, 0, 0, 0], ifindex.to_ne_bytes(), [0; 4]].concat();
        let request = [header, attribute(libc::NDA_DST, &octets)].concat();
        let permanent = libc::NUD_PERMANENT.to_ne_bytes();
        let mut is_permanent = false;
        let read =
            |body: &[u8]| is_permanent = body.get(STATE_AT..STATE_AT + 2) == Some(&permanent);
        match self.ask(libc::RTM_GETNEIGH, &request, read) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV)) => {
                Ok(false)
            }
            Err(error) => Err(LinksError::Socket(error)),
            Ok(()) => Ok(is_permanent),
        }
    }

    fn ask(&self, kind: u16, body: &[u8], each: impl FnMut(&[u8])) -> io::Result<()> {
        let length = ((HEADER + body.len()) as u32).to_ne_bytes();
        let flags = (NLM_F_REQUEST | NLM_F_ACK).to_ne_bytes();
        self.0.send(&[&length[..], &kind.to_ne_bytes(), &flags, &[0; 8], body].concat(), 0)?;
        read_answers(&self.0, each)
    }
}

/// Reads the body of a message about a link.
pub(crate) fn link_state(body: &[u8]) -> Option<LinkState> {
    let number = |bytes: &[u8]| bytes.first_chunk().copied().map(u32::from_ne_bytes);
    let attributes = body.get(LINK_HEADER..)?;
    let value = |wanted| Some(attribute_values(attributes).find(|(kind, _)| *kind == wanted)?.1);
    Some(LinkState {
        ifindex: number(&body[INDEX_AT..])?,
        is_up: number(&body[FLAGS_AT..])? & libc::IFF_UP as u32 != 0,
        mtu: number(value(libc::IFLA_MTU)?)?,
        mac: value(libc::IFLA_ADDRESS).and_then(|mac| mac.try_into().ok()),
    })
}
