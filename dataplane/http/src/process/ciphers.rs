//! The algorithms of TLS towards clients, chosen and ordered for quick handshakes.
use rustls::crypto::CryptoProvider;

/// The first cipher that the client has is taken. Processors have instructions for the hash of those
/// with AES-128, and not for that of AES-256.
pub(super) fn provider() -> CryptoProvider {
    let mut provider = shoal_common::tls::provider();
    let is_aes_128 = |name: &str| name.contains("AES_128");
    provider.cipher_suites.sort_by_key(|suite| !suite.suite().as_str().is_some_and(is_aes_128));
    // graviola's X25519 is quicker than ring's, and ring has no post-quantum key exchange.
    #[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
    if graviola::util::is_cpu_supported() {
        use rustls_graviola::kx::{X25519, X25519MLKEM768};
        provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::X25519);
        provider.kx_groups.insert(0, &X25519);
        provider.kx_groups.insert(0, X25519MLKEM768);
    }
    provider
}
