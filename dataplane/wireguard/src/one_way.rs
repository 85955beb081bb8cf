//! Handshakes for sessions that other code carries, and only from the initiator to the responder.
//!
//! The messages have to travel inside a tunnel between the same two keys, which keeps replays and
//! strangers out. So they have no MACs, and their timestamp is zero, which no tunnel accepts.

use crate::{
    Cipher, INITIATION_LEN, Identity, Initiation, RESPONSE_LEN, handshake::InitiatedHandshake,
    message::read_index,
};
use std::sync::Arc;
use zeroize::Zeroizing;

/// The key of ChaCha20-Poly1305 for such a session.
pub type OneWayKey = Box<Zeroizing<[u8; 32]>>;

/// The sender's side of a handshake.
pub struct OneWayHandshake(InitiatedHandshake);

impl OneWayHandshake {
    /// Begins a handshake, and returns the initiation for the peer.
    #[must_use]
    pub fn begin(own: &Arc<Identity>, peer: &[u8; 32]) -> (OneWayHandshake, [u8; INITIATION_LEN]) {
        let (mut message, cipher) = ([0; INITIATION_LEN], Cipher::ChaCha20Poly1305);
        let handshake = InitiatedHandshake::new(own, peer, cipher, (0, &[0; 12]), &mut message);
        (OneWayHandshake(handshake), message)
    }

    /// Answers an initiation of `peer` with a session that has this index. None if it is not authentic.
    #[must_use]
    pub fn answer(
        own: &Arc<Identity>,
        peer: &[u8; 32],
        initiation: &[u8; INITIATION_LEN],
        index: u32,
    ) -> Option<(OneWayKey, [u8; RESPONSE_LEN])> {
        let initiation = Initiation::read(own, &[Cipher::ChaCha20Poly1305], initiation);
        let mut response = [0; RESPONSE_LEN];
        let [key, _] = initiation.filter(|i| i.peer() == peer)?.answer_raw(index, &mut response)?;
        Some((key, response))
    }

    /// Returns the key and the peer's index. It consumes the handshake, so that a repeated response
    /// cannot give the same key a second counter.
    #[must_use]
    pub fn finish(mut self, response: &[u8; RESPONSE_LEN]) -> Option<(OneWayKey, u32)> {
        let [key, _] = self.0.finish_raw(response)?;
        Some((key, read_index(response, 4)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Refused, Secret, Tunnel};
    use std::time::Instant;

    #[test]
    fn both_sides_get_one_key_that_no_other_handshake_has() {
        let [a, b, c] = [(); 3].map(|()| Arc::new(Identity::new(Secret::random())));
        let (handshake, initiation) = OneWayHandshake::begin(&a, b.public());
        let answer = |peer: &Identity| OneWayHandshake::answer(&b, peer.public(), &initiation, 7);
        assert!(answer(&c).is_none(), "it is another peer's");
        let ((key, response), (again, _)) = (answer(&a).unwrap(), answer(&a).unwrap());
        assert_ne!(key, again);
        assert_eq!(handshake.finish(&response), Some((key, 7)));
        assert_eq!(OneWayHandshake::begin(&a, b.public()).0.finish(&response), None);

        let read = Initiation::read(&b, &[Cipher::default()], &initiation).unwrap();
        let mut tunnel = Tunnel::new(b, *a.public(), 1);
        let answered = tunnel.handle_initiation(read, &mut [0; RESPONSE_LEN], Instant::now());
        assert_eq!(answered, Err(Refused::Replayed));
    }
}
