//! Which certificates make an order needless, and for how long.
use crate::{
    DAY, names,
    needs::{Known, Need, Needs},
    records::{Certificate, Issuer, Managed, Secret, Stored},
};
use std::collections::BTreeMap;

/// A resolver takes over so long before a secret's certificate ends, or for its last tenth.
const TAKE_OVER: i64 = 3 * DAY;

/// Things with names, found by a name that they are valid for.
pub(crate) struct ByName<'a, T>(BTreeMap<&'a str, Vec<T>>);

impl<'a, T: Copy> ByName<'a, T> {
    pub(crate) fn new(all: impl Iterator<Item = (&'a [String], T)>) -> Self {
        let mut index = BTreeMap::<_, Vec<T>>::new();
        for (names, item) in all {
            names.iter().for_each(|name| index.entry(name.as_str()).or_default().push(item));
        }
        Self(index)
    }

    pub(crate) fn find(&self, name: &str) -> impl Iterator<Item = T> {
        let wildcards = names::wildcard_over(name).and_then(|over| self.0.get(over.as_str()));
        self.0.get(name).into_iter().chain(wildcards).flatten().copied()
    }
}

#[derive(Clone, Copy)]
enum Cover<'a> {
    Secret(&'a Certificate),
    Managed { record: &'a Managed, is_renewed: bool },
}

/// All certificates, with the keys of their records.
pub(crate) struct Covers<'a>(ByName<'a, (&'a str, Cover<'a>)>);

impl<'a> Covers<'a> {
    pub(crate) fn new(known: &Known<'a>, needs: &Needs) -> Self {
        Self(ByName::new(known.iter().filter_map(|(key, stored)| match stored {
            Stored::Secret(Secret { certificate: Some(certificate), error: None, .. }) => {
                Some((&certificate.names[..], (*key, Cover::Secret(certificate))))
            }
            Stored::Managed(record) => {
                let need = needs.get(*key).filter(|need| need.error.is_none());
                let is_renewed = need.is_some_and(|need| need.is_met_by(record));
                let names = &record.certificate.as_ref()?.names[..];
                Some((names, (*key, Cover::Managed { record, is_renewed })))
            }
            _ => None,
        })))
    }

    /// Until when other certificates serve all names of a need. 0 if they do not.
    pub(crate) fn until(&self, need: &Need, record: Option<&Managed>) -> i64 {
        let has_own = record.is_some_and(|record| record.certificate.is_some());
        let each = need.names.iter().map(|name| self.best(need, has_own, name));
        each.map(|best| best.map_or(0, |(until, _)| until)).min().unwrap_or(0)
    }

    /// The keys of the certificates that serve a need which has none.
    pub(crate) fn serving(&self, need: &Need) -> impl Iterator<Item = &'a str> {
        need.names.iter().filter_map(|name| Some(self.best(need, false, name)?.1))
    }

    fn best(&self, need: &Need, has_own: bool, name: &str) -> Option<(i64, &'a str)> {
        let others = self.0.find(name).filter(|(key, _)| *key != need.key);
        others.filter_map(|(key, cover)| Some((cover.until(need, has_own)?, key))).max()
    }
}

impl Cover<'_> {
    fn until(self, need: &Need, has_own: bool) -> Option<i64> {
        match self {
            Self::Secret(Certificate { start, end, .. }) => {
                Some(end - TAKE_OVER.min((end - start) / 10))
            }
            Self::Managed { record, is_renewed } => {
                // What is left of a staging CA must not keep the real one from being asked.
                let fits = record.issuer.as_ref().is_none_or(|issuer| {
                    *issuer == need.issuer || is_renewed && *issuer != Issuer::Own
                });
                let (renew_at, end) = (record.renew_at()?, record.certificate.as_ref()?.end);
                // A wildcard whose renewal is late gets time before all its names order their own.
                // Two certificates never grant that to each other, or neither would be renewed.
                let is_awaited = is_renewed && !has_own;
                fits.then_some(if is_awaited { renew_at.midpoint(end) } else { renew_at })
            }
        }
    }
}
