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

/// Makes a root and its key.
pub(crate) fn create(now: i64) -> Result<KeyedChain, rcgen::Error> {
    // Browsers refuse two roots with one name, and a user may trust several clusters.
    let name = format!("Shoal HTTP CA {:08x}", rand::random::<u32>());
    let mut params = parameters(&[], now - SKEW, now + ROOT_LIFE)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = Zeroizing::new(KeyPair::generate()?);
    let chain = params.self_signed(&*key)?.pem();
    Ok(KeyedChain { chain, key: Zeroizing::new(key.serialize_pem()) })
}

/// Makes a key and a certificate for these names.
pub(crate) fn sign(root: &KeyedChain, names: &[String], now: i64) -> Result<Certificate, String> {
    let make = || {
        let root_key = Zeroizing::new(KeyPair::from_pem(&root.key)?);
        let issuer = Issuer::from_ca_cert_pem(&root.chain, &*root_key)?;
        let mut params = parameters(names, now - SKEW, now + LIFE)?;
        params.distinguished_name.push(DnType::OrganizationName, "Shoal");
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = Zeroizing::new(KeyPair::generate()?);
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
    (params.not_before, params.not_after) = (date(start)?, date(end)?);
    Ok(params)
}
