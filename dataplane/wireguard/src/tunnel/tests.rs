//! Two tunnels, or one and an independent implementation: boringtun. The tests set the time.

use super::*;
use crate::{Admission, HandshakeLimiter, Message, Secret, message::OVERHEAD};
use boringtun::noise::{Tunn, TunnResult};
use std::net::SocketAddr;
use x25519_dalek::{PublicKey, StaticSecret};

const SECOND: Duration = Duration::from_secs(1);
const CIPHERS: [Cipher; 2] = [Cipher::ChaCha20Poly1305, Cipher::Aes256Gcm];

fn identity() -> Arc<Identity> {
    Arc::new(Identity::new(Secret::random()))
}

/// A tunnel to `peer`.
fn tunnel(own: &Arc<Identity>, peer: &Arc<Identity>, index: u32) -> Tunnel {
    Tunnel::new(own.clone(), *peer.public(), index)
}

fn pair() -> [Tunnel; 2] {
    let (a, b) = (identity(), identity());
    [tunnel(&a, &b, 1), tunnel(&b, &a, 2)]
}

fn initiation(from: &mut Tunnel, now: Instant) -> [u8; INITIATION_LEN] {
    let mut message = [0; INITIATION_LEN];
    assert!(from.initiate(true, &mut message, now));
    message
}

fn response(
    from: &mut Tunnel,
    to: &[u8; INITIATION_LEN],
    now: Instant,
) -> Result<[u8; RESPONSE_LEN], Refused> {
    let read = Initiation::read(&from.own, &CIPHERS, to).unwrap();
    let mut message = [0; RESPONSE_LEN];
    assert_eq!(*read.peer(), from.peer);
    from.handle_initiation(read, &mut message, now)?;
    Ok(message)
}

fn seal(from: &mut Tunnel, text: &[u8], now: Instant) -> Option<Vec<u8>> {
    let mut header = [0; 16];
    let Sending { key, counter } = from.begin_message(!text.is_empty(), &mut header, now)?;
    let mut sealed = [text, &[0; 16]].concat();
    key.seal(counter, &mut sealed);
    Some([&header[..], &sealed].concat())
}

fn open(to: &mut Tunnel, message: &[u8], now: Instant) -> Result<Vec<u8>, Refused> {
    let Some(Message::Data { receiver, counter }) = Message::parse(message) else { panic!() };
    let mut text = message[16..].to_vec();
    let key = to.receiving_key(receiver, counter, now)?;
    key.open(counter, &mut text).map_err(|_| Refused::NotAuthentic)?;
    text.truncate(message.len() - OVERHEAD);
    to.accept(receiver, counter, !text.is_empty(), now)?;
    Ok(text)
}

/// a begins a session with b and sends a keepalive.
fn connect(a: &mut Tunnel, b: &mut Tunnel, now: Instant) {
    let first = initiation(a, now);
    let answer = response(b, &first, now).unwrap();
    a.handle_response(&answer, now).unwrap();
    assert_eq!(seal(b, b"", now), None, "the session is not confirmed yet");
    let message = seal(a, b"", now).unwrap();
    assert_eq!(open(b, &message, now), Ok(vec![]));
}

#[test]
fn a_session_carries_both_directions_and_accepts_each_message_once() {
    let ([mut a, mut b], now) = (pair(), Instant::now());
    connect(&mut a, &mut b, now);
    for text in [&b"one"[..], &[7; 1_420]] {
        for _ in 0..2 {
            let message = seal(&mut a, text, now).unwrap();
            assert_eq!(open(&mut b, &message, now).unwrap(), text);
            assert_eq!(open(&mut b, &message, now), Err(Refused::Replayed));
            std::mem::swap(&mut a, &mut b);
        }
    }
    let mut altered = seal(&mut a, b"two", now).unwrap();
    altered[17] ^= 1;
    assert_eq!(open(&mut b, &altered, now), Err(Refused::NotAuthentic));
    altered[17] ^= 1;
    assert_eq!(open(&mut b, &altered, now).unwrap(), b"two");
    altered[4] ^= 1;
    assert_eq!(open(&mut b, &altered, now), Err(Refused::UnknownSession));
}

#[test]
fn the_node_that_begins_a_session_chooses_its_cipher() {
    for cipher in CIPHERS {
        let ([mut a, mut b], now) = (pair(), Instant::now());
        a.set_cipher(cipher);
        connect(&mut a, &mut b, now);
        assert_eq!([a.session_cipher(), b.session_cipher()], [Some(cipher); 2]);
        for _ in 0..2 {
            let message = seal(&mut a, &[7; 1_420], now).unwrap();
            assert_eq!(open(&mut b, &message, now).unwrap(), [7; 1_420]);
            std::mem::swap(&mut a, &mut b);
        }
    }
}

#[test]
fn a_handshake_with_a_cipher_that_the_node_does_not_accept_is_not_read() {
    let ([mut a, b], now) = (pair(), Instant::now());
    for (cipher, other) in CIPHERS.into_iter().zip(CIPHERS.into_iter().rev()) {
        a.set_cipher(cipher);
        let message = initiation(&mut a, now);
        assert!(Initiation::read(&b.own, &[other], &message).is_none());
        assert!(Initiation::read(&b.own, &[other, cipher], &message).is_some());
    }
}

#[test]
fn a_session_with_aes_is_renewed_after_fewer_messages() {
    for (cipher, due) in CIPHERS.into_iter().zip([Due::Nothing, Due::Handshake]) {
        let ([mut a, mut b], now) = (pair(), Instant::now());
        a.set_cipher(cipher);
        connect(&mut a, &mut b, now);
        a.current.as_mut().unwrap().counter = 1 << 28;
        assert_eq!(a.poll(now), due);
    }
}

#[test]
fn a_forged_or_overtaken_response_does_not_change_the_handshake() {
    let ([mut a, mut b], now) = (pair(), Instant::now());
    let old = initiation(&mut a, now);
    let late = response(&mut b, &old, now).unwrap();
    let first = initiation(&mut a, now);
    let answer = response(&mut b, &first, now).unwrap();
    for at in [13, 50] {
        let mut forged = answer;
        forged[at] ^= 1;
        assert_eq!(a.handle_response(&forged, now), Err(Refused::NotAuthentic));
    }
    assert_eq!(a.handle_response(&answer, now), Ok(()));
    assert_eq!(a.handle_response(&late, now), Err(Refused::UnknownSession));
    assert_eq!(a.handle_response(&answer, now), Err(Refused::UnknownSession));
    assert_eq!(response(&mut b, &first, now), Err(Refused::Replayed));
    assert_eq!(response(&mut b, &old, now), Err(Refused::Replayed));
}

#[test]
fn a_response_counts_after_the_handshake_was_repeated_or_stopped() {
    let [mut a, mut b] = pair();
    let start = Instant::now();
    let times = [start, start + 5 * SECOND];
    let responses = times.map(|sent| response(&mut b, &initiation(&mut a, sent), sent).unwrap());
    a.stop_initiating();
    let now = start + 20 * SECOND;
    assert_eq!(a.poll(now), Due::Nothing);
    for (late, sent) in responses.iter().zip(times) {
        assert_eq!(a.initiation_time(late), Some(sent));
        assert_eq!(a.handle_response(late, now), Ok(()));
        let message = seal(&mut a, b"late", now).unwrap();
        assert_eq!(open(&mut b, &message, now).unwrap(), b"late");
    }
}

#[test]
fn a_peer_whose_clock_was_ahead_before_its_restart_gets_a_handshake() {
    let ([mut a, mut b], now) = (pair(), Instant::now());
    let (first, second) = (initiation(&mut a, now), initiation(&mut a, now));
    // As after a handshake of a later century.
    b.peer_timestamp[..8].copy_from_slice(&(1_u64 << 62 | 1 << 33).to_be_bytes());
    assert_eq!(response(&mut b, &first, now), Err(Refused::Replayed));
    assert_eq!(b.poll(now), Due::Handshake);
    let from_b = initiation(&mut b, now);
    let answer = response(&mut a, &from_b, now).unwrap();
    b.handle_response(&answer, now).unwrap();
    let message = seal(&mut b, b"here", now).unwrap();
    assert_eq!(open(&mut a, &message, now).unwrap(), b"here");
    // A replay causes no more handshakes than a lost message.
    for (seconds, due) in [(4, Due::Nothing), (5, Due::Handshake)] {
        let now = now + SECOND * seconds;
        assert_eq!(response(&mut b, &second, now), Err(Refused::Replayed));
        assert_eq!(b.poll(now), due);
    }
}

#[test]
fn one_of_two_simultaneous_handshakes_is_abandoned() {
    let ([mut a, mut b], now) = (pair(), Instant::now());
    a.set_peer_is_shoal();
    b.set_peer_is_shoal();
    let [from_a, from_b] = [initiation(&mut a, now), initiation(&mut b, now)];
    let to_a = response(&mut b, &from_a, now).unwrap();
    let to_b = response(&mut a, &from_b, now).unwrap();
    let finished = [a.handle_response(&to_a, now), b.handle_response(&to_b, now)];
    assert_eq!(finished.iter().filter(|end| end.is_ok()).count(), 1, "{finished:?}");
    if finished[0].is_err() {
        std::mem::swap(&mut a, &mut b);
    }
    assert!(b.is_busy(), "it retries if no message comes");
    let message = seal(&mut a, b"", now).unwrap();
    open(&mut b, &message, now).unwrap();
    assert!(!b.is_busy());
    for _ in 0..4 {
        let message = seal(&mut a, b"both", now).unwrap();
        assert_eq!(open(&mut b, &message, now).unwrap(), b"both");
        std::mem::swap(&mut a, &mut b);
    }
}

#[test]
fn a_handshake_is_completed_with_a_peer_that_always_abandons_its_own() {
    let (mut nodes, now) = (pair(), Instant::now());
    nodes.sort_by_key(|node| *node.own.public());
    let [mut ours, mut theirs] = nodes;
    let [from_us, from_them] = [initiation(&mut ours, now), initiation(&mut theirs, now)];
    let to_us = response(&mut theirs, &from_us, now).unwrap();
    theirs.attempt = None;
    response(&mut ours, &from_them, now).unwrap();
    assert_eq!(ours.handle_response(&to_us, now), Ok(()));
    let message = seal(&mut ours, b"one", now).unwrap();
    assert_eq!(open(&mut theirs, &message, now).unwrap(), b"one");
}

#[test]
fn timers_expire_as_in_the_paper() {
    let ([mut a, mut b], start) = (pair(), Instant::now());
    let at = |seconds: u32| start + SECOND * seconds;
    connect(&mut a, &mut b, start);
    assert_eq!([a.poll(at(100)), b.poll(at(100))], [Due::Nothing; 2], "no packets were sent");

    // A node that received a packet sends a keepalive after 10 s. A node that waits longer for a
    // response begins a handshake.
    let message = seal(&mut a, b"hello", at(100)).unwrap();
    open(&mut b, &message, at(100)).unwrap();
    assert_eq!([a.poll(at(109)), b.poll(at(109))], [Due::Nothing; 2]);
    assert_eq!([a.poll(at(110)), b.poll(at(110))], [Due::Nothing, Due::Keepalive]);
    assert_eq!(a.poll(at(115)), Due::Handshake);
    let message = seal(&mut b, b"", at(115)).unwrap();
    open(&mut a, &message, at(115)).unwrap();

    // The node that began a used session renews it.
    assert_eq!([a.poll(at(119)), b.poll(at(119))], [Due::Nothing; 2]);
    assert_eq!([a.poll(at(120)), b.poll(at(120))], [Due::Handshake, Due::Nothing]);
    initiation(&mut a, at(120));
    assert_eq!(a.poll(at(124)), Due::Nothing);
    assert_eq!(a.poll(at(126)), Due::Handshake);

    // The session expires, and the retries end.
    assert!(a.age(at(179)).is_some() && a.age(at(180)).is_none());
    assert!(a.enqueue(b"waits", 16) && a.enqueue(b"too", 3));
    assert_eq!(a.poll(at(210)), Due::GaveUp(2));
    assert_eq!([a.poll(at(211)), b.poll(at(211))], [Due::Nothing; 2]);
    assert_eq!([seal(&mut a, b"", at(211)), seal(&mut b, b"", at(211))], [None, None]);
}

#[test]
fn above_the_limit_a_cookie_admits_its_receiver() {
    let ([mut a, b], now) = (pair(), Instant::now());
    let (from, elsewhere): (SocketAddr, SocketAddr) =
        ("192.0.2.1:7".parse().unwrap(), "192.0.2.1:8".parse().unwrap());
    // Half of the limit is for one address.
    let mut limiter = HandshakeLimiter::new(b.own.public(), 4, now);
    let first = initiation(&mut a, now);
    let mut altered = first;
    altered[20] ^= 1;
    assert_eq!(
        limiter.admit(from, &altered),
        Admission::Rejected,
        "it does not count towards the limit"
    );
    assert_eq!(
        [(); 2].map(|()| limiter.admit(from, &first)),
        [Admission::Accepted, Admission::Accepted]
    );
    let Admission::Cookie(cookie) = limiter.admit(from, &first) else { panic!("it was accepted") };
    let mut forged = cookie;
    forged[40] ^= 1;
    assert_eq!(a.handle_cookie(&forged, now), Err(Refused::NotAuthentic));
    assert_eq!(a.handle_cookie(&cookie, now), Ok(()));
    assert_eq!(a.handle_cookie(&cookie, now), Err(Refused::NotAuthentic), "the cookie was used");

    let second = initiation(&mut a, now);
    assert_eq!(limiter.admit(from, &second), Admission::Accepted);
    assert!(matches!(limiter.admit(elsewhere, &second), Admission::Cookie(_)));
    limiter.tick(now + SECOND);
    assert_eq!(limiter.admit(elsewhere, &first), Admission::Accepted, "a new second");
    // After two minutes the secret is renewed and the cookie has expired.
    limiter.tick(now + 120 * SECOND);
    (0..2).for_each(|_| assert_eq!(limiter.admit(from, &first), Admission::Accepted));
    assert!(matches!(limiter.admit(from, &second), Admission::Cookie(_)));
    assert_eq!(initiation(&mut a, now + 120 * SECOND)[132..], [0; 16]);
}

/// Otherwise one host that knows the public key could keep this one busy.
#[test]
fn a_cookie_admits_a_part_of_the_limit_and_no_others_messages_count_against_it() {
    let ([mut a, b], now) = (pair(), Instant::now());
    let [from, other]: [SocketAddr; 2] =
        ["[2001:db8::1]:7", "[2001:db8:0:1::1]:7"].map(|text| text.parse().unwrap());
    let mut limiter = HandshakeLimiter::new(b.own.public(), 4, now);
    let first = initiation(&mut a, now);
    (0..2).for_each(|_| assert_eq!(limiter.admit(from, &first), Admission::Accepted));
    let Admission::Cookie(cookie) = limiter.admit(from, &first) else { panic!("it was accepted") };
    a.handle_cookie(&cookie, now).unwrap();
    let second = initiation(&mut a, now);
    let neighbour = "[2001:db8::2]:7".parse().unwrap();
    assert!(matches!(limiter.admit(neighbour, &first), Admission::Cookie(_)), "it is one network");
    (0..2).for_each(|_| assert_eq!(limiter.admit(from, &second), Admission::Accepted));
    assert_eq!(limiter.admit(from, &second), Admission::TooMany);
    assert_eq!(limiter.admit(other, &first), Admission::Accepted, "half of the limit is left");
    limiter.tick(now + SECOND);
    assert_eq!(limiter.admit(from, &second), Admission::Accepted);
}

/// Handshakes from either side, packets, and a cookie.
#[test]
fn boringtun_understands_the_protocol() {
    let (own, theirs, now) = (identity(), StaticSecret::random(), Instant::now());
    let (public, mut room) = (PublicKey::from(&theirs), [0; 2_048]);
    let mut ours = Tunnel::new(own.clone(), public.to_bytes(), 1);
    let mut other = Tunn::new(theirs, PublicKey::from(*own.public()), None, None, 2, None);
    let ping = [&[0x45, 0, 0, 24][..], &[0; 8], &[10, 0, 0, 1, 10, 0, 0, 2], b"ping"].concat();

    for ours_begins in [true, false] {
        if ours_begins {
            let first = initiation(&mut ours, now);
            let answer = match other.decapsulate(None, &first, &mut room) {
                TunnResult::WriteToNetwork(answer) => <[u8; RESPONSE_LEN]>::try_from(&*answer),
                other => panic!("{other:?}"),
            };
            ours.handle_response(&answer.unwrap(), now).unwrap();
        } else {
            let first = match other.format_handshake_initiation(&mut room, true) {
                TunnResult::WriteToNetwork(first) => <[u8; INITIATION_LEN]>::try_from(&*first),
                other => panic!("{other:?}"),
            };
            let answer = response(&mut ours, &first.unwrap(), now).unwrap();
            let TunnResult::WriteToNetwork(confirmation) =
                other.decapsulate(None, &answer, &mut room)
            else {
                panic!("no keepalive");
            };
            assert_eq!(open(&mut ours, confirmation, now), Ok(vec![]));
        }
        let message = seal(&mut ours, &ping, now).unwrap();
        match other.decapsulate(None, &message, &mut room) {
            TunnResult::WriteToTunnelV4(packet, _) => assert_eq!(packet, ping),
            other => panic!("{other:?}"),
        }
        let TunnResult::WriteToNetwork(message) = other.encapsulate(&ping, &mut room) else {
            panic!("no session");
        };
        assert_eq!(open(&mut ours, message, now).unwrap(), ping);
    }

    let mut limiter = HandshakeLimiter::new(public.as_bytes(), 0, now);
    let first = initiation(&mut ours, now);
    let Admission::Cookie(cookie) = limiter.admit("[::1]:1".parse().unwrap(), &first) else {
        panic!()
    };
    ours.handle_cookie(&cookie, now).unwrap();
}
