//! Which connections are taken, and by which worker.
use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, Ipv6Addr},
};

/// While three quarters of all places are taken, a client gets no more than one of this many.
const SHARES: usize = 16;

/// The place of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) worker: usize,
    pub(crate) port: u16,
    client: IpAddr,
}

pub(crate) struct Admission {
    limit: usize,
    by_worker: Vec<usize>,
    by_port: BTreeMap<u16, usize>,
    by_client: HashMap<IpAddr, usize>,
}

impl Admission {
    pub(crate) fn new(limit: usize, workers: usize) -> Admission {
        let by_worker = vec![0; workers];
        Admission { limit, by_worker, by_port: BTreeMap::new(), by_client: HashMap::new() }
    }

    pub(crate) fn handle_connection(&mut self, client: IpAddr, port: u16) -> Option<Place> {
        // One host can use all addresses of its /64.
        let client = match client {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            IpAddr::V4(_) => client,
        };
        let (all, own) = (self.all(), self.by_client.get(&client).copied().unwrap_or(0));
        if all >= self.limit || (all >= self.limit / 4 * 3 && own > self.limit / SHARES) {
            return None;
        }
        let worker = (0..self.by_worker.len()).min_by_key(|worker| self.by_worker[*worker])?;
        self.by_worker[worker] += 1;
        *self.by_port.entry(port).or_default() += 1;
        self.by_client.insert(client, own + 1);
        Some(Place { worker, port, client })
    }

    pub(crate) fn handle_end(&mut self, place: Place) {
        self.by_worker[place.worker] -= 1;
        self.by_port.entry(place.port).and_modify(|count| *count -= 1);
        if let Some(count @ 2..) = self.by_client.remove(&place.client) {
            self.by_client.insert(place.client, count - 1);
        }
    }

    pub(crate) fn all(&self) -> usize {
        self.by_worker.iter().sum()
    }

    pub(crate) fn at(&self, port: u16) -> usize {
        self.by_port.get(&port).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_take_all_places_and_workers_get_equal_shares() {
        let mut admission = Admission::new(64, 2);
        let mut ask = |text: String| admission.handle_connection(text.parse().unwrap(), 80);
        let greedy: Vec<_> = (0..99).filter_map(|n| ask(format!("2001:db8::{n}"))).collect();
        let others: Vec<_> = (0..99).filter_map(|n| ask(format!("192.0.2.{n}"))).collect();
        assert_eq!((greedy.len(), others.len()), (48, 16));
        assert_eq!((&admission.by_worker[..], admission.at(80)), (&[32, 32][..], 64));
        greedy.into_iter().chain(others).for_each(|place| admission.handle_end(place));
        assert_eq!((admission.all(), admission.at(80), admission.by_client.len()), (0, 0, 0));
    }
}
