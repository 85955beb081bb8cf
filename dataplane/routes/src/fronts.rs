//! What a front, which is a CDN or a load balancer before the proxy, says of a request's visitor.
use crate::Settings;
use http::HeaderMap;
use ipnetwork::IpNetwork;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The visitor whom a front names by something that is no address.
const UNKNOWN: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

impl Settings {
    /// Whether some visitors come by connections that are not their own.
    pub fn has_fronts(&self) -> bool {
        let mut points = self.entry_points.values();
        points.any(|point| !point.trusted.is_empty() || point.proxy_protocol.is_some())
    }
}

/// Those of an entry point's trusted clients that may name a visitor.
#[derive(Clone, Debug, Default)]
pub struct Fronts(Vec<IpNetwork>);

impl Fronts {
    /// Leaves out the prefixes of all addresses. With them every visitor could name another.
    pub fn new(trusted: &[IpNetwork]) -> Fronts {
        Fronts(trusted.iter().copied().filter(|subnet| subnet.prefix() > 0).collect())
    }

    /// Whether this is the address of a front.
    pub fn contain(&self, address: IpAddr) -> bool {
        self.0.iter().any(|subnet| subnet.contains(address))
    }

    /// The visitor of a request from `peer`. Each front appends its own client to `X-Forwarded-For`,
    /// so it is the last entry that is no front. What stands before that may be the visitor's invention.
    pub fn visitor(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        if !self.contain(peer) {
            return peer;
        }
        let lines = headers.get_all("x-forwarded-for").into_iter().rev();
        let mut visitor = peer;
        for entry in lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
            let Some(next) = address(entry) else { return UNKNOWN };
            visitor = next;
            if !self.contain(visitor) {
                break;
            }
        }
        visitor
    }

    /// Whether a list of allowed clients names `peer` as a front, by a range with fronts alone. Users
    /// of Traefik keep out in this way all who do not come through their CDN.
    pub fn is_listed(&self, peer: IpAddr, ranges: &[IpNetwork]) -> bool {
        let has_peer = |subnet: &&IpNetwork| subnet.contains(peer);
        let mut ranges = ranges.iter().filter(has_peer);
        ranges.any(|range| self.0.iter().filter(has_peer).any(|own| own.prefix() <= range.prefix()))
    }
}

/// Some fronts add the port.
fn address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?.trim();
    let with_port = || text.parse::<SocketAddr>().ok().map(|both| both.ip());
    let address = text.trim_matches(['[', ']']).parse().ok().or_else(with_port)?;
    Some(address.to_canonical())
}

/// Whether the headers say that the visitor has used HTTPS. `None`: they do not tell.
pub fn says_https(headers: &HeaderMap) -> Option<bool> {
    let is_secure = |list: &str| {
        let first = list.split(',').next().unwrap_or_default().trim().trim_matches('"');
        ["https", "wss", "on"].iter().any(|word| first.eq_ignore_ascii_case(word))
    };
    let mut said = None;
    for (name, value) in headers {
        let text = || value.to_str().unwrap_or_default();
        match name.as_str() {
            "x-forwarded-proto" => return Some(is_secure(text())),
            "cloudfront-forwarded-proto" | "x-forwarded-scheme" | "x-forwarded-ssl" => {
                said = said.or(Some(is_secure(text())));
            }
            "forwarded" => {
                let mut pairs = text().split([';', ',']).filter_map(|pair| pair.split_once('='));
                let proto = pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case("proto"));
                said = said.or(proto.map(|(_, scheme)| is_secure(scheme)));
            }
            _ => {}
        }
    }
    said
}

/// How a front and the settings do not fit together. The text follows the front's address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Mismatch {
    /// Its word that the visitor has used HTTPS is not believed.
    #[error(
        "says that it has terminated TLS, but is not trusted, so the redirection to HTTPS is a \
         loop; if it is your CDN or load balancer, add it to `shoal http enable --trusted`"
    )]
    Untrusted,
    /// It does not tell the visitor's scheme.
    #[error(
        "is trusted, but sends no X-Forwarded-Proto; if it terminates TLS, the redirection to \
         HTTPS is a loop until it sends that header"
    )]
    NoScheme,
    /// A middleware redirects by the scheme of the connection.
    #[error(
        "has terminated TLS, but a middleware redirects to HTTPS anyway, which is a loop; use \
         redirectScheme instead of redirectRegex"
    )]
    Redirected,
    /// It sends a header that is not expected.
    #[error(
        "sends the PROXY protocol, and is rejected; if it is your load balancer, add it to \
         `shoal http enable --proxy-protocol`"
    )]
    Unlisted,
    /// It lacks the header that is expected.
    #[error(
        "sends no valid header of the PROXY protocol, and is rejected; turn that on there, or \
         take it out of `shoal http enable --proxy-protocol`"
    )]
    NoHeader,
}
