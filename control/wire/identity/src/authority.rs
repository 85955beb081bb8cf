//! The cluster's certificate authority. Only managers have it.

use crate::{
    IdentityError, RootCertificate, RootDigest,
    certificate::{MAX_PEM, new_key, parse, with_key},
    cross, keys,
    peer::unit,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, string::PrintableString,
};
use rustls::pki_types::CertificateDer;
use shoal_model::{Role, Timestamp};
use std::{fmt, time::Duration};
use time::OffsetDateTime;
use zeroize::Zeroizing;

/// Default validity of a node's certificate: 90 days, Docker's.
pub const NODE_VALIDITY: Duration = Duration::from_secs(90 * 24 * 3600);

/// Validity of the root: 20 years of 365 days, Docker's.
const ROOT_VALIDITY: Duration = Duration::from_secs(20 * 365 * 24 * 3600);

/// Certificates are valid from this long before they were signed, for hosts whose clocks are
/// behind.
const BACKDATE: Duration = Duration::from_secs(3600);

/// A clock without a battery starts in 1970 or 2000, so a time before 2002 has not been set.
const UNSET_BEFORE: Timestamp = Timestamp(1_009_843_200_000_000_000);

/// With such a clock, the root's validity counts from 2027. Otherwise setting the clock would end it.
const ASSUMED_TIME: Timestamp = Timestamp(1_798_761_600_000_000_000);

/// Root certificate and key. The key is overwritten when dropped and not shown by `Debug`.
#[derive(Clone)]
pub struct RootCa {
    root: RootCertificate,
    key_pem: Zeroizing<String>,
}

impl RootCa {
    /// Creates a CA (ECDSA P-256, self-signed, CN `swarm-ca`), valid for 20 years from `now`.
    pub fn create(now: Timestamp) -> Result<RootCa, IdentityError> {
        let (mut key, key_pem) = new_key()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        // The string type that other programs use, too: an external CA may have to repeat the name.
        let name = PrintableString::try_from("swarm-ca").map_err(IdentityError::signing("name"))?;
        params.distinguished_name.push(DnType::CommonName, DnValue::PrintableString(name));
        // The cross-signed certificate of its successor may stand between it and a node's
        // certificate.
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let behind = if now < UNSET_BEFORE { ASSUMED_TIME.since(now) } else { Duration::ZERO };
        (params.not_before, params.not_after) = validity(now, behind + ROOT_VALIDITY)?;
        let certificate = params
            .self_signed(&key)
            .map_err(IdentityError::signing("sign the root certificate"))?;
        zeroize::Zeroize::zeroize(&mut key);
        Ok(RootCa { root: RootCertificate::from_pem(&certificate.pem())?, key_pem })
    }

    /// Reads a certificate and its key. The key is ECDSA (P-256 or P-384), RSA or Ed25519, in PKCS
    /// #8, SEC 1 or PKCS #1.
    pub fn from_pem(certificate: &str, key: &str) -> Result<RootCa, IdentityError> {
        let root = RootCertificate::from_pem(certificate)?;
        let key_pem = keys::pkcs8("root key", key)?;
        with_key("root key", &key_pem, |pair| {
            let of_certificate = parse(ROOT, root.der())?;
            match of_certificate.public_key().raw {
                spki if spki == rcgen::PublicKeyData::subject_public_key_info(pair) => Ok(()),
                _ => Err(IdentityError::KeyMismatch("root")),
            }
        })?;
        Ok(RootCa { root, key_pem })
    }

    /// Signs another root with this one's key, so that nodes that trust this root accept
    /// certificates of the other. Valid from an hour before `now` until the first of the two roots
    /// ends.
    pub fn cross_sign(
        &self,
        other: &RootCertificate,
        now: Timestamp,
    ) -> Result<String, IdentityError> {
        let end = self.root.validity()[1].min(other.validity()[1]);
        let [begin, end] = [moment(now)? - BACKDATE, moment(end)?];
        let serial = rand::random::<[u8; 16]>();
        with_key("root key", &self.key_pem, |key| {
            cross::sign(self.root.der(), key, other.der(), serial, [begin, end])
        })
    }

    /// The root certificate, which is public.
    pub fn certificate(&self) -> &RootCertificate {
        &self.root
    }

    /// The key in PEM form (PKCS #8). Only for the managers' store.
    pub fn key_pem(&self) -> &Zeroizing<String> {
        &self.key_pem
    }

    /// Digest of the root certificate, for join tokens.
    pub fn digest(&self) -> RootDigest {
        self.root.digest()
    }

    /// A signing request for this root's subject and key, for another CA.
    pub fn csr_pem(&self) -> Result<String, IdentityError> {
        cross::request(self.root.der(), &self.key_pem)
    }

    /// Signs a certificate for a node with the key of a signing request, and returns it in PEM
    /// form.
    ///
    /// Everything else in the request is ignored. Valid from an hour before `now` until `lifetime`
    /// after it.
    pub fn sign_node(
        &self,
        csr_pem: &str,
        node_id: &str,
        role: Role,
        cluster_id: &str,
        now: Timestamp,
        lifetime: Duration,
    ) -> Result<String, IdentityError> {
        const WHAT: &str = "certificate signing request";
        if csr_pem.len() > MAX_PEM {
            return Err(IdentityError::invalid(WHAT, "it is too long"));
        }
        let csr = CertificateSigningRequestParams::from_pem(csr_pem)
            .map_err(|e| IdentityError::invalid(WHAT, e))?;
        if csr.public_key.algorithm() != &PKCS_ECDSA_P256_SHA256 {
            return Err(IdentityError::invalid(WHAT, "its key is not of type ECDSA P-256"));
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, node_id);
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit(role));
        params.distinguished_name.push(DnType::OrganizationName, cluster_id);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        (params.not_before, params.not_after) = validity(now, lifetime)?;
        with_key("root key", &self.key_pem, |key| {
            let sign = IdentityError::signing;
            let issuer = Issuer::from_ca_cert_der(self.root.der(), key)
                .map_err(sign("use the root certificate"))?;
            let certificate = params
                .signed_by(&csr.public_key, &issuer)
                .map_err(sign("sign a node certificate"))?;
            self.check_names(certificate.der())?;
            Ok(certificate.pem())
        })
    }

    /// Checks that a certificate names the root with the same bytes as the root names itself. A
    /// name of an unusual form may have been encoded differently.
    fn check_names(&self, made: &CertificateDer<'_>) -> Result<(), IdentityError> {
        let (root, made) = (parse(ROOT, self.root.der())?, parse("node certificate", made)?);
        match root.subject().as_raw() == made.issuer().as_raw() {
            true => Ok(()),
            false => Err(IdentityError::invalid(
                ROOT,
                "its subject has a form that cannot be used; make one with a single, plain CN",
            )),
        }
    }
}

const ROOT: &str = "root certificate";

impl fmt::Debug for RootCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RootCa").field("digest", &self.digest()).finish_non_exhaustive()
    }
}

/// Start and end of validity for a certificate signed at `now`.
fn validity(
    now: Timestamp,
    lifetime: Duration,
) -> Result<(OffsetDateTime, OffsetDateTime), IdentityError> {
    let now = moment(now)?;
    let end = time::Duration::try_from(lifetime)
        .ok()
        .and_then(|lifetime| now.checked_add(lifetime))
        .ok_or_else(|| IdentityError::invalid("certificate lifetime", "it is too long"))?;
    // Verifiers cannot read a date before 1970.
    Ok(((now - BACKDATE).max(OffsetDateTime::UNIX_EPOCH), end))
}

fn moment(at: Timestamp) -> Result<OffsetDateTime, IdentityError> {
    OffsetDateTime::from_unix_timestamp(at.0.div_euclid(1_000_000_000))
        .map_err(|e| IdentityError::invalid("present time", e))
}
