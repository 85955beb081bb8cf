//! What the record of a single container has: its networks and links, and which interface has which
//! addresses and routes. Pure.
use super::{link_local, network_key, single_attachments};
use crate::{ContainerLink, Joined, NetworkDefinition, NetworkRequest};
use serde::{Deserialize, Serialize};
use shoal_links::{Attachment, child_mac};
use shoal_model::{ClientPolicy, NetAddresses};
use std::{mem, net::Ipv4Addr, slice};

/// Name of a container's veth, in the container.
pub(crate) const CONTAINER_IFNAME: &str = "eth0";
/// The same if another interface is `eth0`, because the container was started without a network for
/// its veth.
pub(crate) const SPARE_IFNAME: &str = "shoal-veth";

/// What the record of a single container has besides that of a task's.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SingleContainer {
    pub(crate) name: String,
    /// The networks of its veth, in the order of its addresses. They are in the record, so that the
    /// next daemon has them before any client asks.
    pub(crate) networks: Vec<NetworkDefinition>,
    /// Its links, each with the id of its network.
    #[serde(default)]
    pub(crate) links: Vec<(String, ContainerLink)>,
    /// Its link-local addresses besides those of `networks`, each with the id of its network.
    #[serde(default)]
    pub(crate) link_local: Vec<(String, Ipv4Addr)>,
    /// Its interfaces on interfaces of the host.
    #[serde(default)]
    pub(crate) children: Vec<ChildInterface>,
    /// Whether it was started on networks with a parent alone. Then its veth is not `eth0`.
    #[serde(default)]
    pub(crate) has_spare_veth: bool,
    /// Name of its veth, in the container, if that is not the usual one.
    #[serde(default)]
    pub(crate) ifname: Option<String>,
    /// Which clients its published ports admit.
    #[serde(default, skip_serializing_if = "ClientPolicy::is_open")]
    pub(crate) clients: ClientPolicy,
}

/// A container's interface on an interface of the host (macvlan, ipvlan), or from a plugin.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ChildInterface {
    /// Its name in the container.
    pub(crate) ifname: String,
    pub(crate) mac: [u8; 6],
    pub(crate) network: NetworkDefinition,
    pub(crate) at: NetAddresses,
    /// Whether it has the container's default routes, of IPv4 and of IPv6.
    pub(crate) default_routes: [bool; 2],
    /// What the plugin has said that has made it. Then `network` has this endpoint's subnets and
    /// gateways.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) joined: Option<Joined>,
}

impl ChildInterface {
    /// Its addresses and routes.
    pub(crate) fn attachments(&self) -> Vec<Attachment> {
        let mut all = single_attachments(slice::from_ref(&self.network), slice::from_ref(&self.at));
        for a in &mut all {
            a.default_route = self.default_routes[usize::from(a.address.is_ipv6())];
        }
        all
    }
}

impl SingleContainer {
    /// A container that is about to be attached to these networks by [`Self::with_networks`].
    pub(crate) fn new(name: String, requests: &[NetworkRequest]) -> SingleContainer {
        let has_parent = |request: &NetworkRequest| request.network.driver.has_own_interface();
        let has_spare_veth = !requests.is_empty() && requests.iter().all(has_parent);
        let mut of_veth = requests.iter().filter(|request| !has_parent(request));
        let asked = of_veth.clone().find_map(|request| request.ifname.clone());
        let ifname = asked.unwrap_or_else(|| {
            let prefix = of_veth.find_map(|request| request.network.ifname_prefix());
            numbered(prefix, |name| requests.iter().all(|r| r.ifname.as_deref() != Some(name)))
        });
        let ifname = Some(ifname).filter(|name| name != CONTAINER_IFNAME && !has_spare_veth);
        SingleContainer { name, has_spare_veth, ifname, ..SingleContainer::default() }
    }

    /// Checks that its interfaces can have the names that these requests ask for.
    ///
    /// # Errors
    /// Which name it cannot have, and why.
    pub(crate) fn check_ifnames(&self, requests: &[NetworkRequest]) -> Result<(), String> {
        let veth = self.veth_ifname();
        for request in requests {
            let (Some(asked), network) = (request.ifname.as_deref(), &request.network) else {
                continue;
            };
            let present = self.children.iter().map(|c| (&c.network.id, Some(c.ifname.as_str())));
            let mut all =
                requests.iter().map(|r| (&r.network.id, r.ifname.as_deref())).chain(present);
            let why = match network.driver.has_own_interface() {
                false if asked != veth => {
                    format!(
                        "a container has one interface for all its bridges and overlays, here {veth}"
                    )
                }
                true if asked == veth
                    || all.any(|(id, name)| *id != network.id && name == Some(asked)) =>
                {
                    "another of its interfaces has that name".to_owned()
                }
                _ => continue,
            };
            return Err(format!(
                "the interface on {} cannot be named {asked}: {why}",
                network.name
            ));
        }
        Ok(())
    }

    /// Name of its veth, in the container.
    pub(crate) fn veth_ifname(&self) -> &str {
        let usual = if self.has_spare_veth { SPARE_IFNAME } else { CONTAINER_IFNAME };
        self.ifname.as_deref().unwrap_or(usual)
    }

    /// Addresses and routes of its veth, which has these addresses.
    pub(crate) fn veth_attachments(&self, addresses: &[NetAddresses]) -> Vec<Attachment> {
        let mut all = single_attachments(&self.networks, addresses);
        for a in &mut all {
            let family = usize::from(a.address.is_ipv6());
            a.default_route &= !self.children.iter().any(|child| child.default_routes[family]);
        }
        all.extend(self.link_local.iter().map(|(_, address)| link_local::attachment(*address)));
        all
    }

    /// All its networks.
    pub(crate) fn all_networks(&self) -> Vec<NetworkDefinition> {
        let of_children = self.children.iter().map(|child| &child.network);
        self.networks.iter().chain(of_children).cloned().collect()
    }

    /// The container on other networks, and the addresses of its veth. The default route is by the
    /// first network that is not internal. An interface on a network of before keeps its name and
    /// MAC address.
    pub(crate) fn with_networks(
        &self,
        id: &str,
        requests: Vec<NetworkRequest>,
        addresses: Vec<NetAddresses>,
    ) -> (SingleContainer, Vec<NetAddresses>) {
        let mut changed = SingleContainer {
            name: self.name.clone(),
            has_spare_veth: self.has_spare_veth,
            ifname: self.ifname.clone(),
            clients: self.clients.clone(),
            ..SingleContainer::default()
        };
        let (mut of_veth, mut has_default) = (Vec::new(), [false; 2]);
        let mut taken: Vec<String> = requests.iter().filter_map(|r| r.ifname.clone()).collect();
        taken.extend(self.children.iter().map(|child| child.ifname.clone()));
        taken.push(self.veth_ifname().to_owned());
        for (request, at) in requests.into_iter().zip(addresses) {
            let NetworkRequest { network, link_local, links, mac, ifname, plugin, .. } = request;
            let before = self.children.iter().find(|child| child.network.id == network.id);
            let (network, joined) = match before.filter(|child| child.joined.is_some()) {
                Some(child) => (child.network.clone(), child.joined.clone()),
                None => (network, plugin.joined),
            };
            let key = network_key(&network);
            changed.links.extend(links.into_iter().map(|link| (key.to_owned(), link)));
            let link_local = link_local.into_iter().map(|address| (key.to_owned(), address));
            changed.link_local.extend(link_local);
            let mut is_first = |family: usize| !mem::replace(&mut has_default[family], true);
            let leads_out = |family: usize| {
                !network.internal && joined.as_ref().is_none_or(|it| it.gateways[family].is_some())
            };
            let v6 = leads_out(1) && at.v6.is_some();
            let default_routes = [leads_out(0) && is_first(0), v6 && is_first(1)];
            if !network.driver.has_own_interface() {
                changed.networks.push(network);
                of_veth.push(at);
                continue;
            }
            let (ifname, mac) = match before {
                Some(child) => (child.ifname.clone(), child.mac),
                None => {
                    let derived = || child_mac(&format!("{id} {}", network.id));
                    let is_free = |name: &str| taken.iter().all(|other| other != name);
                    let prefix = joined.as_ref().map(|joined| joined.prefix.as_str());
                    let free = || numbered(prefix.or(network.ifname_prefix()), is_free);
                    (ifname.unwrap_or_else(free), mac.unwrap_or_else(derived))
                }
            };
            taken.push(ifname.clone());
            changed.children.push(ChildInterface {
                ifname,
                mac,
                network,
                at,
                default_routes,
                joined,
            });
        }
        (changed, of_veth)
    }
}

/// The first free name for an interface that is a prefix and a number.
fn numbered(prefix: Option<&str>, is_free: impl Fn(&str) -> bool) -> String {
    let mut names = (0_u32..).map(|n| format!("{}{n}", prefix.unwrap_or("eth")));
    names.find(|name| is_free(name)).expect("there are more names than interfaces")
}
