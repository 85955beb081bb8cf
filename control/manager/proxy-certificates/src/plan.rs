//! Decides what to do next, and when to look again. Pure.
//!
//! ```text
//!                 due, not covered              certificate
//!   (no record) ───────────────────▶ ordering ──────────────▶ held ── no need ──▶ unwanted
//!        ▲                            │    ▲ ◀────────────────┘ │ ◀──── need ─────  │
//!        │                    setback ▼    │ pause over,   due  │ due, covered      │ ended, or
//!        │                            waiting  new settings     │                   │ 30 days
//!        └──────────────────────────────────────────────────────┴───────────────────┘
//! ```
use crate::{
    DAY, HOUR,
    covers::{ByName, Covers},
    names,
    needs::{Known, Need, Needs},
    records::{Certificate, Issuer, Managed, Secret, Stored, is_address_key},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Most orders that are worked on at once. The others wait.
/// Open orders go first, then names that have no certificate.
const MAX_RUNNING: usize = 4;
/// Most orders at one public CA in [`ORDER_SPAN`]. Let's Encrypt allows an account 300.
const MAX_ORDERS: usize = 280;
pub(crate) const ORDER_SPAN: i64 = 3 * HOUR;
/// For so long a certificate is kept that nothing wants, since its stack may come back.
const KEPT: i64 = 30 * DAY;
/// A need waits for a wider one until that has failed so many times.
const PATIENCE: usize = 3;

/// What a user's secret holds, with the key of its copy.
pub(crate) type Own = (String, Result<Certificate, String>);

/// All that a plan depends on.
pub(crate) struct Situation<'a> {
    pub(crate) known: &'a Known<'a>,
    pub(crate) needs: &'a Needs,
    /// By the secrets' names.
    pub(crate) own: BTreeMap<&'a str, &'a Own>,
    /// The keys of records that a task works on. For an order, with its need.
    pub(crate) running: BTreeMap<&'a str, Option<&'a Need>>,
    pub(crate) now: i64,
}

/// One thing to do. Texts are keys of records.
#[derive(PartialEq, Debug)]
pub(crate) enum Step {
    /// Write the copy of a secret.
    Copy(String, Secret),
    /// Remove a record.
    Forget(String),
    /// Move a record's times from the future to the present.
    Rewind(String),
    /// Note since when nothing wants a record.
    Abandon(String),
    /// Note that a record is needed, and the issuer of an imported certificate.
    Adopt(Arc<Need>),
    /// Let the cluster's own CA sign.
    Sign(Arc<Need>),
    /// Start a task that makes an order, or goes on with the recorded one.
    Order(Arc<Need>),
    /// Start a task that removes the proofs of an order that is not pursued.
    Withdraw(String),
    /// End a task whose resolver has changed.
    Cancel(String),
}

/// The steps for now.
#[derive(PartialEq, Debug, Default)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
    /// When time alone calls for another plan.
    pub(crate) wake: Option<i64>,
}

/// Whether an imported record is renewed from now on only while it is wanted. A wildcard may serve
/// routers that name no resolver, so it never is.
fn is_taken_over(need: &Need) -> bool {
    need.is_wanted && !need.names.iter().any(|name| name.starts_with("*."))
}

/// Changes a record as [`Step::Adopt`] asks.
pub(crate) fn adopt(record: &mut Managed, need: &Need) {
    record.unwanted_since = None;
    record.is_imported &= !is_taken_over(need);
    if record.certificate.is_some() && need.error.is_none() {
        record.issuer.get_or_insert_with(|| need.issuer.clone());
    }
}

pub(crate) fn plan(situation: &Situation<'_>) -> Plan {
    let mut planner = Planner { at: situation, plan: Plan::default(), free: 0 };
    planner.free = MAX_RUNNING.saturating_sub(situation.running.len());
    planner.copy_secrets();
    planner.undo_future_times();
    // The copies decide what is covered.
    if planner.plan.steps.is_empty() {
        planner.retire();
        let due = planner.find_due();
        planner.start(due);
    }
    planner.plan
}

struct Planner<'a> {
    at: &'a Situation<'a>,
    plan: Plan,
    /// Tasks that may still be started.
    free: usize,
}

impl<'a> Planner<'a> {
    /// Whether the time has come. If not, the plan is made again then.
    fn is_past(&mut self, time: i64) -> bool {
        if time > self.at.now {
            self.plan.wake = Some(self.plan.wake.map_or(time, |wake| wake.min(time)));
        }
        time <= self.at.now
    }

    fn record(&self, key: &str) -> Option<&'a Managed> {
        self.at.known.get(key)?.managed()
    }

    fn copy_secrets(&mut self) {
        for (name, (key, content)) in &self.at.own {
            let error = match content {
                Err(error) => Some(error.as_str()),
                Ok(one) if !self.is_past(one.start) => Some("its certificate is not valid yet"),
                Ok(one) if self.is_past(one.end) => Some("its certificate has expired"),
                Ok(_) => None,
            };
            let certificate = content.as_ref().ok();
            if !matches!(self.at.known.get(key.as_str()), Some(Stored::Secret(copy))
                if copy.certificate.as_ref() == certificate && copy.error.as_deref() == error)
            {
                let (name, error) = ((*name).to_owned(), error.map(str::to_owned));
                let copy = Secret { name, certificate: certificate.cloned(), error };
                self.plan.steps.push(Step::Copy(key.clone(), copy));
            }
        }
        for (key, stored) in self.at.known {
            if matches!(stored, Stored::Secret(copy) if !self.at.own.contains_key(&*copy.name)) {
                self.plan.steps.push(Step::Forget((*key).to_owned()));
            }
        }
    }

    fn undo_future_times(&mut self) {
        for (&key, stored) in self.at.known {
            let Some(record) = stored.managed() else { continue };
            if record.has_future_times(self.at.now) {
                self.plan.steps.push(Step::Rewind(key.to_owned()));
            }
        }
    }

    /// Deals with the records that no need has.
    fn retire(&mut self) {
        let mut wanted_names = None;
        for (&key, stored) in self.at.known {
            let Some(record) = stored.managed() else { continue };
            // An order is finished even so: its stack may be about to be deployed again.
            if self.at.needs.contains_key(key) || self.at.running.contains_key(key) {
                continue;
            }
            if self.withdraws(key, record) {
                continue;
            }
            let Some(since) = record.unwanted_since else {
                self.plan.steps.push(Step::Abandon(key.to_owned()));
                continue;
            };
            let end = match &record.certificate {
                // The pause must outlast a new deployment.
                None => record.failure.as_ref().map_or(0, |f| f.retry_at).max(since + DAY),
                // It would keep the names that it covers from getting a valid one.
                Some(_) if record.is_signed_ahead(self.at.now) => 0,
                Some(certificate) if self.is_past(since + KEPT) => {
                    let wanted = wanted_names.get_or_insert_with(|| wanted(self.at.needs));
                    let serves = certificate.names.iter().any(|name| wanted.contains(name));
                    if serves { certificate.end } else { 0 }
                }
                Some(certificate) => certificate.end,
            };
            if self.is_past(end) {
                self.plan.steps.push(Step::Forget(key.to_owned()));
            }
        }
    }

    /// Whether the record has proofs, which have to go before anything else happens to it.
    fn withdraws(&mut self, key: &str, record: &Managed) -> bool {
        if record.has_proofs() && self.free > 0 {
            self.free -= 1;
            self.plan.steps.push(Step::Withdraw(key.to_owned()));
        }
        record.has_proofs()
    }

    /// The needs that lack a good certificate, also those that are being ordered or have to wait.
    fn find_due(&mut self) -> Vec<&'a Arc<Need>> {
        let covers = Covers::new(self.at.known, self.at.needs);
        let mut due = Vec::new();
        for (key, need) in self.at.needs {
            if let Some(running) = self.at.running.get(key.as_str()) {
                if running.is_some_and(|running| running.setup != need.setup) {
                    self.plan.steps.push(Step::Cancel(key.clone()));
                }
                due.push(need);
                continue;
            }
            let record = self.record(key);
            let is_due = record.is_some_and(|record| record.is_signed_ahead(self.at.now))
                || self.is_past(need.due_at(record));
            let is_covered = is_due && !self.is_past(covers.until(need, record));
            let end = record.and_then(|record| record.certificate.as_ref()).map_or(0, |c| c.end);
            let is_leftover = !need.is_wanted && record.is_some_and(|r| r.is_imported);
            // Even when expired, it would outrank the internal CA's. The next plan orders a new one.
            let has_fallback = end > 0 && is_address_key(key);
            let is_given_up = (is_leftover || has_fallback) && self.is_past(end);
            let is_pursued = is_due && !is_covered && !is_given_up && need.error.is_none();
            if is_pursued {
                due.push(need);
            }
            let Some(record) = record else { continue };
            if !is_pursued && self.withdraws(key, record) {
                continue;
            }
            if is_covered || is_given_up {
                self.plan.steps.push(Step::Forget(key.clone()));
            } else if record.unwanted_since.is_some()
                || record.is_imported && is_taken_over(need)
                || record.certificate.is_some() && record.issuer.is_none() && need.error.is_none()
            {
                self.plan.steps.push(Step::Adopt(Arc::clone(need)));
            }
        }
        due
    }

    fn start(&mut self, mut due: Vec<&'a Arc<Need>>) {
        let is_hopeful = |need: &&&Arc<Need>| {
            need.failure(self.record(&need.key)).is_none_or(|f| f.attempts < PATIENCE)
        };
        let hopeful = ByName::new(due.iter().filter(is_hopeful).map(|n| (&n.names[..], &***n)));
        // Open orders go first, then names without a certificate, then the certificates that end next.
        due.sort_by_cached_key(|need| {
            let record = self.record(&need.key);
            let end = record.and_then(|record| record.certificate.as_ref()).map(|c| c.end);
            (!record.is_some_and(Managed::has_proofs), end, need.failure(record).is_some())
        });
        // Two orders for one name would replace each other's proofs.
        let running = self.at.running.values().flatten().flat_map(|need| &need.names);
        let mut busy: BTreeSet<_> = running.map(|name| names::base(name)).collect();
        let mut recent = BTreeMap::new();
        for need in due {
            let record = self.record(&need.key);
            let is_open = record.is_some_and(|record| record.order.is_some());
            if self.at.running.contains_key(need.key.as_str())
                || !self.is_past(need.failure(record).map_or(0, |failure| failure.retry_at))
                || !is_open && hopeful.find(&need.names[0]).any(|other| is_wider(other, need))
            {
                continue;
            }
            let Some(directory) = need.directory() else {
                if !record.is_some_and(|record| self.withdraws(&need.key, record)) {
                    self.plan.steps.push(Step::Sign(Arc::clone(need)));
                }
                continue;
            };
            if self.free == 0 || need.names.iter().any(|name| busy.contains(names::base(name))) {
                continue;
            }
            if !is_open && names::is_public_ca(directory) {
                let times = recent.entry(directory).or_insert_with(|| self.orders_at(directory));
                let oldest = times.len().checked_sub(MAX_ORDERS).map(|index| times[index]);
                if oldest.is_some_and(|oldest| !self.is_past(oldest + ORDER_SPAN)) {
                    continue;
                }
                times.push(self.at.now);
            }
            self.free -= 1;
            busy.extend(need.names.iter().map(|name| names::base(name)));
            self.plan.steps.push(Step::Order(Arc::clone(need)));
        }
    }

    /// The times of the recent orders at a CA, the oldest first. Those of records without a need
    /// count for every CA.
    fn orders_at(&self, directory: &str) -> Vec<i64> {
        let is_there =
            |key: &str| self.at.needs.get(key).is_none_or(|n| n.directory() == Some(directory));
        let records = self.at.known.iter().filter(|(key, _)| is_there(key));
        let records = records.filter_map(|(_, stored)| stored.managed());
        let mut times: Vec<_> = records.flat_map(|record| &record.ordered).copied().collect();
        times.sort_unstable();
        times
    }
}

/// Whether the certificate of `other` will make that of `need` needless. Of two with the same
/// names, that with the lower key is the wider one.
fn is_wider(other: &Need, need: &Need) -> bool {
    let serves = |one: &Need, served: &Need| {
        (one.issuer != Issuer::Own || served.issuer == Issuer::Own)
            && served.names.iter().all(|name| names::include(&one.names, name))
    };
    serves(other, need) && (other.key < need.key || !serves(need, other))
}

/// The names of the needs, and the wildcards that stand for them.
fn wanted(needs: &Needs) -> BTreeSet<String> {
    let all = needs.values().flat_map(|need| &need.names);
    all.flat_map(|name| names::wildcard_over(name).into_iter().chain([name.clone()])).collect()
}

#[cfg(test)]
mod tests;
