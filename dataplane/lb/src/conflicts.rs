//! Leaves out the entries of a table that contradict others. Pure.
//!
//! Managers should never send such a table. But a node that rejected it would also miss every later
//! change, including new policies.
use crate::{LbTable, VipEntry};
use std::{
    collections::{BTreeSet, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
};

impl LbTable {
    /// Gives each address and port to its first claimant, and removes what points to the others.
    /// Nodes come before tasks, and the VIPs that a user can choose come last.
    pub fn remove_conflicts(&mut self) {
        let mut addresses = HashSet::new();
        self.endpoints.sort_by_key(|endpoint| endpoint.task.is_some());
        self.endpoints.retain(|endpoint| addresses.insert(endpoint.address));
        for vips in [&mut self.second_vips, &mut self.vips, &mut self.member_vips] {
            let mut places = HashSet::new();
            vips.retain(|vip| {
                addresses.insert(vip.address)
                    && places.insert((
                        vip.service.clone(),
                        vip.network.clone(),
                        vip.address.is_ipv4(),
                    ))
            });
        }
        self.remove_ambiguous_keys();
        self.remove_displaced_tasks();
        self.remove_unknown_keys();
        self.remove_taken_ports();
    }

    /// A task that has lost its address must not lead its clients to the address's holder.
    fn remove_displaced_tasks(&mut self) {
        let holders: HashMap<_, _> =
            self.endpoints.iter().map(|endpoint| (endpoint.address, endpoint)).collect();
        let is_displaced = |task: &String, address: IpAddr| {
            holders.get(&address).is_some_and(|holder| holder.task.as_ref() != Some(task))
        };
        let vips = self.vips.iter_mut().chain(&mut self.second_vips).chain(&mut self.member_vips);
        for VipEntry { network, backends, .. } in vips {
            backends.retain(|backend| {
                !is_displaced(&backend.task, backend.address)
                    && holders
                        .get(&backend.address)
                        .is_some_and(|holder| holder.network == *network)
            });
        }
        self.ingress_tasks.retain(|entry| {
            !is_displaced(&entry.task, entry.v4.into())
                && !entry.v6.is_some_and(|v6| is_displaced(&entry.task, v6.into()))
        });
        self.host_ports.retain(|port| {
            !port.v4.is_some_and(|v4| is_displaced(&port.task, v4.into()))
                && !port.v6.is_some_and(|v6| is_displaced(&port.task, v6.into()))
        });
    }

    /// Ports name their tasks only by key, so no task keeps a key that two have.
    fn remove_ambiguous_keys(&mut self) {
        let mut claims = HashMap::<u32, usize>::new();
        self.ingress_tasks.iter().for_each(|task| *claims.entry(task.key).or_default() += 1);
        self.ingress_tasks.retain(|task| claims[&task.key] == 1);
    }

    fn remove_unknown_keys(&mut self) {
        let keys: HashSet<u32> = self.ingress_tasks.iter().map(|task| task.key).collect();
        for port in &mut self.ports {
            if !port.tasks.iter().all(|key| keys.contains(key)) {
                port.tasks =
                    Arc::from_iter(port.tasks.iter().copied().filter(|key| keys.contains(key)));
            }
        }
        for canary in self.services.iter_mut().flat_map(|service| &mut service.canaries) {
            canary.ingress_tasks.retain(|key| keys.contains(key));
        }
    }

    fn remove_taken_ports(&mut self) {
        let mut of_mesh = BTreeSet::new();
        self.ports.retain(|port| of_mesh.insert((port.protocol, port.published)));
        let mut of_node = BTreeSet::new();
        self.host_ports.retain(|port| {
            let all = [IpAddr::from([0_u8; 4]), IpAddr::from([0_u8; 16])];
            let addresses = if port.address.is_some() { port.address.as_slice() } else { &all };
            addresses
                .iter()
                .all(|address| of_node.insert((port.protocol, port.published, *address)))
        });
    }
}
