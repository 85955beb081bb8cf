//! The secrets that two members share outside their WireGuard sessions.

use ring::{
    hkdf::{HKDF_SHA256, Salt},
    hmac,
};
use subtle::ConstantTimeEq as _;

/// Bytes of a message's authentication tag.
pub(crate) const TAG: usize = 16;
/// Bytes of a frame's token.
pub(crate) const TOKEN: usize = 10;

/// Authenticates messages and frames between two members. It needs no session, because a path has
/// to be found before a handshake can pass.
pub struct PairKey {
    messages: hmac::Key,
    token: [u8; TOKEN],
}

impl PairKey {
    /// Derives the key from the Diffie-Hellman secret of the members' static keys.
    pub fn new(shared: &[u8; 32]) -> PairKey {
        let extracted = Salt::new(HKDF_SHA256, b"shoal overlay paths").extract(shared);
        let derive = |label: &[u8]| -> hmac::Key {
            extracted.expand(&[label], hmac::HMAC_SHA256).expect("as long as the hash").into()
        };
        PairKey { messages: derive(b"messages"), token: truncated(&derive(b"frames"), &[]) }
    }

    pub(crate) fn tag(&self, message: &[u8]) -> [u8; TAG] {
        truncated(&self.messages, message)
    }

    pub(crate) fn has_tagged(&self, message: &[u8], tag: &[u8]) -> bool {
        self.tag(message).ct_eq(tag).into()
    }

    pub(crate) fn token(&self) -> [u8; TOKEN] {
        self.token
    }

    pub(crate) fn has_token(&self, token: &[u8; TOKEN]) -> bool {
        self.token.ct_eq(token).into()
    }
}

fn truncated<const N: usize>(key: &hmac::Key, message: &[u8]) -> [u8; N] {
    *hmac::sign(key, message).as_ref().first_chunk().expect("shorter than the hash")
}
