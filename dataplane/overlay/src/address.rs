//! Socket addresses in the C representation of system calls.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, UdpSocket};

/// The outer header of a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OuterHeader {
    /// The peer's address.
    pub(crate) peer: SocketAddr,
    /// This node's address. If there is none, the kernel chooses it.
    pub(crate) own: Option<IpAddr>,
    /// The [ECN bits](crate::packet::ecn).
    pub(crate) ecn: u8,
    /// Whether every worker must send from the common port, the only one that a router has opened.
    pub(crate) needs_common_port: bool,
}

impl From<SocketAddr> for OuterHeader {
    fn from(peer: SocketAddr) -> OuterHeader {
        OuterHeader { peer, own: None, ecn: 0, needs_common_port: false }
    }
}

/// An empty address, for the kernel to fill.
pub(crate) const fn empty() -> libc::sockaddr_in6 {
    libc::sockaddr_in6 {
        sin6_family: 0,
        sin6_port: 0,
        sin6_flowinfo: 0,
        sin6_addr: libc::in6_addr { s6_addr: [0; 16] },
        sin6_scope_id: 0,
    }
}

/// Returns the address and its length: an IPv4 address uses the first 16 of the 28 bytes.
pub(crate) fn encode(address: SocketAddr) -> (libc::sockaddr_in6, libc::socklen_t) {
    let mut c = empty();
    c.sin6_port = address.port().to_be();
    let len = match address {
        SocketAddr::V6(v6) => {
            c.sin6_family = libc::AF_INET6 as libc::sa_family_t;
            c.sin6_addr.s6_addr = v6.ip().octets();
            c.sin6_scope_id = v6.scope_id();
            size_of::<libc::sockaddr_in6>()
        }
        SocketAddr::V4(v4) => {
            c.sin6_family = libc::AF_INET as libc::sa_family_t;
            // sin_addr of sockaddr_in is where sin6_flowinfo is.
            c.sin6_flowinfo = u32::from_ne_bytes(v4.ip().octets());
            size_of::<libc::sockaddr_in>()
        }
    };
    (c, len as libc::socklen_t)
}

/// This host's source address of datagrams to an address. Sends nothing. None if there is no route.
pub(crate) fn source_to(to: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

/// Converts IPv4-mapped addresses to IPv4. None for any other family.
pub(crate) fn decode(c: &libc::sockaddr_in6) -> Option<SocketAddr> {
    let port = u16::from_be(c.sin6_port);
    match i32::from(c.sin6_family) {
        libc::AF_INET6 => {
            let ip = Ipv6Addr::from(c.sin6_addr.s6_addr);
            Some(match ip.to_ipv4_mapped() {
                Some(v4) => SocketAddrV4::new(v4, port).into(),
                None => SocketAddrV6::new(ip, port, 0, c.sin6_scope_id).into(),
            })
        }
        libc::AF_INET => {
            let ip = Ipv4Addr::from(c.sin6_flowinfo.to_ne_bytes());
            Some(SocketAddrV4::new(ip, port).into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_survive_the_c_structure() {
        for text in ["192.0.2.1:51820", "[2001:db8::1]:51820", "[fe80::1%3]:7"] {
            let address: SocketAddr = text.parse().unwrap();
            assert_eq!(decode(&encode(address).0), Some(address));
        }
    }

    #[test]
    fn the_source_address_is_known_before_anything_is_sent() {
        for text in ["127.0.0.1:9", "[::1]:9"] {
            let to: SocketAddr = text.parse().unwrap();
            assert_eq!(source_to(to), Some(to.ip()));
        }
    }

    #[test]
    fn a_mapped_address_is_seen_as_ipv4() {
        let mapped = encode("[::ffff:192.0.2.1]:5".parse().unwrap()).0;
        assert_eq!(decode(&mapped), Some("192.0.2.1:5".parse().unwrap()));
        assert_eq!(decode(&empty()), None);
    }
}
