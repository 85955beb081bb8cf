//! Turns what routes want into the certificates that CAs can be asked for.
use crate::{
    Inputs, addresses, names,
    profiles::{self, MAX_MODERN_NAMES, MAX_NAMES},
    records::{self, Failure, Issuer, Managed, Stored},
};
use shoal_routes::{Challenge, Resolver};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The needs, by the keys of their records.
pub(crate) type Needs = BTreeMap<String, Arc<Need>>;

/// The records that can be read, by their keys.
pub(crate) type Known<'a> = BTreeMap<&'a str, &'a Stored>;

/// One certificate that is to exist.
#[derive(PartialEq, Debug)]
pub(crate) struct Need {
    pub(crate) key: String,
    pub(crate) names: Vec<String>,
    pub(crate) resolver: String,
    pub(crate) settings: Arc<Resolver>,
    /// Digest of the settings.
    pub(crate) setup: String,
    pub(crate) issuer: Issuer,
    /// Why it cannot be ordered.
    pub(crate) error: Option<String>,
    /// Whether a route wants it, and not only its import.
    pub(crate) is_wanted: bool,
}

impl Need {
    /// The directory at which it is ordered.
    pub(crate) fn directory(&self) -> Option<&str> {
        match &self.issuer {
            Issuer::Directory(directory) if self.error.is_none() => Some(directory),
            _ => None,
        }
    }

    /// Whether the CA connects to its names.
    pub(crate) fn is_visited(&self) -> bool {
        self.directory().is_some() && !is_by_dns(&self.settings.challenge)
    }

    /// The record's failure, unless the settings have changed since.
    pub(crate) fn failure<'a>(&self, record: Option<&'a Managed>) -> Option<&'a Failure> {
        record?.failure.as_ref().filter(|failure| failure.setup == self.setup)
    }

    /// Whether the record's certificate is of the CA that is asked now.
    pub(crate) fn is_met_by(&self, record: &Managed) -> bool {
        record.certificate.is_some()
            && (self.error.is_some() || record.issuer.as_ref().is_none_or(|i| *i == self.issuer))
    }

    /// From when the record needs a new certificate. 0 is at once.
    pub(crate) fn due_at(&self, record: Option<&Managed>) -> i64 {
        record.filter(|record| self.is_met_by(record)).and_then(Managed::renew_at).unwrap_or(0)
    }
}

fn is_by_dns(challenge: &Challenge) -> bool {
    !matches!(challenge, Challenge::Http | Challenge::TlsAlpn)
}

/// The needs of the routes, and of imported certificates.
pub(crate) fn needs(inputs: &Inputs, known: &Known<'_>) -> Needs {
    let resolvers = inputs.settings.resolvers.iter().map(|(name, resolver)| {
        let is_public = resolver.directory.as_deref().is_some_and(names::is_public_ca);
        (name, (Arc::new(resolver.clone()), records::digest(resolver), is_public))
    });
    let resolvers: BTreeMap<_, _> = resolvers.collect();
    let none = Default::default();
    let wanted = inputs.wanted.iter().map(|wanted| (&wanted.resolver, &wanted.names, true));
    let imported = known.values().filter_map(|stored| stored.managed()).filter(|m| m.is_imported);
    let imported = imported.map(|managed| (&managed.resolver, &managed.names, false));

    let mut needs = Needs::new();
    for (resolver, all, is_wanted) in wanted.chain(imported) {
        let found = resolvers.get(resolver);
        let (settings, setup, is_public) = found.unwrap_or(&none);
        let (asked, own): (Vec<_>, Vec<_>) = distinct(all).into_iter().partition(|name| {
            settings.directory.is_some() && (!is_public || names::is_public(name))
        });
        let directory = Issuer::Directory(settings.directory.clone().unwrap_or_default());
        let mut add = |key: String, names: &[String], issuer: Issuer| {
            let wildcard = names.iter().find(|name| name.starts_with("*."));
            let error = if found.is_none() {
                Some(format!("there is no resolver {resolver}"))
            } else if issuer != Issuer::Own && !is_by_dns(&settings.challenge) {
                wildcard.map(|name| {
                    format!("{name} needs a DNS challenge, and resolver {resolver} has none")
                })
            } else {
                None
            };
            needs.entry(key.clone()).or_insert_with(|| {
                Arc::new(Need {
                    key,
                    names: names.to_vec(),
                    resolver: resolver.clone(),
                    settings: Arc::clone(settings),
                    setup: setup.clone(),
                    issuer,
                    error,
                    is_wanted,
                })
            });
        };
        for names in asked.chunks(profiles::max_names(settings)) {
            add(records::managed_key(resolver, names), names, directory.clone());
        }
        // An imported certificate that no route wants is renewed in its existing record.
        let key_of = if is_wanted { records::address_key } else { records::managed_key };
        for names in addresses::orderable(settings, &own).chunks(MAX_MODERN_NAMES) {
            add(key_of(resolver, names), names, directory.clone());
        }
        // These include the public addresses, in case a firewall keeps the CA from reaching them.
        for names in own.chunks(MAX_NAMES) {
            add(records::managed_key(resolver, names), names, Issuer::Own);
        }
    }
    needs
}

/// Each name once. Let's Encrypt refuses an order with a name that its wildcard stands for.
fn distinct(given: &[String]) -> Vec<String> {
    let mut all: Vec<_> = given.iter().map(|name| names::clean(name)).collect();
    let mut seen = BTreeSet::new();
    all.retain(|name| !name.is_empty() && seen.insert(name.clone()));
    all.retain(|name| !names::wildcard_over(name).is_some_and(|over| seen.contains(&over)));
    all
}
