//! Follows connections that hang. A client without a connect timeout makes only one attempt in two
//! minutes, so its attempt counts as a failure at every reading. Pure.
use shoal_lb::ConnectionCounts;
use shoal_links::Connected;
use std::{collections::BTreeSet, net::SocketAddr};

/// One container's destinations whose latest result is a failure.
#[derive(Default)]
pub(super) struct Stalls {
    failed: BTreeSet<SocketAddr>,
    /// The local ends of the sockets that were connecting to them at the last reading.
    connecting: BTreeSet<SocketAddr>,
}

impl Stalls {
    pub(super) fn handle_counts(&mut self, destination: SocketAddr, counts: ConnectionCounts) {
        if counts.established > 0 {
            self.failed.remove(&destination);
        } else if counts.failed > 0 {
            self.failed.insert(destination);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.failed.is_empty()
    }

    /// Takes the sockets that are connecting now, and returns the destinations at which one hangs.
    pub(super) fn handle_sockets(&mut self, mut sockets: Vec<Connected>) -> BTreeSet<SocketAddr> {
        sockets.retain(|socket| self.failed.contains(&socket.peer));
        let hanging = sockets.iter().filter(|socket| self.connecting.contains(&socket.local));
        let destinations = hanging.map(|socket| socket.peer).collect();
        self.failed = sockets.iter().map(|socket| socket.peer).collect();
        self.connecting = sockets.iter().map(|socket| socket.local).collect();
        destinations
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_links::Transport;

    const FAILED: ConnectionCounts = ConnectionCounts { established: 0, failed: 1, denied: 0 };

    fn server() -> SocketAddr {
        ([10, 0, 0, 9], 5432).into()
    }

    fn hangs(stalls: &mut Stalls, port: u16) -> bool {
        let local = ([10, 0, 0, 2], port).into();
        let socket = Connected { transport: Transport::Tcp, local, peer: server() };
        stalls.handle_sockets(vec![socket]).contains(&server())
    }

    #[test]
    fn a_failed_attempt_counts_again_while_it_hangs_but_a_new_one_does_not() {
        let mut stalls = Stalls::default();
        stalls.handle_counts(server(), FAILED);
        assert_eq!([1, 1, 1, 2].map(|port| hangs(&mut stalls, port)), [false, true, true, false]);
        stalls.handle_sockets(Vec::new());
        assert!(stalls.is_empty());
    }

    #[test]
    fn one_lost_connection_among_working_ones_does_not_count_again() {
        let mut stalls = Stalls::default();
        stalls.handle_counts(server(), FAILED);
        stalls.handle_counts(server(), ConnectionCounts { established: 1, ..FAILED });
        assert_eq!([1, 1].map(|port| hangs(&mut stalls, port)), [false, false]);
    }
}
