//! The answers of plugins, and their checks. An error says what is wrong with one. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::Deserialize;
use shoal_links::VETH_PREFIX;

use super::requests::GATEWAY;
use super::settings::Joined;
use crate::own_networks::options::is_ifname;

/// Maximum number of routes of one endpoint.
const MAX_ROUTES: usize = 256;
/// Maximum length of a pool's id, bytes. It is stored with each address.
const MAX_POOL_ID: usize = 1_024;
/// `RouteType` of a route through a next hop, and of one on the link.
const NEXT_HOP: i64 = 0;
const CONNECTED: i64 = 1;

/// Of a call that returns nothing.
#[derive(Deserialize)]
pub(super) struct Done {}

/// Of the calls by which a plugin describes itself. Each has some of the fields.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Description {
    pub(super) implements: Vec<String>,
    pub(super) scope: String,
    #[serde(rename = "gwallocchecker")]
    pub(super) checks_gateways: bool,
    #[serde(rename = "skipipv4")]
    pub(super) skips_v4: bool,
    #[serde(rename = "skipipv6")]
    pub(super) skips_v6: bool,
    #[serde(rename = "requiresmacaddress")]
    pub(super) requires_mac: bool,
    #[serde(rename = "requiresrequestreplay")]
    pub(super) requires_replay: bool,
    #[serde(rename = "localdefaultaddressspace")]
    pub(super) address_space: String,
}

/// Of `RequestPool`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Pool {
    poolid: String,
    pool: String,
    data: BTreeMap<String, String>,
}

impl Pool {
    pub(super) fn id(&self) -> Result<&str, String> {
        match self.poolid.len() {
            1..=MAX_POOL_ID => Ok(&self.poolid),
            _ => Err(format!("PoolID must have 1 to {MAX_POOL_ID} bytes")),
        }
    }

    /// The subnet, and the gateway if the plugin names one. `asked` has no prefix if any will do.
    pub(super) fn read(&self, asked: IpNetwork) -> Result<(IpNetwork, Option<IpAddr>), String> {
        let pool = with_prefix("Pool", &self.pool, asked.is_ipv6())?;
        let pool = whole(pool);
        if pool.prefix() == 0 || asked.prefix() > 0 && pool != asked {
            return Err(format!("Pool {pool} is not the subnet that was asked for"));
        }
        let gateway = self.data.get(GATEWAY).map(|text| inside("the gateway", text, pool));
        Ok((pool, gateway.transpose()?.map(|gateway| gateway.ip())))
    }
}

/// Of `RequestAddress`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Address {
    address: String,
}

impl Address {
    /// The address that the plugin has given away, whether it can be used or not.
    pub(super) fn given(&self) -> Option<IpAddr> {
        self.address.split('/').next()?.parse().ok()
    }

    pub(super) fn read(&self, pool: IpNetwork, asked: Option<IpAddr>) -> Result<IpNetwork, String> {
        let address = inside("Address", &self.address, pool)?;
        match asked.filter(|asked| *asked != address.ip()) {
            Some(asked) => Err(format!("Address is {}, and {asked} was asked for", address.ip())),
            None => Ok(address),
        }
    }
}

/// A container's addresses on a network, as far as they are known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Interface {
    /// Of IPv4 and of IPv6, each with the prefix of its subnet.
    pub(super) addresses: [Option<IpNetwork>; 2],
    pub(super) mac: Option<[u8; 6]>,
}

/// Of `CreateEndpoint`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Endpoint {
    interface: GivenInterface,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GivenInterface {
    address: String,
    addressipv6: String,
    macaddress: String,
}

impl Endpoint {
    /// Completes the interface that the plugin was sent. It may repeat values, but not change them.
    pub(super) fn read(&self, sent: Interface) -> Result<Interface, String> {
        fn either<T: PartialEq>(
            field: &str,
            sent: Option<T>,
            text: &str,
            read: impl FnOnce() -> Result<T, String>,
        ) -> Result<Option<T>, String> {
            match (sent, (!text.is_empty()).then(read).transpose()?) {
                (Some(sent), Some(given)) if sent != given => {
                    Err(format!("{field} {text} is not the one that the endpoint has"))
                }
                (sent, given) => Ok(sent.or(given)),
            }
        }
        let GivenInterface { address, addressipv6, macaddress } = &self.interface;
        let one = |field, text: &str, v6: bool| {
            either(field, sent.addresses[usize::from(v6)], text, || of_host(field, text, v6))
        };
        let addresses = [one("Address", address, false)?, one("AddressIPv6", addressipv6, true)?];
        if addresses[0].is_none() {
            return Err("it has no Address, and a container needs an IPv4 address".to_owned());
        }
        let mac = either("MacAddress", sent.mac, macaddress, || mac(macaddress))?;
        Ok(Interface { addresses, mac })
    }
}

/// Of `Join`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Join {
    interfacename: InterfaceName,
    gateway: String,
    gatewayipv6: String,
    staticroutes: Vec<Route>,
    /// Whether the container is meant to have no gateway if the answer names none.
    #[serde(rename = "disablegatewayservice")]
    pub(super) wants_no_gateway: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct InterfaceName {
    srcname: String,
    dstprefix: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Route {
    destination: String,
    routetype: i64,
    nexthop: String,
}

impl Join {
    pub(super) fn read(&self, endpoint: &str, mac: Option<[u8; 6]>) -> Result<Joined, String> {
        let InterfaceName { srcname, dstprefix } = &self.interfacename;
        let is_own = ["shoal", VETH_PREFIX].iter().any(|own| srcname.starts_with(own));
        if !is_ifname(srcname) || is_own {
            return Err(format!(
                "SrcName {srcname:?} is not an interface that a container can have"
            ));
        }
        if !is_ifname(&format!("{dstprefix}00")) {
            return Err(format!("DstPrefix {dstprefix:?} cannot begin the name of an interface"));
        }
        if self.staticroutes.len() > MAX_ROUTES {
            return Err(format!("it has more than {MAX_ROUTES} StaticRoutes"));
        }
        let gateway = |field, text: &str, v6| (!text.is_empty()).then(|| hop(field, text, v6));
        Ok(Joined {
            endpoint: endpoint.to_owned(),
            host_ifname: srcname.clone(),
            prefix: if dstprefix.is_empty() { "eth" } else { dstprefix }.to_owned(),
            mac,
            gateways: [
                gateway("Gateway", &self.gateway, false).transpose()?,
                gateway("GatewayIPv6", &self.gatewayipv6, true).transpose()?,
            ],
            routes: self.staticroutes.iter().map(Route::read).collect::<Result<_, _>>()?,
        })
    }
}

impl Route {
    fn read(&self) -> Result<(IpNetwork, Option<IpAddr>), String> {
        let to = with_prefix("Destination", &self.destination, self.destination.contains(':'))?;
        match self.routetype {
            NEXT_HOP => Ok((whole(to), Some(hop("NextHop", &self.nexthop, to.is_ipv6())?))),
            CONNECTED => Ok((whole(to), None)),
            other => Err(format!("RouteType {other} is neither 0 nor 1")),
        }
    }
}

/// The subnet that an address with a prefix is in.
pub(super) fn whole(address: IpNetwork) -> IpNetwork {
    IpNetwork::new(address.network(), address.prefix()).unwrap_or(address)
}

fn family(v6: bool) -> &'static str {
    if v6 { "IPv6" } else { "IPv4" }
}

fn with_prefix(field: &str, text: &str, v6: bool) -> Result<IpNetwork, String> {
    let read = text.parse::<IpNetwork>().ok().filter(|it| text.contains('/') && it.is_ipv6() == v6);
    read.ok_or_else(|| {
        format!("{field} {text:?} is not a valid {} address with a prefix", family(v6))
    })
}

fn is_of_host(address: IpAddr) -> bool {
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast())
}

fn of_host(field: &str, text: &str, v6: bool) -> Result<IpNetwork, String> {
    let address = with_prefix(field, text, v6)?;
    match is_of_host(address.ip()) && address.prefix() > 0 {
        true => Ok(address),
        false => Err(format!("{field} {text} is not an address that an interface can have")),
    }
}

fn inside(field: &str, text: &str, pool: IpNetwork) -> Result<IpNetwork, String> {
    let address = of_host(field, text, pool.is_ipv6())?;
    match pool.contains(address.ip()) {
        true => Ok(address),
        false => Err(format!("{field} {text} is not in the pool {pool}")),
    }
}

fn hop(field: &str, text: &str, v6: bool) -> Result<IpAddr, String> {
    let read = text.parse::<IpAddr>().ok().filter(|it| it.is_ipv6() == v6 && is_of_host(*it));
    read.ok_or_else(|| format!("{field} {text:?} is not a valid {} address of a host", family(v6)))
}

fn mac(text: &str) -> Result<[u8; 6], String> {
    let octets = hex::decode(text.replace([':', '-'], "")).ok();
    let mac = octets.and_then(|octets| <[u8; 6]>::try_from(octets).ok());
    // The lowest bit of the first octet marks the address of a group (IEEE 802).
    let mac = mac.filter(|mac| mac[0] & 1 == 0 && *mac != [0; 6]);
    mac.ok_or_else(|| format!("MacAddress {text:?} is not an address of an interface"))
}
