//! Reads a chain and its key from PEM, as people put it together.
use crate::records::Certificate;
use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use shoal_routes::KeyedChain;
use std::net::IpAddr;
use x509_parser::{certificate::X509Certificate, extensions::GeneralName};
use zeroize::Zeroizing;

/// Most bytes of a chain with its key. A usual one has 5,000.
const MAX_BYTES: usize = 100_000;
/// Characters in a line of PEM (RFC 7468).
const LINE: usize = 64;
const CERTIFICATE: &str = "CERTIFICATE";

/// Why a text is of no use.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum Unusable {
    #[error("it has more than {MAX_BYTES} bytes")]
    TooLong,
    #[error("a block of its PEM is cut off or is not base64")]
    Damaged,
    #[error("it has no certificate in PEM; it needs both the chain and the key")]
    NoCertificate,
    #[error("it has no private key in PEM; it needs both the chain and the key")]
    NoKey,
    #[error("it has more than one private key; each certificate needs a secret of its own")]
    SeveralKeys,
    #[error("its key is encrypted; `openssl pkey` writes it without the password")]
    Encrypted,
    #[error("its key is not one of RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, Ed25519")]
    KeyType,
    #[error("one of its certificates is not X.509")]
    NotX509,
    #[error("its key belongs to none of its certificates")]
    OtherKey,
    #[error("its certificate has no subject alternative names, and clients accept no others")]
    NoNames,
}

struct Block<'a> {
    label: &'a str,
    der: Zeroizing<Vec<u8>>,
}

/// Reads a chain and a key that are given apart.
pub(crate) fn read_pair(chain: &str, key: &str) -> Result<Certificate, Unusable> {
    read(Zeroizing::new([chain, key].concat()).as_bytes())
}

/// Reads certificates and one key in any order, and writes them as servers need them.
pub(crate) fn read(bytes: &[u8]) -> Result<Certificate, Unusable> {
    Some(read_default(bytes)?).filter(|read| !read.names.is_empty()).ok_or(Unusable::NoNames)
}

/// The same for the default certificate, which needs no names.
pub(crate) fn read_default(bytes: &[u8]) -> Result<Certificate, Unusable> {
    if bytes.len() > MAX_BYTES {
        return Err(Unusable::TooLong);
    }
    let text = Zeroizing::new(String::from_utf8_lossy(bytes).into_owned());
    let blocks = blocks(&text)?;
    let mut certificates = Vec::new();
    for block in blocks.iter().filter(|block| block.label == CERTIFICATE) {
        let parsed = x509_parser::parse_x509_certificate(&block.der);
        certificates.push((parsed.map_err(|_| Unusable::NotX509)?.1, block));
    }
    if certificates.is_empty() {
        return Err(Unusable::NoCertificate);
    }
    let mut keys = blocks.iter().filter(|block| block.label != CERTIFICATE);
    let key = keys.next().ok_or(Unusable::NoKey)?;
    if keys.next().is_some() {
        return Err(Unusable::SeveralKeys);
    }

    let public = public_key(key)?;
    let (leaves, mut others): (Vec<_>, Vec<_>) =
        certificates.iter().partition(|(parsed, _)| parsed.public_key().raw == public);
    let newest = leaves.into_iter().max_by_key(|(parsed, _)| parsed.validity().not_after);
    let (leaf, leaf_block) = newest.ok_or(Unusable::OtherKey)?;
    let mut chain = leaf_block.text().to_string();
    let mut issuer = leaf.issuer();
    while !others.is_empty() {
        let next = others.iter().position(|(parsed, _)| parsed.subject() == issuer);
        let (parsed, block) = others.remove(next.unwrap_or(0));
        chain.push_str(&block.text());
        issuer = parsed.issuer();
    }
    let der = CertificateDer::from(leaf_block.der.as_slice());
    Ok(Certificate {
        names: names(leaf)?,
        start: leaf.validity().not_before.timestamp(),
        end: leaf.validity().not_after.timestamp(),
        id: instant_acme::CertificateIdentifier::try_from(&der).ok().map(|id| id.to_string()),
        pem: KeyedChain { chain, key: key.text() },
    })
}

/// The certificates and keys of a text. Lines do not matter, since `cat` joins files that lack the
/// last line break, and editors add marks and indentation.
fn blocks(text: &str) -> Result<Vec<Block<'_>>, Unusable> {
    let mut blocks = Vec::new();
    for part in text.split("-----BEGIN ").skip(1) {
        let (label, rest) = part.split_once("-----").ok_or(Unusable::Damaged)?;
        if label != CERTIFICATE && !label.ends_with("PRIVATE KEY") {
            continue;
        }
        let (body, _) = rest.split_once("-----END ").ok_or(Unusable::Damaged)?;
        if label.starts_with("ENCRYPTED") || body.contains(",ENCRYPTED") {
            return Err(Unusable::Encrypted);
        }
        let mut base64 = Zeroizing::new(String::with_capacity(body.len()));
        base64.extend(body.split_whitespace());
        let der = BASE64_STANDARD.decode(base64.as_bytes()).map_err(|_| Unusable::Damaged)?;
        if !blocks.iter().any(|block: &Block<'_>| *block.der == der) {
            blocks.push(Block { label, der: Zeroizing::new(der) });
        }
    }
    Ok(blocks)
}

impl Block<'_> {
    fn text(&self) -> Zeroizing<String> {
        let base64 = Zeroizing::new(BASE64_STANDARD.encode(&*self.der));
        // A string that grows would leave copies of a key behind.
        let mut text = Zeroizing::new(String::with_capacity(2 * (base64.len() + LINE)));
        text.extend(["-----BEGIN ", self.label, "-----\n"]);
        for line in base64.as_bytes().chunks(LINE) {
            text.extend(line.iter().map(|byte| char::from(*byte)).chain(['\n']));
        }
        text.extend(["-----END ", self.label, "-----\n"]);
        text
    }
}

/// The public half of a key, if the proxies can sign with it.
fn public_key(key: &Block<'_>) -> Result<Vec<u8>, Unusable> {
    let der = key.der.as_slice();
    let der = match key.label {
        "PRIVATE KEY" => PrivateKeyDer::Pkcs8(der.into()),
        "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(der.into()),
        "EC PRIVATE KEY" => PrivateKeyDer::Sec1(der.into()),
        _ => return Err(Unusable::KeyType),
    };
    let key = rustls::crypto::ring::sign::any_supported_type(&der).or(Err(Unusable::KeyType))?;
    Ok(key.public_key().ok_or(Unusable::KeyType)?.to_vec())
}

fn names(leaf: &X509Certificate<'_>) -> Result<Vec<String>, Unusable> {
    let extension = leaf.subject_alternative_name().map_err(|_| Unusable::NotX509)?;
    let all = extension.iter().flat_map(|extension| &extension.value.general_names);
    let names = all.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(crate::names::clean(name)),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    });
    Ok(names.filter(|name| name.bytes().all(|b| b.is_ascii_graphic())).collect())
}

#[cfg(test)]
mod tests;
