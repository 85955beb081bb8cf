//! When checksums are omitted.

use super::*;
use crate::packet::omitted::MARK;
use shoal_wireguard::REJECT_AFTER_TIME;

const OF_A: OverlayAddresses =
    OverlayAddresses { own: Ipv4Addr::new(10, 0, 0, 1), peer: Ipv4Addr::new(10, 0, 0, 2) };
const OF_B: OverlayAddresses = OverlayAddresses { own: OF_A.peer, peer: OF_A.own };

fn session(peers: &mut PeerTable) -> &mut PeerSession {
    peers.sessions.values_mut().next().unwrap()
}

fn connected(cipher: Cipher) -> (Node, Node) {
    let (mut a, mut b) = pair();
    session(&mut a.peers).set_cipher(cipher);
    session(&mut a.peers).set_overlay_addresses(Some(OF_A));
    session(&mut b.peers).set_overlay_addresses(Some(OF_B));
    a.send(&ping(0));
    exchange(&mut a, &mut b);
    (a, b)
}

fn long() -> Vec<u8> {
    packet(true, Kind::Tcp, &[1; 1_200], 0x10, 0)
}

fn omits(node: &mut Node) -> bool {
    session(&mut node.peers).checksums(Instant::now()) == Checksums::Omitted
}

#[test]
fn a_waiver_holds_for_one_direction_of_one_session() {
    let (mut a, mut b) = connected(Cipher::Aes256Gcm);
    assert!(!omits(&mut a));
    a.send(&long());
    assert_eq!(exchange(&mut a, &mut b), [vec![], vec![long()]]);
    assert!(omits(&mut a) && !omits(&mut b));
    let expired = Instant::now() + REJECT_AFTER_TIME;
    assert_eq!(session(&mut a.peers).checksums(expired), Checksums::Present, "they are queued");
    session(&mut b.peers).renew(&mut b.out, Instant::now());
    exchange(&mut a, &mut b);
    assert!(!omits(&mut a), "another version may have begun it");
}

#[test]
fn a_late_waiver_does_not_hold_for_the_next_session_which_gets_its_own_after_a_tick() {
    let (mut a, mut b) = connected(Cipher::Aes256Gcm);
    (0..3).for_each(|_| a.send(&long()));
    a.datagrams().iter().for_each(|datagram| drop(b.receive(a.address, datagram)));
    let [late] = &b.datagrams()[..] else { panic!("one in a tick") };
    session(&mut a.peers).renew(&mut a.out, Instant::now());
    exchange(&mut a, &mut b);
    a.receive(b.address, late);
    assert!(!omits(&mut a));
    b.peers.tick(&mut b.out, &mut Batch::new(), Instant::now(), |_, _| {});
    a.send(&long());
    exchange(&mut a, &mut b);
    assert!(omits(&mut a));
}

#[test]
fn a_peer_that_may_be_another_wireguard_gets_no_waiver_and_its_echoes_are_none() {
    let (mut a, mut b) = connected(Cipher::default());
    a.send(&long());
    b.send(&OF_B.reply());
    b.send(&echo::echo(OF_B.own, OF_B.peer, echo::REPLY, b"shoal alive?no sums!"));
    exchange(&mut a, &mut b);
    assert!(!omits(&mut a));
}

#[test]
fn a_mark_is_taken_only_from_a_peer_and_on_tcp() {
    let (mut a, mut b) = connected(Cipher::Aes256Gcm);
    for mut packet in [long(), ping(1)] {
        packet[0] |= MARK;
        a.send(&packet);
        session(&mut a.peers).send_packet(&packet, MTU, &mut a.out, &a.drops, Instant::now());
    }
    assert_eq!(exchange(&mut a, &mut b)[1], [long()]);
    assert_eq!([a, b].map(|node| node.dropped(DropReason::Malformed)), [2, 1]);
}
