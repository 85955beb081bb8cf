//! The headers that a proxy removes and adds.
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Version, header::*, request::Parts};
use shoal_routes::ClientAddress;
use std::net::IpAddr;

pub(crate) const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub(crate) const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub(crate) const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub(crate) const METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
pub(crate) const URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
pub(crate) const PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const NODE: HeaderName = HeaderName::from_static("x-forwarded-server");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Text as a header's value. Unlike `parse`, this accepts UTF-8, as HTTP does.
pub(crate) fn value(text: &str) -> Result<HeaderValue, InvalidHeaderValue> {
    HeaderValue::from_bytes(text.as_bytes())
}

/// The headers that only a trusted client may send.
const FORWARDING: [&str; 14] = [
    "forwarded",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-tls-client-cert",
    "x-forwarded-tls-client-cert-info",
    "x-forwarded-uri",
    "x-real-ip",
    "x-scheme",
];

/// Whether CGI and its heirs make one variable of both names.
pub(crate) fn is_alike(one: &str, other: &str) -> bool {
    let plain = |byte| if byte == b'_' { b'-' } else { byte };
    one.len() == other.len() && one.bytes().map(plain).eq(other.bytes().map(plain))
}

pub(crate) fn is_forwarding(name: &str) -> bool {
    name.starts_with(['x', 'f']) && FORWARDING.iter().any(|known| is_alike(known, name))
}

/// RFC 9110, 7.6.1. `Trailer` stays, since trailers are passed on.
fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "http2-settings"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "transfer-encoding"
            | "upgrade"
    )
}

pub(crate) fn remove_where(headers: &mut HeaderMap, goes: impl Fn(&str) -> bool) {
    let names: Vec<_> = headers.keys().filter(|name| goes(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// The entries of a header that is a list.
pub(crate) fn list(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let entries =
        headers.get_all(name).into_iter().flat_map(|v| v.as_bytes().split(|b| *b == b','));
    entries.map(|entry| str::from_utf8(entry).unwrap_or_default().trim())
}

fn lists(headers: &HeaderMap, name: HeaderName, entry: &str) -> bool {
    headers.get_all(name).iter().any(|value| has_entry(value.as_bytes(), entry))
}

pub(crate) fn has_entry(list: &[u8], entry: &str) -> bool {
    list.split(|byte| *byte == b',').any(|e| e.trim_ascii().eq_ignore_ascii_case(entry.as_bytes()))
}

pub(crate) fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Removes what concerns only one connection. `false`: the message has a transfer coding that the
/// next receiver might read in another way.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) -> bool {
    let mut special = headers.iter().filter(|(name, _)| is_hop_by_hop(name.as_str()));
    match (special.next(), special.next()) {
        (None, _) => return true,
        // Most messages have no more than this.
        (Some((name, value)), None) if name == CONNECTION && value == "keep-alive" => {
            return headers.remove(CONNECTION).is_some();
        }
        _ => {}
    }
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    match (codings.next(), codings.next()) {
        (None, _) => {}
        (Some(only), None) if only.as_bytes().eq_ignore_ascii_case(b"chunked") => {
            headers.remove(CONTENT_LENGTH);
        }
        _ => return false,
    }
    let named = list(headers, CONNECTION).filter(|name| !name.eq_ignore_ascii_case("keep-alive"));
    let named: Vec<HeaderName> = named.filter_map(|name| name.parse().ok()).collect();
    // A client cannot have those removed that a proxy before this one has set.
    for name in named.iter().filter(|name| **name != HOST && !is_forwarding(name.as_str())) {
        headers.remove(name);
    }
    while let Some(name) = headers.keys().find(|name| is_hop_by_hop(name.as_str())).cloned() {
        headers.remove(name);
    }
    true
}

/// Splits `HOST[:PORT]`. `None` if it is anything else.
pub(crate) fn split_host(text: &str) -> Option<(&str, &str)> {
    let (host, port) = match text.rsplit_once(':') {
        Some(both) if !text.ends_with(']') => both,
        _ => (text, ""),
    };
    let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._~".contains(&b)),
    };
    (is_valid && port.bytes().all(|byte| byte.is_ascii_digit())).then_some((host, port))
}

/// The connection on which a request has come.
pub(crate) struct Origin<'a> {
    pub(crate) address: &'a HeaderValue,
    pub(crate) node: &'a HeaderValue,
    pub(crate) is_tls: bool,
    pub(crate) is_trusted: bool,
}

/// Gives a request one meaning: one `Host`, no headers of the connection, none that are forged.
/// Returns the protocol to which it asks to switch.
pub(crate) fn admit(
    request: &mut Parts,
    origin: &Origin<'_>,
) -> Result<Option<HeaderValue>, StatusCode> {
    let (headers, bad) = (&mut request.headers, StatusCode::BAD_REQUEST);
    let mut hosts = headers.get_all(HOST).iter();
    let host = match (request.uri.authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => return Err(bad),
        (Some(authority), ..) => authority.as_str().try_into().map_err(|_| bad)?,
        (None, Some(host), _) => host.clone(),
        (None, None, _) if request.version == Version::HTTP_10 => HeaderValue::from_static(""),
        (None, None, _) => return Err(bad),
    };
    let (_, port) = host.to_str().ok().and_then(split_host).ok_or(bad)?;
    let port = if port.is_empty() { None } else { Some(port.try_into().map_err(|_| bad)?) };

    let mut upgrade = None;
    let is_special = |name: &str| is_hop_by_hop(name) || is_forwarding(name);
    if headers.keys().any(|name| is_special(name.as_str())) {
        upgrade = end_hop(headers, request.version)?;
        remove_where(headers, |name| {
            is_forwarding(name) && (!origin.is_trusted || name.contains('_'))
        });
    }
    if request.version == Version::HTTP_2 && headers.get_all(COOKIE).iter().nth(1).is_some() {
        // RFC 9113, 8.2.3.
        let crumbs: Vec<_> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        headers.insert(COOKIE, crumbs.join(&b"; "[..]).try_into().map_err(|_| bad)?);
    }

    headers.try_reserve(7).map_err(|_| bad)?;
    let is_websocket =
        upgrade.as_ref().is_some_and(|u| u.as_bytes().eq_ignore_ascii_case(b"websocket"));
    let proto = match (is_websocket, origin.is_tls) {
        (true, true) => const { HeaderValue::from_static("wss") },
        (true, false) => const { HeaderValue::from_static("ws") },
        (false, true) => const { HeaderValue::from_static("https") },
        (false, false) => const { HeaderValue::from_static("http") },
    };
    let proto = headers.entry(PROTO).or_insert(proto);
    let port = port.unwrap_or(if origin.is_tls || *proto == "https" || *proto == "wss" {
        const { HeaderValue::from_static("443") }
    } else {
        const { HeaderValue::from_static("80") }
    });
    headers.entry(PORT).or_insert(port);
    headers.entry(REAL_IP).or_insert_with(|| origin.address.clone());
    if !host.is_empty() {
        headers.entry(FORWARDED_HOST).or_insert_with(|| host.clone());
    }
    headers.insert(NODE, origin.node.clone());
    headers.insert(HOST, host);
    Ok(upgrade)
}

/// The same for a request between services, which keeps all that is not of the connection.
pub(crate) fn admit_from_caller(request: &mut Parts) -> Result<Option<HeaderValue>, StatusCode> {
    let (headers, bad) = (&mut request.headers, StatusCode::BAD_REQUEST);
    let (mut hosts, mut has_special) = (0, false);
    for (name, _) in headers.iter() {
        hosts += usize::from(name == HOST);
        has_special |= is_hop_by_hop(name.as_str());
    }
    if hosts > 1 {
        return Err(bad);
    }
    if let Some(authority) = request.uri.authority() {
        headers.insert(HOST, authority.as_str().try_into().map_err(|_| bad)?);
    }
    if has_special { end_hop(headers, request.version) } else { Ok(None) }
}

/// Removes a request's headers of the connection. Returns the protocol to which it asks to switch.
fn end_hop(headers: &mut HeaderMap, version: Version) -> Result<Option<HeaderValue>, StatusCode> {
    let mut upgrade = None;
    if version == Version::HTTP_11 && lists(headers, CONNECTION, "upgrade") {
        // After a switch to HTTP/2 further requests would reach the task past all routers.
        let is_http = |name: &str| {
            let name = name.to_ascii_lowercase();
            ["h2", "http/", "tls"].iter().any(|start| name.starts_with(start))
        };
        upgrade = headers.get(UPGRADE).filter(|_| !list(headers, UPGRADE).any(is_http)).cloned();
    }
    let takes_trailers = lists(headers, TE, "trailers");
    if !remove_hop_by_hop(headers) {
        return Err(StatusCode::NOT_IMPLEMENTED);
    }
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    Ok(upgrade)
}

/// Adds the client to `X-Forwarded-For`.
pub(crate) fn add_client(headers: &mut HeaderMap, address: &HeaderValue) {
    match headers.entry(FOR) {
        Entry::Vacant(entry) => drop(entry.insert(address.clone())),
        Entry::Occupied(mut entry) => {
            let all: Vec<_> = entry.iter().chain([address]).map(HeaderValue::as_bytes).collect();
            let joined = all.join(&b", "[..]).try_into();
            entry.insert(joined.unwrap_or_else(|_| address.clone()));
        }
    }
}

pub(crate) fn set_real_ip(headers: &mut HeaderMap, address: IpAddr) {
    headers.insert(REAL_IP, address.to_string().try_into().expect("an address is visible text"));
}

/// The address that counts as the client's. `None`: `X-Forwarded-For` has no such entry.
pub(crate) fn client(headers: &HeaderMap, who: &ClientAddress, peer: IpAddr) -> Option<IpAddr> {
    let from_right = || {
        let all = list(headers, FOR).map(|text| Some(text.parse::<IpAddr>().ok()?.to_canonical()));
        all.collect::<Vec<_>>().into_iter().rev()
    };
    match who {
        ClientAddress::Peer => Some(peer.to_canonical()),
        ClientAddress::Forwarded(others) => from_right().nth(*others)?,
        ClientAddress::ForwardedExcept(proxies) => from_right()
            .find(|entry| !entry.is_some_and(|a| proxies.iter().any(|own| own.contains(a))))?,
    }
}

/// Whether the client waits for a sign before it sends its body.
pub(crate) fn expects_continue(headers: &HeaderMap) -> bool {
    lists(headers, EXPECT, "100-continue")
}

/// Whether `Authorization` or `WWW-Authenticate` has a scheme by which servers log in a connection.
pub(crate) fn has_connection_login(headers: &HeaderMap, name: HeaderName) -> bool {
    let is_login = |entry: &[u8]| {
        ["ntlm", "nego", "kerberos"].iter().any(|scheme| {
            let start = entry.trim_ascii_start().get(..scheme.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(scheme.as_bytes()))
        })
    };
    headers.get_all(name).iter().map(HeaderValue::as_bytes).any(|value| {
        is_login(value) || memchr::memchr_iter(b',', value).any(|at| is_login(&value[at + 1..]))
    })
}

/// Names the scheme of the page in place of that of its WebSocket, which fails checks of the origin.
pub(crate) fn use_scheme_of_page(headers: &mut HeaderMap) {
    let scheme = match text(headers, PROTO) {
        "wss" => "https",
        "ws" => "http",
        _ => return,
    };
    headers.insert(PROTO, HeaderValue::from_static(scheme));
}

/// The headers that the proxy sets on the way through a route, whatever the client has sent.
pub(crate) static SET_BY_PROXY: [HeaderName; 9] =
    [FOR, PROTO, FORWARDED_HOST, PORT, METHOD, URI, PREFIX, NODE, REAL_IP];

/// The name in a value of `Set-Cookie`.
pub(crate) fn cookie_name(value: &HeaderValue) -> &[u8] {
    value.as_bytes().split(|byte| *byte == b'=').next().unwrap_or_default().trim_ascii()
}

/// Adds values of `Set-Cookie` to a response, in place of its own for the same names.
pub(crate) fn set_cookies(headers: &mut HeaderMap, cookies: Vec<HeaderValue>) {
    if cookies.is_empty() {
        return;
    }
    let stays = |own: &&HeaderValue| cookies.iter().all(|new| cookie_name(new) != cookie_name(own));
    let kept: Vec<_> = headers.get_all(SET_COOKIE).iter().filter(stays).cloned().collect();
    headers.remove(SET_COOKIE);
    for cookie in kept.into_iter().chain(cookies) {
        headers.append(SET_COOKIE, cookie);
    }
}

pub(crate) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    let all = headers.get_all(COOKIE).into_iter().flat_map(|v| v.as_bytes().split(|b| *b == b';'));
    all.map(<[u8]>::trim_ascii).find_map(|c| c.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sorted headers after [`admit`] and [`add_client`], and the protocol to switch to.
    fn admitted(lines: &[&str], is_trusted: bool) -> Result<(Vec<String>, bool), StatusCode> {
        let pairs = lines.iter().map(|line| line.split_once(": ").unwrap());
        let request = pairs.fold(http::Request::get("/"), |r, (name, value)| r.header(name, value));
        let (mut request, ()) = request.body(()).unwrap().into_parts();
        let (address, node) = (&"192.0.2.1".parse().unwrap(), &"n1".parse().unwrap());
        let upgrade = admit(&mut request, &Origin { address, node, is_tls: false, is_trusted })?;
        add_client(&mut request.headers, address);
        let all = request.headers.iter().map(|(n, v)| format!("{n}: {}", v.to_str().unwrap()));
        let mut all: Vec<_> = all.collect();
        all.sort();
        Ok((all, upgrade.is_some()))
    }

    const FORGED: [&str; 8] = [
        "host: a.test",
        "connection: x-secret, X-Forwarded-For, host",
        "x-secret: 1",
        "x-forwarded-for: 10.0.0.1",
        "x-forwarded-for: 10.0.0.2",
        "x_forwarded-for: 10.0.0.3",
        "x-forwarded-proto: https",
        "forwarded: for=10.0.0.4",
    ];

    #[test]
    fn forged_forwarding_headers_are_replaced() {
        let expected = [
            "host: a.test",
            "x-forwarded-for: 192.0.2.1",
            "x-forwarded-host: a.test",
            "x-forwarded-port: 80",
            "x-forwarded-proto: http",
            "x-forwarded-server: n1",
            "x-real-ip: 192.0.2.1",
        ];
        assert_eq!(admitted(&FORGED, false).unwrap().0, expected);
    }

    #[test]
    fn those_of_a_trusted_client_are_kept_in_their_usual_spelling() {
        let expected = [
            "forwarded: for=10.0.0.4",
            "host: a.test",
            "x-forwarded-for: 10.0.0.1, 10.0.0.2, 192.0.2.1",
            "x-forwarded-host: a.test",
            "x-forwarded-port: 443",
            "x-forwarded-proto: https",
            "x-forwarded-server: n1",
            "x-real-ip: 192.0.2.1",
        ];
        assert_eq!(admitted(&FORGED, true).unwrap().0, expected);
    }

    #[test]
    fn a_host_with_two_readings_is_refused() {
        for host in ["a.test:80@b.test", "a.test:b.test", "a.test/x", "a b", "[::1", "a:1:2"] {
            assert!(admitted(&[&format!("host: {host}")], false).is_err(), "{host}");
        }
        assert!(admitted(&["host: a", "host: a"], false).is_err() && admitted(&[], false).is_err());
        assert_eq!(split_host("[::1]:8"), Some(("[::1]", "8")));
        assert_eq!(split_host("[::1]"), Some(("[::1]", "")));
    }

    #[test]
    fn no_switch_to_another_http_is_passed_on() {
        for (protocol, passes) in [("websocket", true), ("H2C", false), ("foo, h2c", false)] {
            let lines = ["host: a", "connection: Upgrade", &format!("upgrade: {protocol}")];
            assert_eq!(admitted(&lines, false).unwrap().1, passes, "{protocol}");
        }
    }
}
