//! State of the overlay's peers, from two readings of the `shoal net` process's status.
use shoal_model::{Overlay, OverlayPeer};
use shoal_net::{NetStatus, PeerReport};
use std::{collections::HashMap, time::Duration};

/// The engine's drop reason for handshakes with an unknown key.
const UNKNOWN_PEER: &str = "unknown_peer";

/// Opening a port is not possible everywhere.
const RELAY_REMEDY: &str = concat!(
    "; behind NAT or a closed firewall, check instead that the node is up, ",
    "and give a manager the label ",
    shoal_labels::name!(RELAY),
    "=true"
);

/// `probed`: the paths were probed between the two readings.
pub fn overlay(
    node: &str,
    before: &NetStatus,
    now: &NetStatus,
    between: Duration,
    probed: bool,
) -> Overlay {
    let unknown_peers =
        |status: &NetStatus| status.drops.get(UNKNOWN_PEER).copied().unwrap_or_default();
    let came = unknown_peers(now).saturating_sub(unknown_peers(before));
    let earlier: HashMap<_, _> = before.peers.iter().map(|peer| (&peer.public_key, peer)).collect();
    let peer = |peer: &PeerReport| {
        let was = earlier.get(&peer.public_key).copied();
        let more = |bytes: fn(&PeerReport) -> u64| {
            bytes(peer).saturating_sub(was.map_or_else(|| bytes(peer), bytes))
        };
        let (received, sent) = (more(|peer| peer.rx_bytes), more(|peer| peer.tx_bytes));
        let mut shown = OverlayPeer {
            node: peer.hostname.clone(),
            public_key: peer.public_key.clone(),
            endpoint: peer.endpoint,
            handshake_seconds: peer.last_handshake,
            path: peer.path.clone(),
            relay: peer.relay.clone(),
            obstacle: peer.obstacle.clone(),
            explanation: String::new(),
            aes: peer.aes,
            plain: false,
            round_trip_seconds: peer.round_trip,
            loss: peer.loss,
            mtu: peer.mtu,
            clock_ahead_seconds: peer.clock_ahead,
            lane: peer.lane.clone(),
            lane_packets: peer.lane_packets,
            received_bytes: peer.rx_bytes,
            sent_bytes: peer.tx_bytes,
            received_bytes_per_second: received as f64 / between.as_secs_f64(),
            sent_bytes_per_second: sent as f64 / between.as_secs_f64(),
            unresponsive: peer.unresponsive,
            problems: Vec::new(),
        };
        shown.explanation = shown.explain_obstacle(node);
        if probed {
            shown.problems = shown.find_problems(now.mtu, received > 0, came);
            if let Some(problem) = shown.problems.first_mut()
                && peer.round_trip.is_none()
            {
                problem.push_str(RELAY_REMEDY);
            }
        }
        shown
    };
    let mut peers = Vec::from_iter(now.peers.iter().map(peer));
    peers.sort_by(|a, b| a.node.cmp(&b.node));
    Overlay {
        node: node.to_owned(),
        public_key: now.public_key.clone(),
        mtu: now.mtu,
        peers,
        ..Overlay::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_time_between_readings_and_problems_need_a_probe() {
        let peer = |rx_bytes, tx_bytes| PeerReport {
            hostname: "beta".to_owned(),
            public_key: "key".to_owned(),
            endpoint: "192.0.2.2:51820".parse().ok(),
            rx_bytes,
            tx_bytes,
            ..PeerReport::default()
        };
        let status = |peer| NetStatus { mtu: 1_420, peers: vec![peer], ..NetStatus::default() };
        let (before, now) = (status(peer(100, 0)), status(peer(100, 5_000)));
        let half = Duration::from_millis(500);
        let seen = overlay("alpha", &before, &now, half, false);
        let beta = &seen.peers[0];
        assert_eq!((beta.received_bytes_per_second, beta.sent_bytes_per_second), (0.0, 10_000.0));
        assert!(beta.problems.is_empty());
        let checked = overlay("alpha", &before, &now, half, true);
        assert!(checked.peers[0].problems[0].contains("does not respond"));
        assert!(checked.peers[0].problems[0].ends_with("shoal.relay=true"));
    }
}
