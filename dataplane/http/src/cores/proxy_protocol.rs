//! The header by which a load balancer names its client: HAProxy's `proxy-protocol.txt`, 2.1 and 2.2.
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

const TEXT: &[u8] = b"PROXY ";
const BINARY: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// Bytes of a header of version 1. One of version 2 has a length of 16 bits.
const MAX_TEXT: usize = 107;
/// Version 2, with the command for the balancer's own connections, and with that for its clients'.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;
/// The type of the field whose lowest bit says that the client has used TLS.
const SSL: u8 = 0x20;

/// The two ends of a client's connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ends {
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Header {
    /// Its bytes.
    pub(crate) length: usize,
    /// `None`: the connection is the balancer's own, such as a health check.
    pub(crate) ends: Option<Ends>,
    pub(crate) has_ended_tls: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Unread {
    Incomplete,
    Invalid,
}

pub(crate) fn begins(bytes: &[u8]) -> bool {
    bytes.starts_with(TEXT) || bytes.starts_with(BINARY)
}

/// Reads the header at the start of a connection.
pub(crate) fn read(bytes: &[u8]) -> Result<Header, Unread> {
    if let Some(rest) = bytes.strip_prefix(BINARY) {
        let [command, family, high, low, rest @ ..] = rest else { return Err(Unread::Incomplete) };
        let body =
            rest.get(..u16::from_be_bytes([*high, *low]).into()).ok_or(Unread::Incomplete)?;
        return binary(*command, *family, body).ok_or(Unread::Invalid);
    }
    match bytes.iter().take(MAX_TEXT).position(|byte| *byte == b'\n') {
        _ if TEXT.starts_with(bytes) || BINARY.starts_with(bytes) => Err(Unread::Incomplete),
        Some(end) => text(&bytes[..=end]).ok_or(Unread::Invalid),
        None if bytes.starts_with(TEXT) && bytes.len() < MAX_TEXT => Err(Unread::Incomplete),
        None => Err(Unread::Invalid),
    }
}

fn text(line: &[u8]) -> Option<Header> {
    let words = str::from_utf8(line.strip_prefix(TEXT)?.strip_suffix(b"\r\n")?).ok()?.split(' ');
    let ends = match Vec::from_iter(words)[..] {
        ["UNKNOWN", ..] => None,
        [family @ ("TCP4" | "TCP6"), source, destination, from, to] => {
            let end = |address: &str, port: &str| {
                let address = address.parse::<IpAddr>().ok()?;
                let port = port.parse().ok().filter(|_| address.is_ipv4() == (family == "TCP4"))?;
                Some(SocketAddr::new(address.to_canonical(), port))
            };
            Some(Ends { source: end(source, from)?, destination: end(destination, to)? })
        }
        _ => return None,
    };
    Some(Header { length: line.len(), ends, has_ended_tls: false })
}

fn binary(command: u8, family: u8, body: &[u8]) -> Option<Header> {
    let length = BINARY.len() + 4 + body.len();
    let (ends, mut fields) = match (command, family) {
        (PROXY, TCP4) => binary_ends::<4>(body)?,
        (PROXY, TCP6) => binary_ends::<16>(body)?,
        // The others are an unknown family and Unix's sockets.
        (LOCAL, _) | (PROXY, 0x00 | 0x31) => {
            return Some(Header { length, ends: None, has_ended_tls: false });
        }
        _ => return None,
    };
    let mut has_ended_tls = false;
    while let [kind, high, low, rest @ ..] = fields {
        let value;
        (value, fields) = rest.split_at_checked(u16::from_be_bytes([*high, *low]).into())?;
        has_ended_tls |= *kind == SSL && value.first().is_some_and(|flags| flags & 1 == 1);
    }
    Some(Header { length, ends: Some(ends), has_ended_tls })
}

/// Also returns what follows them.
fn binary_ends<const N: usize>(body: &[u8]) -> Option<(Ends, &[u8])>
where
    IpAddr: From<[u8; N]>,
{
    let (source, rest) = body.split_first_chunk::<N>()?;
    let (destination, rest) = rest.split_first_chunk::<N>()?;
    let (from, rest) = rest.split_first_chunk()?;
    let (to, rest) = rest.split_first_chunk()?;
    let end = |at, port| SocketAddr::new(IpAddr::from(at).to_canonical(), u16::from_be_bytes(port));
    Some((Ends { source: end(*source, *from), destination: end(*destination, *to) }, rest))
}

/// The header of version 1, or else of version 2.
pub(crate) fn write(version: u8, Ends { source, destination }: Ends) -> Vec<u8> {
    let long = |address: IpAddr| match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    let [one, other]: [Ipv6Addr; 2] = [source.ip(), destination.ip()].map(long);
    let (from, to) = (source.port(), destination.port());
    let (family, addresses) = match (version, one.to_ipv4_mapped().zip(other.to_ipv4_mapped())) {
        (1, Some((one, other))) => {
            return format!("PROXY TCP4 {one} {other} {from} {to}\r\n").into();
        }
        (1, None) => return format!("PROXY TCP6 {one} {other} {from} {to}\r\n").into(),
        (_, Some((one, other))) => (TCP4, [one.octets(), other.octets()].concat()),
        (_, None) => (TCP6, [one.octets(), other.octets()].concat()),
    };
    let start = [PROXY, family, 0, addresses.len() as u8 + 4];
    [BINARY, &start, &addresses, &from.to_be_bytes(), &to.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, sample::Index, test_runner::RngSeed};

    #[test]
    fn a_health_check_names_nobody_and_all_else_is_invalid() {
        let binary = |rest: &[u8]| [BINARY, rest].concat();
        for own in [b"PROXY UNKNOWN ::1\r\n".to_vec(), binary(b"\x20\x11\0\x01x")] {
            assert_eq!(
                read(&own),
                Ok(Header { length: own.len(), ends: None, has_ended_tls: false })
            );
        }
        for wrong in [
            &b"G"[..],
            b"PROXY TCP4 ::1 ::1 1 2\r\n",
            b"PROXY TCP4 10.0.0.1 10.0.0.2 1 65536\r\n",
            b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\n",
            &TEXT.repeat(18),
            &binary(b"\x21\x11\0\x01x"),
            &binary(b"\x31\0\0\0"),
            &binary(b"\x21\x11\0\x0faaaabbbbccdd\x20\0\x09"),
        ] {
            assert_eq!(read(wrong), Err(Unread::Invalid), "{}", wrong.escape_ascii());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_header_is_read_as_it_was_written_and_never_beyond_its_end(
            version in 1..=2u8,
            both in any::<[(IpAddr, u16); 2]>(),
            (place, byte) in any::<(Index, u8)>(),
        ) {
            let [source, destination] = both.map(|(at, port)| (at.to_canonical(), port).into());
            let ends = Ends { source, destination };
            let mut bytes = write(version, ends);
            let (length, place) = (bytes.len(), place.index(bytes.len()));
            bytes.extend(b"GET\r\n");
            prop_assert_eq!(read(&bytes), Ok(Header { length, ends: Some(ends), has_ended_tls: false }));
            prop_assert_eq!(read(&bytes[..place]), Err(Unread::Incomplete));
            bytes[place] = byte;
            prop_assert!(read(&bytes).map_or(0, |header| header.length) <= bytes.len());
        }
    }
}
