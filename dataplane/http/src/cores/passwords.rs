//! The hashes that `htpasswd` writes.
use base64::{Engine, engine::general_purpose::STANDARD};
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use subtle::ConstantTimeEq;

/// Whether the password has this hash. With bcrypt that takes up to seconds.
pub(crate) fn verify(password: &[u8], hash: &str) -> bool {
    let computed = if hash.starts_with("{SHA}") {
        format!("{{SHA}}{}", STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)))
    } else if let ["", kind @ ("apr1" | "1"), salt, _] = hash.split('$').collect::<Vec<_>>()[..] {
        md5_crypt(password, &format!("${kind}$"), salt)
    } else {
        return bcrypt::verify(password, hash).unwrap_or(false);
    };
    computed.as_bytes().ct_eq(hash.as_bytes()).into()
}

/// The MD5 scheme of crypt(3). Apache's differs only in its prefix.
fn md5_crypt(password: &[u8], prefix: &str, salt: &str) -> String {
    const DIGITS: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// The digest's bytes in the order in which they are written, six bits at a time.
    const ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
    let of = |parts: &[&[u8]]| -> [u8; 16] {
        parts.iter().fold(Md5::new(), Md5::chain_update).finalize().into()
    };
    let mixed = of(&[password, salt.as_bytes(), password]);
    let mut parts = vec![password, prefix.as_bytes(), salt.as_bytes()];
    parts.extend(password.chunks(16).map(|chunk| &mixed[..chunk.len()]));
    let bits = (0..usize::BITS).map(|bit| password.len() >> bit).take_while(|rest| *rest > 0);
    parts.extend(bits.map(|rest| if rest & 1 == 1 { &[0] } else { &password[..1] }));
    let sum = (0..1000).fold(of(&parts), |sum, round| {
        let (first, last) =
            if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let unless = |divisor: u32, part| if round % divisor == 0 { &[][..] } else { part };
        of(&[first, unless(3, salt.as_bytes()), unless(7, password), last])
    });
    let number = u128::from_le_bytes(ORDER.map(|index| sum[index]));
    let digits = (0..22).map(|place| char::from(DIGITS[(number >> (6 * place)) as usize & 63]));
    format!("{prefix}{salt}${}", digits.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_hash_admits_its_password_and_no_other() {
        for (password, hash) in [
            ("plum", "$apr1$k3Jq8wZp$mJ0b3DqCWWkdXNLUUgkAe."),
            ("a password of more than sixteen bytes", "$1$ab$sfNxnhqR5Si4wjySOUJ4p/"),
            ("pear", "$2y$05$98t/C4zu2.d59LLmZ4IYI.gmdHGDG2PaHLzjpYYMn/BiNeZ5XJejO"),
            ("lime", "{SHA}y9d312Fly0QUIX09fVAQgBZRSeQ="),
        ] {
            assert!(verify(password.as_bytes(), hash), "{hash}");
            assert!(!verify(b"fig", hash) && !verify(b"", hash) && !verify(hash.as_bytes(), hash));
        }
        assert!(!verify(b"plain", "plain") && !verify(b"", ""));
    }
}
