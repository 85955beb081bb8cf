//! Parses addresses as users write them: `ADDRESS` or `INTERFACE`, with `:PORT` or without.
use shoal_links::{HOST_VETH_PEER, HostAddress, Links, is_global_unicast};
use shoal_model::{ControlError, ErrorCode, ErrorKind};
use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

/// Default port of managers (Docker's).
pub(crate) const CONTROL_PORT: u16 = 2377;
/// The overlay's device, and the host's own on the node's networks: no other node reaches their
/// addresses.
const EXCLUDED_DEVICES: [&str; 2] = ["shoal0", HOST_VETH_PEER];
/// The kernel's loopback device.
const LOOPBACK_DEVICE: &str = "lo";

/// The address at which a node listens. The default is any address.
pub(crate) async fn listen(links: &Links, text: &str) -> Result<SocketAddr, ControlError> {
    if text.is_empty() {
        return Ok(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), CONTROL_PORT));
    }
    let (host, port) = split(text)?;
    let ip = match host.parse() {
        Ok(ip) => ip,
        Err(_) => interface_address(links, &host, "listen").await?,
    };
    Ok(SocketAddr::new(ip, port.unwrap_or(CONTROL_PORT)))
}

/// The address to listen on so that other nodes reach `advertised`. Docker's clients ask for 0.0.0.0
/// by default, and mean any address of either family.
pub(crate) fn listen_for(advertised: IpAddr, listen: SocketAddr) -> SocketAddr {
    match listen.ip().is_unspecified() && advertised.is_ipv6() {
        // It accepts IPv4 as well.
        true => SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), listen.port()),
        false => listen,
    }
}

/// The address at which other nodes reach this one: as given, else the listening address, else the
/// host's only address. One that is given need not be the host's: a router may translate it.
pub(crate) async fn advertise(
    links: &Links,
    text: &str,
    listen: SocketAddr,
) -> Result<SocketAddr, ControlError> {
    if text.is_empty() {
        let ip = match listen.ip() {
            ip if !ip.is_unspecified() => ip,
            _ => single_address(links).await?,
        };
        return Ok(SocketAddr::new(ip, listen.port()));
    }
    let (host, port) = split(text)?;
    let ip: IpAddr = match host.parse() {
        Ok(ip) => ip,
        Err(_) => interface_address(links, &host, "advertise").await?,
    };
    if ip.is_unspecified() {
        return Err(invalid(
            "advertise address must be a non-zero IP address or network interface (with optional port number)",
        ));
    }
    if is_of_containers(links, ip).await? {
        let own = links.likely_address(&EXCLUDED_DEVICES).await.map_err(unknown)?;
        let own = own.ok_or_else(|| {
            invalid(format!(
                "{ip} is the gateway of a container network: specify an address of the host"
            ))
        })?;
        tracing::warn!(given = %ip, %own, "no other host reaches a container network's gateway; advertising the host's address");
        return Ok(SocketAddr::new(own, port.unwrap_or(listen.port())));
    }
    // Loopback suits a swarm of one node, which then does not depend on the host's other addresses.
    if !ip.is_loopback() && !is_global_unicast(ip) {
        return Err(invalid(format!(
            "other hosts cannot connect to the advertise address {ip}: choose one that is not \
             link-local, multicast or broadcast"
        )));
    }
    Ok(SocketAddr::new(ip, port.unwrap_or(listen.port())))
}

/// Whether this is the host's address on a network of its containers. Installers that pick the first
/// private address skip Docker's bridges by their names, but do not know Shoal's interface.
async fn is_of_containers(links: &Links, address: IpAddr) -> Result<bool, ControlError> {
    let all = links.node_addresses(&[]).await.map_err(unknown)?;
    let holders: Vec<&HostAddress> = all.iter().filter(|own| own.address == address).collect();
    Ok(!holders.is_empty() && holders.iter().all(|own| own.ifname == HOST_VETH_PEER))
}

/// The address at which other nodes reach the overlay, as given, and its port if one is given.
pub(crate) async fn data_path(
    links: &Links,
    text: &str,
    listen: SocketAddr,
) -> Result<(IpAddr, Option<u16>), ControlError> {
    let (host, port) = split(text)?;
    if host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        return Err(invalid(
            "data path address must be a non-zero IP address or network interface (with optional port number)",
        ));
    }
    Ok((advertise(links, text, listen).await?.ip(), port))
}

/// Whether an interface of this host has the address.
pub(crate) async fn is_own(links: &Links, address: IpAddr) -> Result<bool, ControlError> {
    Ok(address.is_loopback() || all(links).await?.iter().any(|own| own.address == address))
}

/// The host's own address behind `public`, which a router translates: the one that it listens on,
/// else that on its route to the managers or to the router's other side. `None` if the host has
/// `public` itself, or no address at all.
pub(crate) async fn behind(
    links: &Links,
    public: IpAddr,
    listen: SocketAddr,
    managers: &[SocketAddr],
) -> Result<Option<IpAddr>, ControlError> {
    if is_own(links, public).await? {
        return Ok(None);
    }
    let bound = Some(listen.ip()).filter(|ip| is_global_unicast(*ip));
    let routed = || on_route_to(&[managers, &[SocketAddr::new(public, CONTROL_PORT)]].concat());
    match bound.or_else(routed) {
        Some(own) => Ok(Some(own)),
        None => links.likely_address(&EXCLUDED_DEVICES).await.map_err(unknown),
    }
}

/// The interface that `text` names, unless that is an address.
pub(crate) fn interface(text: &str) -> Option<String> {
    split(text).ok().map(|(host, _)| host).filter(|host| host.parse::<IpAddr>().is_err())
}

/// Addresses of the managers to join, given as `HOST[:PORT]`. Host names are resolved.
pub(crate) async fn remotes(texts: &[String]) -> Result<Vec<SocketAddr>, ControlError> {
    let mut managers = Vec::new();
    for text in texts {
        let (host, port) = split(text)?;
        let port = port.unwrap_or(CONTROL_PORT);
        let found = tokio::net::lookup_host((host.as_str(), port)).await;
        managers.extend(found.map_err(|e| unresolved(text, &e))?);
    }
    Ok(managers)
}

/// The DNS names among the addresses of managers, as `NAME:PORT`.
pub(crate) fn names(texts: &[String]) -> Result<Vec<String>, ControlError> {
    let mut names = Vec::new();
    for text in texts {
        let (host, port) = split(text)?;
        // An IPv6 address with a zone does not parse.
        if host.parse::<IpAddr>().is_err() && !host.contains(':') {
            names.push(format!("{host}:{}", port.unwrap_or(CONTROL_PORT)));
        }
    }
    Ok(names)
}

/// This host's address on its route to the first manager that it has a route to, preferably by
/// IPv4, like [`advertise`]. `None` if that manager is on this host.
pub(crate) fn on_route_to(managers: &[SocketAddr]) -> Option<IpAddr> {
    let (v4, v6): (Vec<_>, Vec<_>) = managers.iter().partition(|manager| manager.is_ipv4());
    v4.into_iter().chain(v6).find_map(source_for).filter(|own| !own.is_loopback())
}

/// This host's address on its default route in the family that `own` does not belong to.
pub(crate) fn in_other_family(own: IpAddr) -> Option<IpAddr> {
    // Only a default route covers the ranges for documentation (RFC 3849, RFC 5737).
    let anywhere: IpAddr = match own {
        IpAddr::V4(_) => Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into(),
        IpAddr::V6(_) => Ipv4Addr::new(203, 0, 113, 1).into(),
    };
    source_for(&SocketAddr::new(anywhere, CONTROL_PORT)).filter(|ip| is_global_unicast(*ip))
}

/// This host's address on its route to `to`. `None` without a route.
pub(crate) fn source_for(to: &SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match to.is_ipv4() {
        true => Ipv4Addr::UNSPECIFIED.into(),
        false => Ipv6Addr::UNSPECIFIED.into(),
    };
    // Connecting a UDP socket selects its address, and sends nothing.
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    socket.local_addr().ok().map(|own| own.ip())
}

/// The request is valid, and may succeed later: the name may be new, or the name server may be down.
fn unresolved(text: &str, error: &io::Error) -> ControlError {
    let text = format!(
        "cannot resolve the manager's address {text:?}: {error}; try again, or use its IP address"
    );
    ControlError::new(ErrorKind::Unavailable, text)
}

async fn all(links: &Links) -> Result<Vec<HostAddress>, ControlError> {
    links.node_addresses(&EXCLUDED_DEVICES).await.map_err(unknown)
}

async fn single_address(links: &Links) -> Result<IpAddr, ControlError> {
    let found = links.advertise_address(&EXCLUDED_DEVICES).await;
    found
        .map(|a| a.address)
        .map_err(|e| invalid(e.to_string()).with_code(ErrorCode::NoAdvertiseAddress))
}

async fn interface_address(links: &Links, name: &str, what: &str) -> Result<IpAddr, ControlError> {
    address_on(&all(links).await?, name, what)
}

/// The link's address among those of the host. The loopback device may have one that other hosts
/// reach, as on routed hosts. Without one it stands for 127.0.0.1.
fn address_on(all: &[HostAddress], name: &str, what: &str) -> Result<IpAddr, ControlError> {
    let mut own = all.iter().filter(|a| a.ifname == name).map(|a| a.address);
    let loopback = (name == LOOPBACK_DEVICE).then_some(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let first = own.next().or(loopback).ok_or_else(|| {
        invalid(format!("could not parse {what} address: {name:?} is neither an IP address nor an interface of this host with one"))
    })?;
    match own.find(|a| a.is_ipv4() == first.is_ipv4()) {
        None => Ok(first),
        Some(second) => Err(invalid(format!(
            "interface {name} has more than one IP address ({first} and {second}): specify one with --{what}-addr"
        ))),
    }
}

/// Splits `host:port`, `[v6]:port`, `host` or a bare IPv6 address.
fn split(text: &str) -> Result<(String, Option<u16>), ControlError> {
    if text.parse::<IpAddr>().is_ok() {
        return Ok((text.to_owned(), None));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, Some(port)),
        None => (text, None),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let port = port.map(str::parse::<u16>).transpose();
    match port {
        Ok(port) if !host.is_empty() && port != Some(0) => Ok((host.to_owned(), port)),
        _ => Err(invalid(format!(
            "{text:?} is not an address: expected ADDRESS[:PORT], port 1 to 65535"
        ))),
    }
}

fn invalid(message: impl Into<String>) -> ControlError {
    ControlError::new(ErrorKind::InvalidArgument, message)
}

fn unknown(error: impl std::fmt::Display) -> ControlError {
    ControlError::new(ErrorKind::Unknown, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_split_with_and_without_port() {
        let host = |t: &str| split(t).unwrap();
        assert_eq!(host("192.0.2.1"), ("192.0.2.1".into(), None));
        assert_eq!(host("192.0.2.1:99"), ("192.0.2.1".into(), Some(99)));
        assert_eq!(host("[2001:db8::1]:99"), ("2001:db8::1".into(), Some(99)));
        assert_eq!(host("2001:db8::1"), ("2001:db8::1".into(), None));
        assert_eq!(host("eth0:2377"), ("eth0".into(), Some(2377)));
    }

    #[test]
    fn a_node_with_an_ipv6_address_listens_on_it_by_default() {
        let listen = |advertised: &str, listen: &str| {
            listen_for(advertised.parse().unwrap(), listen.parse().unwrap()).to_string()
        };
        assert_eq!(listen("2001:db8::1", "0.0.0.0:99"), "[::]:99");
        assert_eq!(listen("2001:db8::1", "[2001:db8::2]:99"), "[2001:db8::2]:99");
        assert_eq!(listen("192.0.2.1", "0.0.0.0:99"), "0.0.0.0:99");
    }

    #[test]
    fn an_interface_stands_for_its_address() {
        let on = |ifname: &str, address: &str| HostAddress {
            address: address.parse().unwrap(),
            ifname: ifname.into(),
            ifindex: 1,
            device: true,
            up: true,
        };
        let found = |all: &[HostAddress], name: &str| {
            address_on(all, name, "listen").map(|a| a.to_string()).map_err(|e| e.message)
        };
        let all = [on("eth0", "192.0.2.1"), on("eth0", "2001:db8::1")];
        assert_eq!(found(&all, "eth0").unwrap(), "192.0.2.1");
        assert_eq!(found(&all, "lo").unwrap(), "127.0.0.1");
        assert_eq!(found(&[on("lo", "192.0.2.2")], "lo").unwrap(), "192.0.2.2");
        assert!(found(&all, "eth1").unwrap_err().contains("\"eth1\" is neither"));
        let two = [on("eth0", "192.0.2.1"), on("eth0", "192.0.2.2")];
        assert!(found(&two, "eth0").unwrap_err().contains("more than one IP address"));
    }

    #[test]
    fn a_name_that_is_not_resolved_yet_is_unavailable() {
        let refused = unresolved("manager-1:2377", &io::Error::other("no answer"));
        assert_eq!(refused.kind, ErrorKind::Unavailable);
        assert!(refused.message.contains("\"manager-1:2377\": no answer"), "{}", refused.message);
    }

    #[test]
    fn a_manager_on_this_host_shows_no_address_for_others() {
        let local: SocketAddr = "127.0.0.1:2377".parse().unwrap();
        assert_eq!(on_route_to(&[local]), None);
        assert_eq!(on_route_to(&[]), None);
    }

    #[test]
    fn a_bad_port_is_named() {
        for bad in ["192.0.2.1:0", "192.0.2.1:x", ":5", "h:70000"] {
            assert!(split(bad).unwrap_err().message.contains(bad), "{bad}");
        }
    }

    #[test]
    fn only_names_are_looked_up_again() {
        let given = ["192.0.2.1:2377", "::1", "[fe80::1%2]:2377", "home.test", "vps.test:4000"];
        assert_eq!(names(&given.map(String::from)).unwrap(), ["home.test:2377", "vps.test:4000"]);
    }
}
