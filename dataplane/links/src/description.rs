//! The host's interfaces and routes as text, for bug reports from hosts without `ip` or `ethtool`.
//! Only listed attributes are shown, because others may hold a tunnel's key or an operator's notes.
use crate::{
    Links, LinksError, VETH_PREFIX, ethtool,
    links::{errno, name, netlink},
};
use futures_util::TryStreamExt;
use rtnetlink::{
    RouteMessageBuilder,
    packet_route::{
        link::LinkAttribute,
        route::{RouteAddress, RouteAttribute, RouteMessage},
    },
};
use shoal_common::{boxed, spawn_blocking};
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr},
};

/// Further routes of a family are only counted. A BGP router has a million.
const MAX_ROUTES: usize = 2_000;

impl Links {
    /// Describes each interface except the containers': state, addresses, driver and offloads.
    ///
    /// # Errors
    /// When the kernel rejects a request.
    #[boxed]
    pub async fn describe_interfaces(&self) -> Result<String, LinksError> {
        let addresses = self.addresses(None).await?;
        let mut lines = Vec::new();
        for link in self.all().await? {
            let ifname = name(&link).unwrap_or_default();
            if ifname.starts_with(VETH_PREFIX) {
                continue;
            }
            let details = Vec::from_iter(link.attributes.iter().filter_map(link_detail));
            lines.push(format!("{}: {ifname} {}", link.header.index, details.join(" ")));
            for (index, (address, length)) in &addresses {
                if *index == link.header.index {
                    lines.push(format!("  address {address}/{length}"));
                }
            }
            // These requests wait for the kernel's lock on all interfaces.
            lines.extend(spawn_blocking(move || card(&ifname)).await.unwrap_or_default());
        }
        Ok(lines.join("\n"))
    }

    /// Describes the routes of all tables.
    ///
    /// # Errors
    /// When the kernel rejects a request.
    #[boxed]
    pub async fn describe_routes(&self) -> Result<String, LinksError> {
        let mut names = BTreeMap::new();
        for link in self.all().await? {
            names.insert(link.header.index, name(&link).unwrap_or_default());
        }
        let mut lines = Vec::new();
        for filter in [
            RouteMessageBuilder::<Ipv4Addr>::new().build(),
            RouteMessageBuilder::<Ipv6Addr>::new().build(),
        ] {
            let mut routes = self.handle.route().get(filter).execute();
            let mut count = 0;
            loop {
                let next = match routes.try_next().await {
                    Err(error) if errno(&error) == Some(libc::EAFNOSUPPORT) => None,
                    other => other.map_err(netlink("list", "routes"))?,
                };
                let Some(route) = next else { break };
                count += 1;
                if count <= MAX_ROUTES {
                    lines.push(route_line(&route, &names));
                }
            }
            if count > MAX_ROUTES {
                lines.push(format!("and {} more routes", count - MAX_ROUTES));
            }
        }
        Ok(lines.join("\n"))
    }
}

fn link_detail(attribute: &LinkAttribute) -> Option<String> {
    Some(match attribute {
        LinkAttribute::Mtu(mtu) => format!("mtu={mtu}"),
        LinkAttribute::OperState(state) => format!("state={state:?}"),
        LinkAttribute::Link(index) => format!("parent={index}"),
        LinkAttribute::Controller(index) => format!("controller={index}"),
        LinkAttribute::Qdisc(qdisc) => format!("qdisc={qdisc}"),
        LinkAttribute::Stats64(stats) => format!(
            "rx_errors={} rx_dropped={} tx_errors={} tx_dropped={}",
            stats.rx_errors, stats.rx_dropped, stats.tx_errors, stats.tx_dropped
        ),
        _ => return None,
    })
}

fn card(ifname: &str) -> Vec<String> {
    let driver = ethtool::driver(ifname).unwrap_or_else(|error| format!("driver unknown: {error}"));
    let mut lines = vec![format!("  {driver}")];
    match ethtool::offloads(ifname) {
        Ok(all) => {
            for (state, is_on) in [("on", true), ("off", false)] {
                let names = all.iter().filter(|it| it.is_on == is_on).map(|it| it.name.as_str());
                lines.push(format!("  offloads {state}: {}", Vec::from_iter(names).join(" ")));
            }
        }
        Err(error) => lines.push(format!("  offloads unknown: {error}")),
    }
    lines
}

fn route_line(route: &RouteMessage, names: &BTreeMap<u32, String>) -> String {
    let mut destination = "default".to_owned();
    let mut details = Vec::new();
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(to) => {
                destination = format!("{}/{}", ip(to), route.header.destination_prefix_length);
            }
            RouteAttribute::Gateway(gateway) => details.push(format!("via {}", ip(gateway))),
            RouteAttribute::PrefSource(source) => details.push(format!("src {}", ip(source))),
            RouteAttribute::Oif(index) => {
                details.push(format!("dev {}", names.get(index).map_or("?", String::as_str)));
            }
            RouteAttribute::Table(table) => details.push(format!("table {table}")),
            RouteAttribute::Priority(metric) => details.push(format!("metric {metric}")),
            RouteAttribute::Via(_) | RouteAttribute::MultiPath(_) | RouteAttribute::Metrics(_) => {
                details.push(format!("{attribute:?}"));
            }
            _ => {}
        }
    }
    format!("{destination} {} type {:?}", details.join(" "), route.header.kind)
}

fn ip(address: &RouteAddress) -> String {
    match address {
        RouteAddress::Inet(address) => address.to_string(),
        RouteAddress::Inet6(address) => address.to_string(),
        other => format!("{other:?}"),
    }
}
