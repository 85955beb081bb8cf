//! The services of a table and their options. Pure.
use crate::{
    LbTable, ServiceEntry,
    ids::VipName,
    port_tasks::PortShare,
    shares::{Backends, subsets, weights},
    table::{BackendEntry, PortEntry, VipEntry},
};
use shoal_maps::{Choice, MAX_SUBSETS};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

/// Indexes over a table.
pub(crate) struct Services<'a> {
    by_id: BTreeMap<&'a str, &'a ServiceEntry>,
    by_task: BTreeMap<&'a str, &'a ServiceEntry>,
    /// VIPs of canaries, by service, network and whether they are IPv4.
    vips: BTreeMap<(&'a str, &'a str, bool), &'a VipEntry>,
}

impl<'a> Services<'a> {
    pub(crate) fn new(table: &'a LbTable) -> Services<'a> {
        let by_id: BTreeMap<&str, &ServiceEntry> =
            table.services.iter().map(|service| (service.id.as_str(), service)).collect();
        let tasks = |service: &'a ServiceEntry| {
            service.tasks.iter().map(move |task| (task.as_str(), service))
        };
        let canaries = table.services.iter().flat_map(|service| &service.canaries);
        let canaries: Vec<&str> = canaries.map(|canary| canary.service.as_str()).collect();
        let of_canaries = table.vips.iter().filter(|vip| canaries.contains(&vip.service.as_str()));
        Services {
            by_task: table.services.iter().flat_map(tasks).collect(),
            by_id,
            vips: of_canaries.map(|vip| (key(&vip.service, vip), vip)).collect(),
        }
    }

    pub(crate) fn get(&self, id: &str) -> Option<&'a ServiceEntry> {
        self.by_id.get(id).copied()
    }

    pub(crate) fn of_task(&self, task: &str) -> Option<&'a ServiceEntry> {
        self.by_task.get(task).copied()
    }

    /// The backends of a VIP in the order of their slots, and how one is chosen if the service has
    /// options.
    pub(crate) fn slots(
        &self,
        vip: &'a VipEntry,
        name: VipName,
        is_local: impl Fn(IpAddr) -> bool,
    ) -> (Vec<&'a BackendEntry>, Option<Choice>) {
        let service = self.get(&vip.service).filter(|service| service.has_options());
        let canaries = service.iter().flat_map(|service| &service.canaries);
        let with_canaries: Vec<&ServiceEntry> =
            canaries.filter_map(|canary| self.get(&canary.service)).chain(service).collect();
        let is_preferred = |backend: &BackendEntry| {
            service.is_some_and(|service| service.prefer_local) && is_local(backend.address)
                || with_canaries.iter().any(|service| service.preferred.contains(&backend.task))
        };
        let sorted = |vip: &'a VipEntry| {
            let mut backends: Vec<&BackendEntry> = vip.backends.iter().collect();
            let sort_key = |b: &'a BackendEntry| (!is_preferred(b), b.task.as_str(), b.address);
            backends.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
            backends.dedup();
            backends
        };
        let Some(service) = service else {
            return (sorted(vip), None);
        };
        let mut of_subsets = vec![sorted(vip)];
        let mut canaries = Vec::new();
        // The managers refuse services with more canaries.
        let max_canaries = if name == VipName::Main { MAX_SUBSETS - 1 } else { 0 };
        for canary in service.canaries.iter().take(max_canaries) {
            let there = self.vips.get(&key(&canary.service, vip)).copied();
            let backends = there.map_or_else(Vec::new, sorted);
            canaries.push((canary.weight, !backends.is_empty()));
            of_subsets.push(backends);
        }
        let weights = weights(!of_subsets[0].is_empty(), &canaries);
        let backends = weights.iter().zip(&of_subsets).map(|(weight, backends)| Backends {
            weight: *weight,
            count: backends.len() as u32,
            local: backends.iter().filter(|backend| is_preferred(backend)).count() as u32,
        });
        let mut choice = subsets(&backends.collect::<Vec<_>>());
        choice.algorithm = service.algorithm as u8;
        let has_preferred = choice.subsets.iter().any(|subset| subset.local > 0);
        choice.prefer_local = u8::from(service.prefer_local || has_preferred);
        choice.affinity = service.affinity;
        let chosen = weights.iter().zip(of_subsets).filter(|(weight, _)| **weight > 0);
        (chosen.flat_map(|(_, backends)| backends).collect(), Some(choice))
    }

    /// The shares of a published port's canaries, then that of its service.
    pub(crate) fn published(&self, port: &PortEntry) -> Vec<PortShare> {
        let service = self.get(&port.service);
        let canaries = service.map(|service| service.canaries.as_slice()).unwrap_or_default();
        let canaries = &canaries[..canaries.len().min(MAX_SUBSETS - 1)];
        let serving: Vec<(u8, bool)> =
            canaries.iter().map(|c| (c.weight, !c.ingress_tasks.is_empty())).collect();
        let weights = weights(!port.tasks.is_empty(), &serving);
        let of_canaries = canaries.iter().map(|canary| canary.ingress_tasks.as_slice());
        let tasks = std::iter::once(&*port.tasks).chain(of_canaries);
        let shares = weights.into_iter().zip(tasks).map(|(weight, tasks)| {
            let tasks: BTreeSet<u32> = tasks.iter().copied().collect();
            PortShare { weight, tasks: tasks.into_iter().collect() }
        });
        let mut shares: Vec<PortShare> = shares.collect();
        // The service's own share comes last. So when the weight of its only canary grows, flows
        // move only from the service to the canary.
        shares.rotate_left(1);
        shares
    }
}

fn key<'a>(service: &'a str, vip: &'a VipEntry) -> (&'a str, &'a str, bool) {
    (service, &vip.network, vip.address.is_ipv4())
}
