//! What is stored. Records outlive versions: a field is never renamed, a new one has a default, and
//! a record of an unknown kind is left alone.
use crate::{DAY, HOUR, Record, Records, authority::USUAL_SPAN, pem, retry::LONGEST_ASKED};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};
use shoal_routes::{Challenge, Entry, KeyedChain};
use std::net::IpAddr;
use zeroize::Zeroizing;

/// Key of the record of the cluster's own CA.
pub(crate) const AUTHORITY_KEY: &str = "authority";
/// Room for a usual record. A buffer that grows would leave copies of keys behind.
const USUAL_BYTES: usize = 16 * 1024;
/// A certificate that spans the times of two clocks is replaced after this time, since some clients
/// reject long ones.
const BRIDGE_TIME: i64 = 7 * DAY;
/// A recorded time that is further ahead was written by a wrong clock.
const MAX_AHEAD: i64 = HOUR / 2;

/// One record.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Stored {
    Account(Account),
    Authority(KeyedChain),
    Secret(Secret),
    Managed(Box<Managed>),
}

/// An account at a CA.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Account {
    pub(crate) directory: String,
    pub(crate) url: String,
    /// PKCS#8 in base64.
    pub(crate) key: Key,
    pub(crate) email: Option<String>,
}

/// A private key, which no log shows.
#[derive(Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct Key(pub(crate) Zeroizing<String>);

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

/// A chain with its key, and what its first certificate says.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Certificate {
    pub(crate) names: Vec<String>,
    pub(crate) start: i64,
    pub(crate) end: i64,
    /// What its CA calls it (RFC 9773, 4.1).
    pub(crate) id: Option<String>,
    pub(crate) pem: KeyedChain,
}

/// The copy of a user's secret.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Secret {
    pub(crate) name: String,
    pub(crate) certificate: Option<Certificate>,
    /// Why it is of no use now.
    pub(crate) error: Option<String>,
}

/// A certificate that is renewed, and the attempts to get it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Managed {
    pub(crate) resolver: String,
    pub(crate) names: Vec<String>,
    pub(crate) certificate: Option<Certificate>,
    /// Who signed it. Unknown just after an import.
    pub(crate) issuer: Option<Issuer>,
    /// When it came.
    pub(crate) obtained: i64,
    /// When its CA wants it renewed.
    pub(crate) window: Option<Window>,
    /// Whether it is renewed although no route wants it.
    pub(crate) is_imported: bool,
    pub(crate) unwanted_since: Option<i64>,
    pub(crate) order: Option<Order>,
    /// When the recent orders were made.
    pub(crate) ordered: Vec<i64>,
    pub(crate) failure: Option<Failure>,
    pub(crate) points_elsewhere: Option<String>,
    /// Addresses that are no node's, and through which the CA has reached the proxies.
    pub(crate) fronts: Vec<IpAddr>,
}

/// Who signs.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Issuer {
    Own,
    Directory(String),
}

/// A CA's span for a renewal, and the moment that was drawn from it.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) start: i64,
    pub(crate) end: i64,
    pub(crate) chosen: i64,
}

/// An open order.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Order {
    pub(crate) url: String,
    pub(crate) began: i64,
    /// Digest of the resolver's settings at that time.
    pub(crate) setup: String,
    /// The key of the coming certificate, in PEM.
    pub(crate) key: Key,
    /// How the proofs are set, and removed also after the settings have changed.
    pub(crate) challenge: Challenge,
    pub(crate) proofs: Vec<Proof>,
    /// Whether the DNS provider has taken all proofs.
    pub(crate) are_set: bool,
}

/// The answer to one challenge.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Proof {
    /// URL of its authorization.
    pub(crate) authorization: String,
    pub(crate) answer: Answer,
}

/// What the CA is to find.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Answer {
    Http { token: String, body: String },
    Alpn { name: String, pem: KeyedChain },
    Dns { name: String, value: String },
}

/// The attempts that have failed in a row.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Failure {
    pub(crate) error: String,
    /// Digest of the resolver's settings. With others, the failure does not count.
    pub(crate) setup: String,
    pub(crate) attempts: usize,
    /// Those of them that the CA has refused.
    pub(crate) refusals: usize,
    /// When the last one failed. 0 from versions up to 0.5.0.
    pub(crate) failed_at: i64,
    pub(crate) retry_at: i64,
    /// The time that the CA has named.
    pub(crate) not_before: i64,
}

impl Stored {
    pub(crate) fn read(record: &[u8]) -> Option<Self> {
        serde_json::from_slice(record).ok()
    }

    pub(crate) fn write(&self) -> Record {
        let mut buffer = Zeroizing::new(Vec::with_capacity(USUAL_BYTES));
        serde_json::to_writer(&mut *buffer, self).expect("it has no map with other keys than text");
        Zeroizing::new(buffer.to_vec())
    }

    pub(crate) fn managed(&self) -> Option<&Managed> {
        match self {
            Self::Managed(managed) => Some(managed),
            _ => None,
        }
    }
}

impl Order {
    pub(crate) fn proves(&self, authorization: &str) -> bool {
        self.proofs.iter().any(|proof| proof.authorization == authorization)
    }
}

impl Failure {
    fn is_ahead(&self, now: i64) -> bool {
        self.failed_at.max(self.not_before - LONGEST_ASKED) > now + MAX_AHEAD
    }
}

impl Managed {
    /// When the certificate is to be renewed.
    pub(crate) fn renew_at(&self) -> Option<i64> {
        let Certificate { start, end, .. } = self.certificate.as_ref()?;
        let life = end - start;
        if self.issuer == Some(Issuer::Own) && life > USUAL_SPAN && !self.is_imported {
            return Some((self.obtained + BRIDGE_TIME).min(end - BRIDGE_TIME));
        }
        // A window is not trusted with the last days, which repeated attempts may need.
        let at = self.window.map_or(end - life / 3, |window| window.chosen.min(end - life / 10));
        // A wrong clock, or a CA that finds each new certificate due, must not cause a storm.
        Some(at.max(self.obtained + HOUR.min(life / 2)))
    }

    /// Whether the own CA has signed its certificate at a time that is now in the future.
    pub(crate) fn is_signed_ahead(&self, now: i64) -> bool {
        self.issuer == Some(Issuer::Own) && self.certificate.iter().any(|held| held.start > now)
    }

    /// Whether a clock that was ahead has written times that would delay the next order.
    pub(crate) fn has_future_times(&self, now: i64) -> bool {
        self.ordered.iter().chain([&self.obtained]).any(|time| *time > now + MAX_AHEAD)
            || self.failure.iter().any(|failure| failure.is_ahead(now))
    }

    /// Moves those times to the present.
    pub(crate) fn rewind(&mut self, now: i64) {
        let began = self.order.as_mut().map(|order| &mut order.began);
        for time in self.ordered.iter_mut().chain([&mut self.obtained]).chain(began) {
            *time = now.min(*time);
        }
        self.failure.take_if(|failure| failure.is_ahead(now));
    }

    pub(crate) fn has_proofs(&self) -> bool {
        self.order.as_ref().is_some_and(|order| !order.proofs.is_empty())
    }

    /// Takes a new certificate, and forgets what belonged to the old one.
    pub(crate) fn renew(&mut self, certificate: Certificate, issuer: Issuer, now: i64) {
        self.certificate = Some(certificate);
        self.issuer = Some(issuer);
        self.obtained = now;
        self.window = None;
        self.order = None;
        self.failure = None;
        self.points_elsewhere = None;
    }
}

/// A short text that stands for a value.
pub(crate) fn digest(value: &impl Serialize) -> String {
    let json = serde_json::to_vec(value).expect("it has no map with other keys than text");
    BASE64_URL_SAFE_NO_PAD
        .encode(&ring::digest::digest(&ring::digest::SHA256, &json).as_ref()[..18])
}

/// Key of the record for these names, in whatever order they are.
pub(crate) fn managed_key(resolver: &str, names: &[String]) -> String {
    let names: std::collections::BTreeSet<_> = names.iter().collect();
    format!("certificate/{}", digest(&(resolver, names)))
}

/// Key of the record for the public certificate of these IP addresses. The internal CA's certificate
/// has the usual key, where a 0.4.0 leader would overwrite the public one.
pub(crate) fn address_key(resolver: &str, addresses: &[String]) -> String {
    format!("{}-public", managed_key(resolver, addresses))
}

/// Whether this is an [`address_key`].
pub(crate) fn is_address_key(key: &str) -> bool {
    key.ends_with("-public")
}

/// Key of the copy of a secret.
pub(crate) fn secret_key(name: &str) -> String {
    format!("secret/{}", digest(&name))
}

/// The classes of certificates, the least preferred first. Within one, the later end wins.
enum Class {
    InvalidSecret,
    Unwanted,
    OfOwnCa,
    Ordered,
    Secret,
}

fn served(Certificate { names, end, pem, .. }: Certificate, class: Class) -> Entry {
    // The year 9999, where X.509 ends, needs 38 bits.
    Entry::Certificate { names, rank: ((class as i64) << 40) + end, pem }
}

/// What the proxies get of a record. That is never the key of an account or of the CA.
pub fn entries(record: &[u8]) -> Vec<Entry> {
    match Stored::read(record) {
        Some(Stored::Secret(Secret { certificate: Some(certificate), error, .. })) => {
            let class = if error.is_some() { Class::InvalidSecret } else { Class::Secret };
            vec![served(certificate, class)]
        }
        Some(Stored::Managed(managed)) => {
            let Managed { certificate, issuer, unwanted_since, order, .. } = *managed;
            let class = match (unwanted_since, issuer) {
                (Some(_), _) => Class::Unwanted,
                (None, Some(Issuer::Own)) => Class::OfOwnCa,
                (None, _) => Class::Ordered,
            };
            let proofs = order.into_iter().flat_map(|order| order.proofs);
            let challenges = proofs.filter_map(|proof| match proof.answer {
                Answer::Http { token, body } => Some(Entry::HttpChallenge { token, answer: body }),
                Answer::Alpn { name, pem } => Some(Entry::AlpnChallenge { name, pem }),
                Answer::Dns { .. } => None,
            });
            certificate.map(|one| served(one, class)).into_iter().chain(challenges).collect()
        }
        _ => Vec::new(),
    }
}

/// The root of the cluster's own CA in PEM, once it exists.
pub fn own_root(records: &Records) -> Option<String> {
    match Stored::read(records.get(AUTHORITY_KEY)?)? {
        Stored::Authority(pem) => Some(pem.chain),
        _ => None,
    }
}

/// Key and record for a certificate that another program has ordered. It is served, and `resolver`
/// renews it. An error says why chain and key are of no use.
pub fn imported(resolver: &str, pem: &KeyedChain) -> Result<(String, Record), String> {
    let certificate = pem::read_pair(&pem.chain, &pem.key).map_err(|error| error.to_string())?;
    let key = managed_key(resolver, &certificate.names);
    let managed = Managed {
        resolver: resolver.to_owned(),
        names: certificate.names.clone(),
        certificate: Some(certificate),
        is_imported: true,
        ..Managed::default()
    };
    Ok((key, Stored::Managed(Box::new(managed)).write()))
}
