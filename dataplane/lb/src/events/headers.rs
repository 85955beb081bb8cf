//! Parsing of the start of a packet. Pure, and safe for any bytes.
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// EtherTypes (IEEE 802) of IPv4, IPv6 and a VLAN's tag.
const V4: [u8; 2] = [0x08, 0x00];
const V6: [u8; 2] = [0x86, 0xdd];
const VLAN: [u8; 2] = [0x81, 0x00];
const TCP: u8 = 6;
const UDP: u8 = 17;
const SCTP: u8 = 132;
/// IPv6's fragment header (RFC 8200, 4.5).
const FRAGMENT: u8 = 44;
/// Length of an IPv4 header without options (RFC 791).
const MIN_IP_HEADER: usize = 20;
/// Length of a header of UDP and of Geneve without options (RFC 768, RFC 8926).
const UDP_HEADER: usize = 8;
const GENEVE_HEADER: usize = 8;

/// The parsed headers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Headers {
    /// Ports are 0 where there are none.
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
    pub(super) protocol: u8,
}

/// Parses the headers; for a packet in Geneve the inner ones. `None` when it is no IP packet.
pub(super) fn headers(start: &[u8], link: bool) -> Option<Headers> {
    let ip = match link {
        false => start,
        true => match start.get(12..14)?.first_chunk()? {
            &V4 | &V6 => start.get(14..)?,
            &VLAN => start.get(18..)?,
            _ => return None,
        },
    };
    let (outer, payload) = internet(ip)?;
    let geneve = outer.protocol == UDP && outer.destination.port() == shoal_maps::GENEVE_PORT;
    let inner = || internet(payload?.get(UDP_HEADER + GENEVE_HEADER..)?);
    Some(if geneve { inner().map_or(outer, |(inner, _)| inner) } else { outer })
}

/// Parses an IP header; returns its payload, too.
fn internet(ip: &[u8]) -> Option<(Headers, Option<&[u8]>)> {
    let (source, destination, protocol, header, first): (IpAddr, IpAddr, u8, usize, bool) =
        match ip.first()? >> 4 {
            4 => {
                let address = |at: usize| Some(Ipv4Addr::from(*ip.get(at..)?.first_chunk::<4>()?));
                let fragment = u16::from_be_bytes(*ip.get(6..)?.first_chunk()?) & 0x1fff;
                let header = usize::from(ip[0] & 0x0f) * 4;
                (address(12)?.into(), address(16)?.into(), *ip.get(9)?, header, fragment == 0)
            }
            6 => {
                let address = |at: usize| Some(Ipv6Addr::from(*ip.get(at..)?.first_chunk::<16>()?));
                let next = *ip.get(6)?;
                // Behind a fragment header the protocol is known, but only the first fragment has
                // ports.
                let (protocol, header, first) = match (next, ip.get(40..48)) {
                    (FRAGMENT, Some(f)) => (f[0], 48, u16::from_be_bytes([f[2], f[3]]) >> 3 == 0),
                    _ => (next, 40, true),
                };
                (address(8)?.into(), address(24)?.into(), protocol, header, first)
            }
            _ => return None,
        };
    let payload = ip.get(header..).filter(|_| first && header >= MIN_IP_HEADER);
    let has_ports = matches!(protocol, TCP | UDP | SCTP);
    let port = |at: usize| {
        let bytes = payload.filter(|_| has_ports)?.get(at..)?.first_chunk()?;
        Some(u16::from_be_bytes(*bytes))
    };
    let source = SocketAddr::new(source, port(0).unwrap_or(0));
    let destination = SocketAddr::new(destination, port(2).unwrap_or(0));
    Some((Headers { source, destination, protocol }, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v4(protocol: u8, payload: &[u8]) -> Vec<u8> {
        let mut ip = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 64, protocol, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2];
        ip.extend(payload);
        ip
    }

    #[test]
    fn of_a_packet_in_geneve_the_inner_one_counts() {
        let mut v6 = vec![0x60, 0, 0, 0, 0, 4, TCP, 64];
        v6.extend(Ipv6Addr::LOCALHOST.octets());
        v6.extend("2001:db8::1".parse::<Ipv6Addr>().unwrap().octets());
        v6.extend([0, 1, 0, 2]);
        let port = shoal_maps::GENEVE_PORT.to_be_bytes();
        let mut payload = vec![0x12, 0x34, port[0], port[1], 0, 0, 0, 0];
        payload.extend([0, 0, 0x86, 0xdd, 0, 0, 7, 0]);
        payload.extend(v6);
        let found = headers(&v4(UDP, &payload), false).unwrap();
        assert_eq!(found.source, "[::1]:1".parse().unwrap());
        assert_eq!(found.destination, "[2001:db8::1]:2".parse().unwrap());
    }

    #[test]
    fn a_packet_behind_a_vlan_tag_is_read() {
        let mut frame = vec![0; 12];
        frame.extend([0x81, 0, 0, 5, 8, 0]);
        frame.extend(v4(1, &[8, 0, 0, 0]));
        let found = headers(&frame, true).unwrap();
        assert_eq!((found.protocol, found.source.port()), (1, 0));
    }

    #[test]
    fn a_header_that_claims_to_be_too_short_has_no_ports() {
        let mut ip = v4(TCP, &[1, 2, 3, 4]);
        ip[0] = 0x44;
        assert_eq!(headers(&ip, false).unwrap().destination, "10.0.0.2:0".parse().unwrap());
    }

    #[test]
    fn a_later_fragment_has_no_ports() {
        let mut ip = v4(TCP, &[1, 2, 3, 4]);
        ip[7] = 9;
        assert_eq!(headers(&ip, false).unwrap().destination, "10.0.0.2:0".parse().unwrap());
    }
}
