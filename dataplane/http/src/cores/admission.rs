//! Which connections are taken, and by which worker.
use shoal_routes::Fronts;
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
    fronts: Fronts,
    admitted: u64,
}

impl Admission {
    pub(crate) fn new(limit: usize, workers: usize) -> Admission {
        let by_worker = vec![0; workers];
        let (by_port, by_client, fronts) = Default::default();
        Admission { limit, by_worker, by_port, by_client, fronts, admitted: 0 }
    }

    /// These clients bring the connections of many visitors, so no share limits them.
    pub(crate) fn handle_fronts(&mut self, fronts: Fronts) {
        self.fronts = fronts;
    }

    pub(crate) fn handle_connection(&mut self, client: IpAddr, port: u16) -> Option<Place> {
        if self.all() >= self.limit || self.has_its_share(client) {
            return None;
        }
        let client = host(client);
        let worker = (0..self.by_worker.len()).min_by_key(|worker| self.by_worker[*worker])?;
        self.admitted += 1;
        self.by_worker[worker] += 1;
        *self.by_port.entry(port).or_default() += 1;
        *self.by_client.entry(client).or_default() += 1;
        Some(Place { worker, port, client })
    }

    /// Counts a load balancer's connection for the visitor whom it names. `false`: that one has too many.
    pub(crate) fn handle_visitor(&mut self, place: &mut Place, visitor: IpAddr) -> bool {
        let has_room = !self.has_its_share(visitor);
        self.release(std::mem::replace(&mut place.client, host(visitor)));
        *self.by_client.entry(place.client).or_default() += 1;
        has_room
    }

    pub(crate) fn handle_end(&mut self, place: Place) {
        self.by_worker[place.worker] -= 1;
        self.by_port.entry(place.port).and_modify(|count| *count -= 1);
        self.release(place.client);
    }

    fn release(&mut self, client: IpAddr) {
        if let Some(count @ 2..) = self.by_client.remove(&client) {
            self.by_client.insert(client, count - 1);
        }
    }

    fn has_its_share(&self, client: IpAddr) -> bool {
        self.all() >= self.limit / 4 * 3
            && self.by_client.get(&host(client)).is_some_and(|own| *own > self.limit / SHARES)
            && !self.fronts.contain(client)
    }

    pub(crate) fn all(&self) -> usize {
        self.by_worker.iter().sum()
    }

    /// The number of connections so far, if all of them have ended.
    pub(crate) fn idle_after(&self) -> Option<u64> {
        (self.all() == 0).then_some(self.admitted)
    }

    pub(crate) fn at(&self, port: u16) -> usize {
        self.by_port.get(&port).copied().unwrap_or(0)
    }
}

/// One host can use all addresses of its /64.
pub(crate) fn host(client: IpAddr) -> IpAddr {
    match client {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        IpAddr::V4(_) => client,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn behind_a_load_balancer_the_share_is_the_visitors() {
        let (mut admission, balancer) = (Admission::new(64, 1), IpAddr::from([10, 0, 0, 1]));
        admission.handle_fronts(Fronts::new(&[balancer.into()]));
        let places = (0..99).filter_map(|_| admission.handle_connection(balancer, 80));
        let mut places = Vec::from_iter(places);
        assert_eq!(places.len(), 64);
        let mut ask =
            |at: usize, last| admission.handle_visitor(&mut places[at], [192, 0, 2, last].into());
        assert_eq!((0..9).filter(|at| ask(*at, 1)).count(), 5);
        assert!(ask(9, 2));
        places.into_iter().for_each(|place| admission.handle_end(place));
        assert!(admission.by_client.is_empty());
    }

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
