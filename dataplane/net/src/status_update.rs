//! The status with only the peers that have changed. The daemon polls it every second, and most
//! peers of a large cluster are idle.
use crate::protocol::NetStatus;
use serde::{Deserialize, Serialize};
use shoal_overlay::PeerStatus;
use std::time::Duration;

/// The difference to the last update on the same connection.
#[derive(Debug, Serialize, Deserialize)]
pub struct StatusUpdate {
    /// The status, which may lack unchanged peers.
    pub status: NetStatus,
    /// The position of each of its peers in the whole list. `None`: it has the whole list.
    pub(crate) positions: Option<Vec<usize>>,
}

impl From<NetStatus> for StatusUpdate {
    fn from(status: NetStatus) -> StatusUpdate {
        StatusUpdate { status, positions: None }
    }
}

impl StatusUpdate {
    /// Updates the result of all earlier updates. In an unchanged peer, the ages `last_handshake`
    /// and `measured` do not advance.
    pub fn apply_to(self, known: &mut NetStatus) {
        let before = std::mem::replace(known, self.status);
        let Some(positions) = self.positions else { return };
        let changed = std::mem::replace(&mut known.peers, before.peers);
        for (position, peer) in positions.into_iter().zip(changed) {
            if let Some(entry) = known.peers.get_mut(position) {
                *entry = peer;
            }
        }
    }
}

/// The peers as one connection last received them.
#[derive(Default)]
pub(crate) struct SentPeers {
    /// Number of the table, which has their names.
    table: Option<u64>,
    peers: Vec<PeerStatus>,
}

impl SentPeers {
    /// Removes the unchanged peers, and returns [`StatusUpdate::positions`].
    pub(crate) fn retain_changed(
        &mut self,
        table: u64,
        peers: &mut Vec<PeerStatus>,
    ) -> Option<Vec<usize>> {
        let before = std::mem::replace(&mut self.peers, peers.iter().map(without_ages).collect());
        if self.table.replace(table) != Some(table) || before.len() != peers.len() {
            return None;
        }
        let changed = (0..peers.len()).filter(|&index| before[index] != self.peers[index]);
        let positions: Vec<usize> = changed.collect();
        *peers = positions.iter().map(|&index| peers[index].clone()).collect();
        Some(positions)
    }
}

fn without_ages(peer: &PeerStatus) -> PeerStatus {
    PeerStatus {
        last_handshake: peer.last_handshake.and(Some(Duration::ZERO)),
        path: peer.path.map(|(path, _)| (path, Duration::ZERO)),
        ..peer.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PeerReport;

    fn idle_peers(age_seconds: u64) -> Vec<PeerStatus> {
        let peer = |key| PeerStatus {
            public_key: [key; 32],
            last_handshake: Some(Duration::from_secs(age_seconds)),
            ..PeerStatus::default()
        };
        (0..200).map(peer).collect()
    }

    #[test]
    fn idle_peers_are_sent_once_for_each_table() {
        let mut sent = SentPeers::default();
        let mut known = NetStatus::default();
        let mut update = |table, mut peers: Vec<PeerStatus>| {
            let report =
                |peer: &PeerStatus| PeerReport { tx_bytes: peer.tx_bytes, ..PeerReport::default() };
            let all: Vec<PeerReport> = peers.iter().map(report).collect();
            let positions = sent.retain_changed(table, &mut peers);
            let status =
                NetStatus { peers: peers.iter().map(report).collect(), ..NetStatus::default() };
            StatusUpdate { status, positions }.apply_to(&mut known);
            assert_eq!(known.peers, all);
            peers.len()
        };
        assert_eq!(update(1, idle_peers(1)), 200);
        assert_eq!(update(1, idle_peers(2)), 0);
        let mut one_busy = idle_peers(3);
        one_busy[77].tx_bytes = 900;
        assert_eq!(update(1, one_busy.clone()), 1);
        assert_eq!(update(2, one_busy), 200);
        assert_eq!(update(2, Vec::new()), 0);
    }
}
