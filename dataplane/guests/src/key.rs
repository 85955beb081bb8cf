//! WireGuard's keys, which are written in base64.
use base64::{Engine as _, engine::general_purpose::STANDARD};
use std::str::FromStr;
use x25519_dalek::{PublicKey, StaticSecret};
use zeroize::Zeroizing;

/// A private, public or preshared key.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(pub(crate) Zeroizing<[u8; 32]>);

impl Key {
    /// A new private key.
    pub fn random() -> Key {
        Key(StaticSecret::random().to_bytes().into())
    }

    /// The public key of a private one.
    pub fn public(&self) -> Key {
        Key(PublicKey::from(&self.secret()).to_bytes().into())
    }

    /// As in WireGuard's files.
    pub fn text(&self) -> Zeroizing<String> {
        STANDARD.encode(&self.0).into()
    }

    pub(crate) fn secret(&self) -> StaticSecret {
        StaticSecret::from(*self.0)
    }
}

impl FromStr for Key {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Key> {
        let bytes = Zeroizing::new(STANDARD.decode(text).unwrap_or_default());
        let bytes = <[u8; 32]>::try_from(&bytes[..]);
        Ok(Key(bytes.map_err(|_| anyhow::anyhow!("a key is 32 bytes in base64"))?.into()))
    }
}
