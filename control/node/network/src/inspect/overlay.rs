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
    let overloaded = before.overloaded || now.overloaded;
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
            rate_bytes_per_second: peer.rate,
            loaded_round_trip_seconds: peer.loaded_round_trip,
            shaped: peer.shaped,
            loss: peer.loss,
            mtu: peer.mtu,
            clock_ahead_seconds: peer.clock_ahead,
            lane: peer.lane.clone(),
            lane_packets: peer.lane_packets,
            received_bytes: peer.rx_bytes,
            sent_bytes: peer.tx_bytes,
            received_bytes_per_second: received as f64 / between.as_secs_f64(),
            sent_bytes_per_second: sent as f64 / between.as_secs_f64(),
            unresponsive: peer.unresponsive || peer.unanswered,
            problems: Vec::new(),
        };
        shown.explanation = shown.explain_obstacle(node);
        if probed && peer.pending && !peer.unanswered {
            shown.problems.push("the path was not measured in time; check again".to_owned());
        } else if probed {
            shown.problems = shown.find_problems(now.mtu, received > 0, came);
            if let Some(problem) = shown.problems.first_mut()
                && peer.round_trip.is_none()
            {
                problem.push_str(RELAY_REMEDY);
            }
        }
        if overloaded {
            shown.blame_overload(node, now.mtu);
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
        overloaded,
        error: String::new(),
    }
}

/// The overlay without the peers that are unused or flawless.
pub(crate) fn suspect_paths(status: &NetStatus) -> Overlay {
    let is_suspect = |peer: &&PeerReport| {
        let is_flawed = peer.loss.is_some_and(|loss| loss > 0.0 || peer.mtu != Some(status.mtu));
        is_flawed
            || peer.unresponsive
            || peer.unanswered
            || ["tls", "relayed"].contains(&peer.path.as_str())
    };
    let part = NetStatus {
        mtu: status.mtu,
        overloaded: status.overloaded,
        peers: status.peers.iter().filter(is_suspect).cloned().collect(),
        ..NetStatus::default()
    };
    // No rates are needed, so one status is enough.
    overlay("", &part, &part, Duration::from_secs(1), false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::{PathFault, Timestamp};

    fn unused() -> PeerReport {
        PeerReport { endpoint: "192.0.2.2:51820".parse().ok(), ..PeerReport::default() }
    }

    #[test]
    fn only_a_peer_that_was_tried_can_have_a_faulty_path() {
        let measured = |loss, mtu| PeerReport { loss: Some(loss), mtu: Some(mtu), ..unused() };
        let peers = vec![
            unused(),
            measured(0.0, 1_420),
            PeerReport { unanswered: true, ..unused() },
            measured(0.5, 1_420),
            measured(0.0, 1_300),
        ];
        let suspects = suspect_paths(&NetStatus { mtu: 1_420, peers, ..NetStatus::default() });
        assert_eq!(suspects.peers.len(), 3);
        let faults =
            Vec::from_iter(suspects.faulty_paths(Timestamp(1)).iter().map(|path| path.fault));
        assert_eq!(faults, [PathFault::Blocked, PathFault::Loss(50), PathFault::Mtu(1_300)]);
    }

    #[test]
    fn a_check_blames_the_port_only_if_the_peer_was_tried_without_overload() {
        let blocked = PeerReport { unanswered: true, ..unused() };
        for (peer, overloaded, expected) in [
            (blocked.clone(), false, "open port 51820"),
            (blocked, true, "alpha is overloaded"),
            (PeerReport { pending: true, ..unused() }, false, "not measured"),
        ] {
            let status = NetStatus { overloaded, peers: vec![peer], ..NetStatus::default() };
            let checked = overlay("alpha", &status, &status, Duration::from_secs(1), true);
            let problems = &checked.peers[0].problems;
            assert!(problems.len() == 1 && problems[0].contains(expected), "{problems:?}");
        }
    }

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
