//! The cluster's own CA, for names that no other can check. It has nothing to do with the nodes' CA.
use crate::{DAY, HOUR, pem, records::Certificate};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use shoal_routes::KeyedChain;
use time::OffsetDateTime;
use zeroize::Zeroizing;

/// Users install the root by hand, so it is made to last.
const ROOT_LIFE: i64 = 30 * 365 * DAY;
const LIFE: i64 = 90 * DAY;
/// Certificates start so much earlier, for clients whose clocks are behind.
const SKEW: i64 = HOUR;

/// Time from start to end of a certificate, unless a clock was wrong.
pub(crate) const USUAL_SPAN: i64 = SKEW + LIFE;

/// Makes a root and its key.
pub(crate) fn create(now: i64) -> Result<KeyedChain, rcgen::Error> {
    // Browsers refuse two roots with one name, and a user may trust several clusters.
    let name = format!("Shoal HTTP CA {:08x}", rand::random::<u32>());
    root(
        &name,
        &Zeroizing::new(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?),
        now - SKEW,
        now + ROOT_LIFE,
    )
}

/// The root with dates that include `now`, if a wrong clock has given it others. Its name and key stay,
/// so clients that have installed it need no change.
pub(crate) fn redated(old: &KeyedChain, now: i64) -> Result<Option<KeyedChain>, rcgen::Error> {
    let block = x509_parser::pem::parse_x509_pem(old.chain.as_bytes());
    let (_, block) = block.map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
    let parsed = block.parse_x509().map_err(|_| rcgen::Error::CouldNotParseCertificate)?;
    let start = parsed.validity().not_before.timestamp();
    let end = parsed.validity().not_after.timestamp();
    if (start..end).contains(&now) {
        return Ok(None);
    }
    let name = parsed.subject().iter_common_name().find_map(|name| name.as_str().ok());
    let name = name.ok_or(rcgen::Error::CouldNotParseCertificate)?;
    let key = Zeroizing::new(KeyPair::from_pem(&old.key)?);
    root(name, &key, start.min(now - SKEW), end.max(now + ROOT_LIFE)).map(Some)
}

fn root(name: &str, key: &KeyPair, start: i64, end: i64) -> Result<KeyedChain, rcgen::Error> {
    let mut params = parameters(&[], start, end)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let chain = params.self_signed(key)?.pem();
    Ok(KeyedChain { chain, key: Zeroizing::new(key.serialize_pem()) })
}

/// Makes a key and a certificate for these names. If the `previous` one starts in the future, this
/// clock may be the wrong one, so the new one keeps its end.
pub(crate) fn sign(
    root: &KeyedChain,
    names: &[String],
    previous: Option<&Certificate>,
    now: i64,
) -> Result<Certificate, String> {
    let future = previous.filter(|previous| previous.start > now);
    let end = future.map_or(now + LIFE, |future| future.end.max(now + LIFE));
    let make = || {
        let root_key = Zeroizing::new(KeyPair::from_pem(&root.key)?);
        let issuer = Issuer::from_ca_cert_pem(&root.chain, &*root_key)?;
        let mut params = parameters(names, now - SKEW, end)?;
        params.distinguished_name.push(DnType::OrganizationName, "Shoal");
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = Zeroizing::new(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?);
        Ok((params.signed_by(&*key, &issuer)?.pem(), Zeroizing::new(key.serialize_pem())))
    };
    let (chain, key) = make().map_err(|error: rcgen::Error| format!("cannot sign: {error}"))?;
    pem::read_pair(&chain, &key).map_err(|error| format!("cannot sign: {error}"))
}

/// A certificate with these names and times, and no subject.
pub(crate) fn parameters(
    names: &[String],
    start: i64,
    end: i64,
) -> Result<CertificateParams, rcgen::Error> {
    let date = |time| OffsetDateTime::from_unix_timestamp(time).map_err(|_| rcgen::Error::Time);
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = DistinguishedName::new();
    (params.not_before, params.not_after) = (date(start.max(0))?, date(end)?);
    Ok(params)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::{
        RootCertStore,
        client::verify_server_cert_signed_by_trust_anchor,
        pki_types::{CertificateDer, UnixTime, pem::PemObject},
        server::ParsedCertificate,
    };
    use std::time::Duration;

    fn accepts(root: &KeyedChain, leaf: &Certificate, now: i64) -> bool {
        let der = |pem: &KeyedChain| CertificateDer::from_pem_slice(pem.chain.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(der(root)).unwrap();
        let leaf = der(&leaf.pem);
        let leaf = ParsedCertificate::try_from(&leaf).unwrap();
        let time = UnixTime::since_unix_epoch(Duration::from_secs(now.unsigned_abs()));
        let algorithms = shoal_common::tls::provider().signature_verification_algorithms;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, &[], time, algorithms.all).is_ok()
    }

    #[test]
    fn what_replaces_a_future_root_and_certificate_is_valid_by_both_clocks() {
        let now = 20_000 * DAY;
        let ahead = now + 400 * DAY;
        let names = ["a.internal".to_owned()];
        let installed = create(ahead).unwrap();
        let future = sign(&installed, &names, None, ahead).unwrap();
        assert!(!accepts(&installed, &future, now));
        let root = redated(&installed, now).unwrap().unwrap();
        let leaf = sign(&root, &names, Some(&future), now).unwrap();
        for time in [now, ahead] {
            assert_eq!(redated(&root, time), Ok(None));
            assert!(accepts(&root, &leaf, time) && accepts(&installed, &leaf, time));
        }
    }
}
