//! X25519 (RFC 7748) by the fastest implementation for this processor. Four multiplications on the
//! curve and a new key take most of a handshake's time.
//!
//! Where the processor supports it, that is graviola with the routines of s2n-bignum: assembly that
//! is proven to compute the function in constant time. It takes half as long as curve25519-dalek,
//! which is used elsewhere.

use parking_lot::{Mutex, MutexGuard};
use ring::rand::{SecureRandom as _, SystemRandom};
use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};
use subtle::ConstantTimeEq as _;
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// A private key. Overwritten in memory when dropped.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct Secret([u8; 32]);

impl Secret {
    /// Generates a key from the kernel's random numbers.
    ///
    /// # Panics
    /// When the kernel has none.
    #[must_use]
    pub fn random() -> Secret {
        let mut secret = Secret([0; 32]);
        SystemRandom::new().fill(&mut secret.0).expect("the kernel has random numbers");
        secret
    }

    /// The public half.
    #[must_use]
    pub fn public(&self) -> [u8; 32] {
        multiply_base(&self.0)
    }

    /// Its bytes. Keep them secret.
    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// The secret shared with the owner of the other key. None if that key is a point of small
    /// order, because anyone could compute such a secret.
    pub(crate) fn shared(&self, theirs: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>> {
        let shared = Zeroizing::new(multiply(&self.0, theirs));
        (!bool::from(shared.ct_eq(&[0; 32]))).then_some(shared)
    }
}

impl From<[u8; 32]> for Secret {
    fn from(bytes: [u8; 32]) -> Secret {
        Secret(bytes)
    }
}

/// A key pair, with cached results.
pub struct Identity {
    secret: Secret,
    public: [u8; 32],
    /// Secrets shared with known peers, by their public keys. Each handshake needs them.
    peers: Mutex<HashMap<[u8; 32], SharedSecret>>,
    /// The last other result, with its public key. An initiation may be read twice, once for each
    /// cipher.
    last: Mutex<Option<LastResult>>,
}

type LastResult = ([u8; 32], Option<Zeroizing<[u8; 32]>>);

/// The secret shared with a peer, computed when it is first needed.
pub(crate) type SharedSecret = Arc<OnceLock<Option<Zeroizing<[u8; 32]>>>>;

impl Identity {
    /// The key pair of a private key.
    #[must_use]
    pub fn new(secret: Secret) -> Identity {
        let public = secret.public();
        Identity { secret, public, peers: Mutex::default(), last: Mutex::default() }
    }

    /// Caches the secret shared with a peer, until [`Identity::remove_peer`].
    pub(crate) fn add_peer(&self, peer: &[u8; 32]) -> SharedSecret {
        let shared = SharedSecret::default();
        self.peers().insert(*peer, Arc::clone(&shared));
        shared
    }

    /// Keeps the entry if the peer was added again since.
    pub(crate) fn remove_peer(&self, peer: &[u8; 32], shared: &SharedSecret) {
        let mut peers = self.peers();
        if peers.get(peer).is_some_and(|last| Arc::ptr_eq(last, shared)) {
            peers.remove(peer);
        }
    }

    /// The secret shared with the owner of the other key, or none if that key is weak. Use it only
    /// as the input of a key derivation with a label of its own.
    pub fn shared(&self, theirs: &[u8; 32]) -> Option<Zeroizing<[u8; 32]>> {
        let known = self.peers().get(theirs).cloned();
        if let Some(shared) = known {
            return shared.get_or_init(|| self.secret.shared(theirs)).clone();
        }
        let last = self.last.lock().clone();
        if let Some((_, shared)) = last.filter(|(public, _)| public == theirs) {
            return shared;
        }
        // Not locked meanwhile: another thread would have to wait.
        let shared = self.secret.shared(theirs);
        *self.last.lock() = Some((*theirs, shared.clone()));
        shared
    }

    fn peers(&self) -> MutexGuard<'_, HashMap<[u8; 32], SharedSecret>> {
        self.peers.lock()
    }

    /// The private half.
    #[must_use]
    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// The public half.
    #[must_use]
    pub fn public(&self) -> &[u8; 32] {
        &self.public
    }
}

/// Multiplies a point by the secret, both as RFC 7748 decodes them.
fn multiply(secret: &[u8; 32], point: &[u8; 32]) -> [u8; 32] {
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    if fast::is_supported() {
        return fast::multiply(secret, point);
    }
    portable::multiply(secret, point)
}

/// Multiplies the base point by the secret.
fn multiply_base(secret: &[u8; 32]) -> [u8; 32] {
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    if fast::is_supported() {
        return fast::multiply_base(secret);
    }
    portable::multiply_base(secret)
}

mod portable {
    use curve25519_dalek::{EdwardsPoint, MontgomeryPoint};

    pub(super) fn multiply(secret: &[u8; 32], point: &[u8; 32]) -> [u8; 32] {
        MontgomeryPoint(*point).mul_clamped(*secret).to_bytes()
    }

    pub(super) fn multiply_base(secret: &[u8; 32]) -> [u8; 32] {
        EdwardsPoint::mul_base_clamped(*secret).to_montgomery().to_bytes()
    }
}

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod fast {
    use graviola::key_agreement::x25519::{PublicKey, StaticPrivateKey};
    // Must be checked first: on an unsupported processor the first call would panic.
    pub(super) use graviola::util::is_cpu_supported as is_supported;

    pub(super) fn multiply(secret: &[u8; 32], point: &[u8; 32]) -> [u8; 32] {
        let shared =
            StaticPrivateKey::from_array(secret).diffie_hellman(&PublicKey::from_array(point));
        // Fails only for points of small order, whose product is zero.
        shared.map_or([0; 32], |shared| shared.0)
    }

    pub(super) fn multiply_base(secret: &[u8; 32]) -> [u8; 32] {
        StaticPrivateKey::from_array(secret).public_key().as_bytes()
    }
}

#[cfg(test)]
mod tests;
