//! The two messages of a handshake, and the resulting keys.

use crate::{
    curve::Identity,
    message::{INITIATION, INITIATION_LEN, RESPONSE, RESPONSE_LEN, read_index},
    noise,
};
use shoal_cipher::{Cipher, Key};
use snow::HandshakeState;
use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use zeroize::{Zeroize as _, Zeroizing};

/// Where an initiation and a response hold their Noise messages.
const INITIATION_NOISE: std::ops::Range<usize> = 8..116;
const RESPONSE_NOISE: std::ops::Range<usize> = 12..60;

/// Seconds by which the clocks of nodes may differ for an initiation to count as recent.
const RECENT: u64 = 10;

/// A timestamp (TAI64N). Each initiation must have a later one than the sender's last.
pub(crate) type Tai64n = [u8; 12];

/// This host's time. The next timestamp after `last` if that is not later.
pub(crate) fn timestamp_after(last: &Tai64n) -> Tai64n {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = timestamp(rounded(now));
    if now > *last {
        return now;
    }
    let nanos = last[8..].try_into().map_or(0, u32::from_be_bytes) + 1;
    let second = Duration::from_secs(seconds(last).saturating_sub(EPOCH));
    timestamp(second + Duration::from_nanos(nanos.into()))
}

/// 1970 in TAI64N, ten seconds ahead of UTC. Later leap seconds do not matter for the order. All
/// implementations begin here, so that a peer accepts the next one of them after another.
const EPOCH: u64 = (1 << 62) + 10;
/// Precision of timestamps, nanoseconds: that of all implementations. A peer should not learn more
/// of this host's clock.
const PRECISION: u32 = 1 << 24;
/// Two processes that begin handshakes within this time may use the same timestamp.
pub const TIMESTAMP_STEP: Duration = Duration::new(0, PRECISION);

fn rounded(time: Duration) -> Duration {
    Duration::new(time.as_secs(), time.subsec_nanos() / PRECISION * PRECISION)
}

fn timestamp(since_1970: Duration) -> Tai64n {
    let mut timestamp = [0; 12];
    timestamp[..8].copy_from_slice(&(EPOCH + since_1970.as_secs()).to_be_bytes());
    timestamp[8..].copy_from_slice(&since_1970.subsec_nanos().to_be_bytes());
    timestamp
}

fn seconds(timestamp: &Tai64n) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| timestamp[at]))
}

/// The keys of a session.
pub(crate) struct Keys {
    pub(crate) sending: Key,
    pub(crate) receiving: Key,
    /// Index of the session at the peer.
    pub(crate) peer_index: u32,
}

/// A handshake that this node has begun.
pub(crate) struct InitiatedHandshake {
    state: Box<HandshakeState>,
    cipher: Cipher,
    /// Index of the handshake, and then of the session, at this node.
    pub(crate) index: u32,
}

impl InitiatedHandshake {
    /// Writes the initiation but for its MACs, the last 32 bytes.
    pub(crate) fn new(
        own: &Arc<Identity>,
        peer: &[u8; 32],
        cipher: Cipher,
        (index, timestamp): (u32, &Tai64n),
        message: &mut [u8; INITIATION_LEN],
    ) -> InitiatedHandshake {
        let builder = noise::handshake(own, cipher).remote_public_key(peer);
        let state = builder.and_then(|builder| builder.build_initiator());
        let mut state = Box::new(state.expect("all it needs is there"));
        message[..4].copy_from_slice(&INITIATION);
        message[4..8].copy_from_slice(&index.to_le_bytes());
        // Fails if the peer's key is a point of small order. No valid key is one. The peer refuses
        // the message.
        let _ = state.write_message(timestamp, &mut message[INITIATION_NOISE]);
        InitiatedHandshake { state, cipher, index }
    }

    /// Returns the keys. None if the message is not authentic: the peer's response may still
    /// arrive.
    pub(crate) fn finish(&mut self, message: &[u8; RESPONSE_LEN]) -> Option<Keys> {
        let [sending, receiving] = self.finish_raw(message)?.map(|key| Key::new(self.cipher, &key));
        Some(Keys { sending, receiving, peer_index: read_index(message, 4) })
    }

    /// The same, with the keys as bytes.
    pub(crate) fn finish_raw(&mut self, message: &[u8; RESPONSE_LEN]) -> Option<RawKeys> {
        self.state.read_message(&message[RESPONSE_NOISE], &mut []).ok()?;
        Some(split(&mut self.state))
    }
}

/// A handshake that a peer has begun.
pub struct Initiation {
    state: Box<HandshakeState>,
    cipher: Cipher,
    peer: [u8; 32],
    pub(crate) timestamp: Tai64n,
    /// Index of the session at the peer.
    peer_index: u32,
}

impl Initiation {
    /// Decrypts an initiation and finds its sender. None if it is not for the key `own`, not
    /// authentic, or for another cipher than `ciphers`. A message does not say its cipher, so all of
    /// them are tried. Takes two multiplications on the curve: call
    /// [`crate::HandshakeLimiter::admit`] first.
    #[must_use]
    pub fn read(
        own: &Arc<Identity>,
        ciphers: &[Cipher],
        message: &[u8; INITIATION_LEN],
    ) -> Option<Initiation> {
        ciphers.iter().find_map(|cipher| Initiation::read_with(own, *cipher, message))
    }

    fn read_with(
        own: &Arc<Identity>,
        cipher: Cipher,
        message: &[u8; INITIATION_LEN],
    ) -> Option<Initiation> {
        let mut state = Box::new(noise::handshake(own, cipher).build_responder().ok()?);
        let mut timestamp = [0; 12];
        state.read_message(&message[INITIATION_NOISE], &mut timestamp).ok().filter(|n| *n == 12)?;
        let peer = state.get_remote_static()?.try_into().ok()?;
        Some(Initiation { state, cipher, peer, timestamp, peer_index: read_index(message, 4) })
    }

    /// Public key of the sender.
    #[must_use]
    pub fn peer(&self) -> &[u8; 32] {
        &self.peer
    }

    /// The cipher of the session.
    pub(crate) fn cipher(&self) -> Cipher {
        self.cipher
    }

    /// Whether it was begun just now, by the clocks of both nodes.
    pub(crate) fn is_recent(&self) -> bool {
        let now = timestamp_after(&[0; 12]);
        seconds(&self.timestamp).abs_diff(seconds(&now)) < RECENT
    }

    /// Writes the response but for its MACs, the last 32 bytes. `index`: of the session at this
    /// node.
    pub(crate) fn answer(self, index: u32, message: &mut [u8; RESPONSE_LEN]) -> Option<Keys> {
        let (cipher, peer_index) = (self.cipher, self.peer_index);
        let [receiving, sending] =
            self.answer_raw(index, message)?.map(|key| Key::new(cipher, &key));
        Some(Keys { sending, receiving, peer_index })
    }

    /// The same, with the keys as bytes.
    pub(crate) fn answer_raw(
        mut self,
        index: u32,
        message: &mut [u8; RESPONSE_LEN],
    ) -> Option<RawKeys> {
        message[..4].copy_from_slice(&RESPONSE);
        message[4..8].copy_from_slice(&index.to_le_bytes());
        message[8..12].copy_from_slice(&self.peer_index.to_le_bytes());
        self.state.write_message(&[], &mut message[RESPONSE_NOISE]).ok()?;
        Some(split(&mut self.state))
    }
}

/// The initiator's sending key, then the responder's.
/// They are boxed, so that a move leaves no copy.
type RawKeys = [Box<Zeroizing<[u8; 32]>>; 2];

fn split(state: &mut HandshakeState) -> RawKeys {
    let (mut first, mut second) = state.dangerously_get_raw_split();
    let keys = [&first, &second].map(|key| Box::new(Zeroizing::new(*key)));
    first.zeroize();
    second.zeroize();
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_increase_also_when_the_clock_was_set_back() {
        let first = timestamp_after(&[0; 12]);
        let ahead = timestamp(Duration::new(1 << 40, 999_999_999));
        let next = timestamp_after(&ahead);
        assert!(first < ahead && ahead < next && next < timestamp_after(&next));
        assert_eq!(next, timestamp(Duration::from_secs((1 << 40) + 1)));
    }

    /// As `tai64n_now` in the kernel (`drivers/net/wireguard/noise.c`).
    #[test]
    fn timestamps_are_those_of_other_implementations() {
        let time = rounded(Duration::new(1_700_000_000, 999_999_999));
        let nanos = 999_999_999_u32 & !0xff_ffff;
        let expected = [&0x4000_0000_6553_f10a_u64.to_be_bytes()[..], &nanos.to_be_bytes()];
        assert_eq!(timestamp(time)[..], expected.concat());
    }
}
