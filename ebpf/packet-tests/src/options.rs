//! Options of services in the tables, as user space fills them.
use std::net::IpAddr;

use aya::maps::Array;
use shoal_maps::{
    Address, AllowedKey, BACKEND_GROUP, BackendGroup, BackendKey, CachedSocket, Caller, CallerKey,
    Choice, Endpoint, MAX_CACHED_SOCKETS, NodeConfig, PortKey, PublishedPort, SUBSET_RANGE,
    SlotKey, Subset, Vip,
};

use crate::Tables;

/// A choice whose subsets have these weights (of 100) and numbers of backends, in the order of
/// their slots.
pub fn subsets(parts: &[(u32, u32)]) -> Choice {
    let mut choice = Choice::default();
    let (mut weight, mut first) = (0, 0);
    for (slot, &(percent, count)) in choice.subsets.iter_mut().zip(parts) {
        weight += percent;
        let until = u64::from(SUBSET_RANGE) * u64::from(weight) / 100;
        *slot = Subset { until: until as u32, first, count, local: 0 };
        first += count;
    }
    choice
}

impl Tables {
    /// Sets how a VIP's backend is chosen.
    ///
    /// # Panics
    ///
    /// When there is no such VIP; likewise the functions below.
    pub fn choose(&mut self, vip: IpAddr, choice: Choice) {
        let mut vips = self.hash::<Address, Vip>("VIPS");
        let mut value = vips.get(&vip.into(), 0).expect("a VIP");
        (value.has_options, value.choice) = (1, choice);
        vips.insert(&Address::from(vip), &value, 0).expect("VIPS");
        let Vip { service, network, count, .. } = value;
        for slot in 0..count {
            let key = BackendKey { service, network, group: slot / BACKEND_GROUP, pad: 0 };
            let group = match key.group {
                0 => value.backends,
                _ => self.hash::<_, BackendGroup>("BACKENDS").get(&key, 0).expect("a group"),
            };
            let backend = group[(slot % BACKEND_GROUP) as usize];
            let key = SlotKey { service, network, task: backend.task };
            self.hash("SLOTS").insert(&key, &slot, 0).expect("SLOTS");
        }
    }

    /// Marks all entries of `SOCKET_CACHE` as taken by another socket.
    ///
    /// # Panics
    ///
    /// When the map refuses.
    pub fn fill_cached_sockets(&mut self) {
        let map = self.object.map_mut("SOCKET_CACHE").expect("a map");
        let mut cache: Array<_, CachedSocket> = Array::try_from(map).expect("SOCKET_CACHE");
        let other = CachedSocket { cookie: u64::MAX, claims: 1, ..CachedSocket::default() };
        for index in 0..MAX_CACHED_SOCKETS {
            cache.set(index, &other, 0).expect("SOCKET_CACHE");
        }
    }

    /// Number of entries of `SOCKET_CACHE` that are taken or were found taken.
    ///
    /// # Panics
    ///
    /// When the map cannot be read.
    pub fn cached_sockets(&self) -> usize {
        let map = self.object.map("SOCKET_CACHE").expect("a map");
        let cache: Array<_, CachedSocket> = Array::try_from(map).expect("SOCKET_CACHE");
        let entries = cache.iter().map(|entry| entry.expect("SOCKET_CACHE"));
        entries.filter(|entry| (entry.claims, entry.displaced) != (0, 0)).count()
    }

    /// Sets the task and service of a network namespace.
    ///
    /// # Panics
    ///
    /// When the map refuses.
    pub fn caller_of(&mut self, netns_cookie: u64, network: u64, task: u64, service: u64) {
        let key = CallerKey { netns_cookie, network };
        self.hash("CALLERS").insert(&key, &Caller { task, service }, 0).expect("CALLERS");
    }

    /// Sets the service of an endpoint, and whether it has a policy.
    ///
    /// # Panics
    ///
    /// When there is no such endpoint.
    pub fn set_service(&mut self, address: IpAddr, service: u64, has_policy: bool) {
        let mut endpoints = self.hash::<Address, Endpoint>("ENDPOINTS");
        let mut value = endpoints.get(&address.into(), 0).expect("an endpoint");
        (value.service, value.has_policy) = (service, has_policy.into());
        endpoints.insert(&Address::from(address), &value, 0).expect("ENDPOINTS");
        let map = self.object.map_mut("CONFIG").expect("a map");
        let mut config: Array<_, NodeConfig> = Array::try_from(map).expect("CONFIG");
        let value = config.get(&0, 0).expect("CONFIG");
        config.set(0, &NodeConfig { has_policy: 1, ..value }, 0).expect("CONFIG");
    }

    /// Sets the overlay engine's secret for labels.
    ///
    /// # Panics
    ///
    /// When the map refuses.
    pub fn label_key(&mut self, key: u64) {
        let map = self.object.map_mut("CONFIG").expect("a map");
        let mut config: Array<_, NodeConfig> = Array::try_from(map).expect("CONFIG");
        let value = config.get(&0, 0).expect("CONFIG");
        config.set(0, &NodeConfig { label_key: key, ..value }, 0).expect("CONFIG");
    }

    /// Gives a VIP the policy of a service.
    ///
    /// # Panics
    ///
    /// When there is no such VIP.
    pub fn set_vip_policy(&mut self, vip: IpAddr, service: u64) {
        let mut vips = self.hash::<Address, Vip>("VIPS");
        let value = vips.get(&vip.into(), 0).expect("a VIP");
        let value = Vip { policy: service, ..value };
        vips.insert(&Address::from(vip), &value, 0).expect("VIPS");
    }

    /// Allows connections from a service's tasks to a service with a policy.
    ///
    /// # Panics
    ///
    /// When the map refuses.
    pub fn allow(&mut self, service: u64, from: u64) {
        self.hash("ALLOWED").insert(&AllowedKey { service, from }, &1_u8, 0).expect("ALLOWED");
    }

    /// Changes a published TCP port.
    ///
    /// # Panics
    ///
    /// When there is none such.
    pub fn change_port(&mut self, port: u16, change: impl FnOnce(&mut PublishedPort)) {
        let key = PortKey::new(port.to_be_bytes(), 6);
        let mut ports = self.hash::<PortKey, PublishedPort>("PORTS");
        let mut value = ports.get(&key, 0).expect("a port");
        change(&mut value);
        ports.insert(&key, &value, 0).expect("PORTS");
    }
}
