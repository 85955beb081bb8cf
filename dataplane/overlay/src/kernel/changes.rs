//! Differences between sets of peers, as netlink messages, and the meaning of the kernel's byte
//! counters. No sockets.

use crate::{Peer, encode_public_key};
use ipnetwork::IpNetwork;
use nl_wireguard::{WireguardIpAddress, WireguardParsedPeerFlags, WireguardPeerParsed};
use std::collections::BTreeMap;

/// Bytes of messages without a packet: initiation, response, keepalive.
const INITIATION: u64 = 148;
const RESPONSE: u64 = 92;
const KEEPALIVE: u64 = 32;

/// The changes from one set of peers, by public key, to another. Removals come first, so that an
/// address can move to another peer in one step.
pub(super) fn difference(
    before: &BTreeMap<[u8; 32], Peer>,
    after: &BTreeMap<[u8; 32], Peer>,
) -> Vec<WireguardPeerParsed> {
    let removed = before.keys().filter(|key| !after.contains_key(*key));
    let removed = removed.map(|key| WireguardPeerParsed::remove(&encode_public_key(key)));
    removed.chain(after.iter().filter_map(|(key, peer)| change(before.get(key), peer))).collect()
}

fn change(before: Option<&Peer>, after: &Peer) -> Option<WireguardPeerParsed> {
    let mut change = WireguardPeerParsed::default();
    // The endpoint is set only if it was changed. Otherwise it would replace the endpoint that the
    // kernel has learned.
    if before.is_none_or(|before| before.endpoint != after.endpoint) {
        change.endpoint = after.endpoint;
    }
    if before.is_none_or(|before| before.keepalive != after.keepalive) {
        change.persistent_keepalive = Some(after.keepalive.unwrap_or_default());
    }
    if before.is_none_or(|before| before.allowed_ips != after.allowed_ips) {
        change.allowed_ips = Some(after.allowed_ips.iter().map(address).collect());
        change.flags = Some(vec![WireguardParsedPeerFlags::ReplaceAllowedIps]);
    }
    let nothing = change == WireguardPeerParsed::default() && before.is_some();
    change.public_key = Some(encode_public_key(&after.public_key));
    (!nothing).then_some(change)
}

/// Sets the interval of the kernel's keepalives to a peer, in seconds, or switches them off.
pub(super) fn keepalive(public_key: &[u8; 32], seconds: Option<u16>) -> WireguardPeerParsed {
    let mut change = WireguardPeerParsed::default();
    change.public_key = Some(encode_public_key(public_key));
    change.persistent_keepalive = Some(seconds.unwrap_or_default());
    change
}

fn address(net: &IpNetwork) -> WireguardIpAddress {
    WireguardIpAddress { ip_addr: net.network(), prefix_length: net.prefix(), flags: None }
}

/// Bytes of the data message for a packet of `length` bytes, on a device with that MTU.
pub(super) fn message_length(length: usize, mtu: u16) -> u64 {
    length.next_multiple_of(16).min(length.max(mtu.into())) as u64 + KEEPALIVE
}

/// Whether a peer was sent packets other than the engine's own. `sent` is the increase of the
/// counter, `own` the bytes of the engine's requests. Data messages are padded to multiples of 16
/// bytes, except for the longest packets. The lengths of handshake messages are no such multiples.
pub(super) fn includes_packets(sent: u64, own: u64) -> bool {
    let sent = sent.saturating_sub(own);
    let handshake = match sent % 16 {
        4 => INITIATION,
        12 => RESPONSE,
        _ => 0,
    };
    sent.saturating_sub(handshake) > KEEPALIVE
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(key: u8, endpoint: &str, nets: &[&str]) -> ([u8; 32], Peer) {
        let allowed_ips = nets.iter().map(|net| net.parse().unwrap()).collect();
        let endpoint = endpoint.parse().ok();
        let public_key = [key; 32];
        (
            public_key,
            Peer {
                public_key,
                endpoint,
                allowed_ips,
                keepalive: Some(25),
                overlay_addresses: None,
                paths: None,
                cipher: crate::Cipher::default(),
            },
        )
    }

    #[test]
    fn only_differences_are_sent() {
        let one = peer(1, "192.0.2.1:1", &["10.0.0.1/32"]);
        let before = BTreeMap::from([one.clone(), peer(2, "192.0.2.2:1", &["10.0.0.2/32"])]);
        assert_eq!(difference(&before, &before), []);
        let moved = peer(2, "192.0.2.2:2", &["10.0.0.2/32"]);
        let changes = difference(&before, &BTreeMap::from([one.clone(), moved]));
        assert_eq!(changes.len(), 1);
        assert_eq!(changes[0].endpoint, "192.0.2.2:2".parse().ok());
        assert!(changes[0].allowed_ips.is_none() && changes[0].flags.is_none());

        // An address moves to another peer: the first peer is removed first.
        let third = peer(3, "192.0.2.3:1", &["10.0.0.2/32"]);
        let changes = difference(&before, &BTreeMap::from([one, third]));
        assert_eq!(changes[0].flags, Some(vec![WireguardParsedPeerFlags::RemoveMe]));
        assert_eq!(changes[1].allowed_ips.as_ref().map(Vec::len), Some(1));
        assert_eq!(changes.len(), 2);
    }

    #[test]
    fn packets_are_distinguished_from_handshakes_and_own_requests() {
        for nothing in [0, KEEPALIVE, INITIATION, RESPONSE, INITIATION + KEEPALIVE] {
            assert!(!includes_packets(nothing, 0), "{nothing}");
            assert!(
                !includes_packets(nothing + message_length(40, 1_420), message_length(40, 1_420)),
                "{nothing}"
            );
        }
        // The first packet of a connection, alone or after a handshake.
        let syn = message_length(60, 1_420);
        assert!(
            includes_packets(syn, 0)
                && includes_packets(syn + INITIATION, 0)
                && includes_packets(syn + 80, 80)
        );
        assert_eq!(
            [message_length(40, 1_420), message_length(1_420, 1_420), message_length(1_400, 1_420)],
            [80, 1_452, 1_440]
        );
    }
}
