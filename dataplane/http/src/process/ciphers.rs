//! The algorithms of TLS towards clients: ring's, chosen and ordered for quick handshakes.
use rustls::crypto::CryptoProvider;

/// The first cipher that the client has is taken. Processors have instructions for the hash of those
/// with AES-128, and not for that of AES-256.
pub(super) fn provider() -> CryptoProvider {
    let mut provider = shoal_common::tls::provider();
    let is_aes_128 = |name: &str| name.contains("AES_128");
    provider.cipher_suites.sort_by_key(|suite| !suite.suite().as_str().is_some_and(is_aes_128));
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    if graviola::util::is_cpu_supported() {
        provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::X25519);
        provider.kx_groups.insert(0, &fast::X25519);
    }
    provider
}

/// graviola's X25519, which the tunnel uses too, is quicker than ring's.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod fast {
    use graviola::key_agreement::x25519::{PrivateKey, PublicKey};
    use rustls::{
        Error, NamedGroup, PeerMisbehaved,
        crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup},
    };

    #[derive(Debug)]
    pub(super) struct X25519;

    struct Exchange(PrivateKey, [u8; 32]);

    impl SupportedKxGroup for X25519 {
        fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
            let private = PrivateKey::new_random().map_err(|_| Error::FailedToGetRandomBytes)?;
            let public = private.public_key().as_bytes();
            Ok(Box::new(Exchange(private, public)))
        }

        fn name(&self) -> NamedGroup {
            NamedGroup::X25519
        }
    }

    impl ActiveKeyExchange for Exchange {
        fn complete(self: Box<Self>, theirs: &[u8]) -> Result<SharedSecret, Error> {
            let shared =
                PublicKey::try_from_slice(theirs).and_then(|key| self.0.diffie_hellman(&key));
            Ok(shared.map_err(|_| PeerMisbehaved::InvalidKeyShare)?.0[..].into())
        }

        fn pub_key(&self) -> &[u8] {
            &self.1
        }

        fn group(&self) -> NamedGroup {
            NamedGroup::X25519
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_exchange_agrees_with_ring_s_and_refuses_bad_keys() {
        let start = || provider().kx_groups[0].start().unwrap();
        let ours = start();
        let theirs = rustls::crypto::ring::kx_group::X25519.start().unwrap();
        let keys = [ours.pub_key().to_vec(), theirs.pub_key().to_vec()];
        let secrets = [ours.complete(&keys[1]).unwrap(), theirs.complete(&keys[0]).unwrap()];
        assert_eq!(secrets[0].secret_bytes(), secrets[1].secret_bytes());
        assert!(start().complete(&[0; 32]).is_err() && start().complete(&[9; 31]).is_err());
    }
}
