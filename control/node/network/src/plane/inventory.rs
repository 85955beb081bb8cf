//! Reads what the kernel and the run directory have of Shoal's objects. Changes nothing.
use super::{OVERLAY, Plane};
use crate::state::{Depth, HostReading, Inventory, OwnSettings, Reading};
use anyhow::{Context as _, Result};
use ipnetwork::IpNetwork;
use rustix::io::Errno;
use shoal_common::unless_missing;
use shoal_links::{
    HOST_VETH, HOST_VETH_ADDRESSES, HOST_VETH_PEER, HostRoutes, LinksError, Lookups, RuleSet,
    TASKS_AT_HOST, firewall_rules, local_ports, sysctl,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

impl Plane {
    pub(super) async fn read(&self, depth: Depth) -> Result<Reading> {
        let reading = async {
            let lookups = Lookups::open()?;
            let mut host = None;
            if depth == Depth::Host
                && lookups.link(HOST_VETH_PEER)?.is_some()
                && let Some(host_veth) = lookups.link(HOST_VETH)?
            {
                host = Some(self.read_host(host_veth.ifindex).await?);
            }
            let inventory = self.take_inventory(&lookups, host.as_ref())?;
            anyhow::Ok(Reading { host, inventory })
        };
        let reading = reading.await;
        match &reading {
            Ok(_) => self.errors.clear("reading"),
            Err(error) if self.errors.is_new("reading", &format!("{error:#}")) => {
                tracing::warn!("the host's network cannot be read; trying again: {error:#}");
            }
            Err(_) => {}
        }
        reading
    }

    fn take_inventory(&self, lookups: &Lookups, host: Option<&HostReading>) -> Result<Inventory> {
        let names = self.core.read().link_names(host);
        let mut links = BTreeMap::new();
        for ifname in names {
            if let Some(link) = lookups.link(&ifname)? {
                links.insert(ifname, link);
            }
        }
        Ok(Inventory {
            balancer: self.with_lb(|lb| lb.survey(|ifname| Some(links.get(ifname)?.ifindex)))?,
            links,
            is_loopback_open: sysctl::is_loopback_open(),
            local_ports: local_ports(),
            records: self.recorded_containers()?,
            has_check_results: self.paths.check_results().try_exists()?,
        })
    }

    /// IDs of the containers that have a record.
    pub(super) fn recorded_containers(&self) -> Result<BTreeSet<String>> {
        let directory = &self.paths.endpoints;
        let entries = unless_missing(fs::read_dir(directory));
        let entries = entries.with_context(|| format!("read {}", directory.display()))?;
        let mut ids = BTreeSet::new();
        for entry in entries.into_iter().flatten() {
            ids.extend(
                entry?.file_name().to_string_lossy().strip_suffix(".json").map(str::to_owned),
            );
        }
        Ok(ids)
    }

    pub(super) async fn read_own_settings(&self, all: &HostRoutes) -> Result<OwnSettings> {
        let lookups = Lookups::open()?;
        let host_end = self.links.index(HOST_VETH_PEER).await?;
        let by_host_end = all.of_own_links.iter().filter(|(_, link)| **link == Some(host_end));
        let routes: BTreeSet<IpNetwork> = by_host_end
            .map(|((to, length), _)| IpNetwork::new(*to, *length))
            .collect::<Result<_, _>>()?;
        let has_ipv6 = sysctl::has_ipv6_on(HOST_VETH_PEER);
        let mut has_next_hops = true;
        let next_hops = HOST_VETH_ADDRESSES.into_iter().chain([TASKS_AT_HOST[0]]);
        for next_hop in next_hops.filter(|next_hop| next_hop.is_ipv4() || has_ipv6) {
            has_next_hops &=
                routes.contains(&next_hop.into()) && lookups.has_neighbour(host_end, next_hop)?;
        }
        let mut overlay_addresses = BTreeSet::new();
        if let Some(overlay) = lookups.link(OVERLAY)? {
            let addresses = self.links.addresses_on(overlay.ifindex).await?;
            overlay_addresses.extend(addresses.iter().map(IpNetwork::ip));
        }
        Ok(OwnSettings {
            gateways: self.links.addresses_on(host_end).await?,
            routes,
            has_next_hops,
            has_ipv6,
            overlay_addresses,
            default_links: all.default_links.clone(),
            rules: present_rules()?,
        })
    }
}

fn present_rules() -> Result<BTreeMap<RuleSet, bool>, LinksError> {
    let lacks_resources = |error: &std::io::Error| {
        let errno = Errno::from_io_error(error);
        matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS))
    };
    match firewall_rules() {
        // A kernel without nftables has no rules. Adding them fails, and reports why.
        Err(LinksError::Firewall(error)) if !lacks_resources(&error) => {
            tracing::trace!(%error, "the firewall's rules cannot be listed");
            Ok(BTreeMap::new())
        }
        listed => listed,
    }
}
