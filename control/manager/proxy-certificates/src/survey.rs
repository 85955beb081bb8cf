//! What is asked now and then: where names lead, and when CAs want their certificates renewed
//! (RFC 9773). The times of these questions are in memory only, so a new leader asks anew.
use crate::{
    DAY, HOUR, Inputs, MINUTE,
    dns::Lookup,
    needs::{Need, Needs},
    plan::Situation,
    records::{Managed, Window},
    store::{Store, now},
    web,
};
use instant_acme::RenewalInfo;
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

/// The time between two look-ups of a name, and the same while something is wrong with it.
const LOOK_UP: i64 = HOUR;
const LOOK_UP_AGAIN: i64 = 5 * MINUTE;
/// The longest pause of a failing order after a name has got other addresses that are not known to
/// be right. Some names change at each look-up, and Let's Encrypt allows five failures an hour.
const AFTER_A_CHANGE: i64 = 15 * MINUTE;
/// The time between two questions for a window, unless the CA names one between these bounds.
const ASK: i64 = 6 * HOUR;
const ASK_BOUNDS: (i64, i64) = (HOUR, DAY);
/// Most certificates in one survey. The next survey takes the others.
const MAX_CHECKS: usize = 256;
/// Most addresses of a name that are shown or remembered.
const MAX_ADDRESSES: usize = 8;

/// What to find out for one need.
pub(crate) struct Check {
    need: Arc<Need>,
    looks_up: bool,
    /// The certificate whose window is asked for.
    id: Option<String>,
}

/// For keys of records: when their CAs want to be asked again.
pub(crate) type Found = Vec<(String, i64)>;

#[derive(Default)]
struct Times {
    looked_up: i64,
    ask_at: i64,
}

/// When each need is surveyed. Pure.
#[derive(Default)]
pub(crate) struct Schedule(BTreeMap<String, Times>);

impl Schedule {
    pub(crate) fn follow(&mut self, needs: &Needs, old: &Inputs, new: &Inputs) {
        self.0.retain(|key, _| needs.contains_key(key));
        if old.node_addresses != new.node_addresses || old.settings != new.settings {
            self.0.values_mut().for_each(|times| times.looked_up = 0);
        }
    }

    pub(crate) fn note(&mut self, found: Found) {
        for (key, time) in found {
            self.0.entry(key).and_modify(|times| times.ask_at = time);
        }
    }

    /// The checks that are due, which count as done from now on.
    pub(crate) fn take_due(&mut self, at: &Situation<'_>) -> Vec<Check> {
        let ordered = at.needs.iter().filter(|(key, need)| {
            need.directory().is_some() && !at.running.contains_key(key.as_str())
        });
        let due = ordered.filter_map(|(key, need)| {
            let record = at.known.get(key.as_str())?.managed()?;
            let times = self.0.entry(key.clone()).or_default();
            let pause = if record.failure.is_some() || record.points_elsewhere.is_some() {
                LOOK_UP_AGAIN
            } else {
                LOOK_UP
            };
            let looks_up = need.is_visited() && at.now >= times.looked_up + pause;
            let held = record.certificate.as_ref().filter(|certificate| {
                at.now >= times.ask_at && at.now < certificate.end && need.is_met_by(record)
            });
            let id = held.and_then(|certificate| certificate.id.clone());
            if looks_up {
                times.looked_up = at.now;
            }
            if id.is_some() {
                times.ask_at = at.now + ASK;
            }
            (looks_up || id.is_some()).then(|| Check { need: Arc::clone(need), looks_up, id })
        });
        due.take(MAX_CHECKS).collect()
    }
}

/// Makes the checks one after the other, and writes what has changed. A question without an answer
/// changes nothing.
pub(crate) async fn run(store: &Store, inputs: &Inputs, checks: Vec<Check>) -> Found {
    let mut found = Found::new();
    let mut services = BTreeMap::new();
    for Check { need, looks_up, id } in checks {
        if looks_up && let Some(leads) = look_up(&need).await {
            let nodes = &inputs.node_addresses;
            store.change(&need.key, |record| note_leads(record, &leads, nodes, now())).await;
        }
        let Some(id) = id else { continue };
        if !services.contains_key(&need.resolver) {
            services.insert(need.resolver.clone(), renewal_service(&need).await);
        }
        if let Some((client, url)) = &services[&need.resolver]
            && let Some((start, end, pause)) = window(client, url, &id).await
        {
            let window = Window { start, end, chosen: rand::random_range(start..end) };
            let note = |record: &mut Managed| {
                if record.certificate.as_ref().is_some_and(|held| held.id.as_ref() == Some(&id))
                    && record.window.is_none_or(|old| (old.start, old.end) != (start, end))
                {
                    record.window = Some(window);
                }
            };
            store.change(&need.key, note).await;
            found.push((need.key.clone(), now() + pause));
        }
    }
    found
}

/// A client, and the URL at which the CA tells windows, if it does.
async fn renewal_service(need: &Need) -> Option<(reqwest::Client, String)> {
    let directory = need.directory()?;
    let client = web::client(directory, need.settings.roots.as_deref()).ok()?;
    let answer = web::send(client.get(directory)).await.ok()?;
    let urls: serde_json::Value = serde_json::from_slice(answer.body()).ok()?;
    Some((client, urls["renewalInfo"].as_str()?.trim_end_matches('/').to_owned()))
}

/// Start and end of a certificate's window, and the pause until the next question.
async fn window(client: &reqwest::Client, url: &str, id: &str) -> Option<(i64, i64, i64)> {
    let answer = web::send(client.get(format!("{url}/{id}"))).await.ok()?;
    let window = serde_json::from_slice::<RenewalInfo>(answer.body()).ok()?.suggested_window;
    let (start, end) = (window.start.unix_timestamp(), window.end.unix_timestamp());
    let pause = web::retry_after(answer.headers()).unwrap_or(ASK).clamp(ASK_BOUNDS.0, ASK_BOUNDS.1);
    (start < end).then_some((start, end, pause))
}

/// Names with their addresses.
type Leads<'a> = Vec<(&'a str, Vec<IpAddr>)>;

async fn look_up(need: &Need) -> Option<Leads<'_>> {
    let lookup = Lookup::new(&need.settings).await.ok()?;
    let mut leads = Vec::new();
    for name in &need.names {
        leads.push((name.as_str(), lookup.addresses(name).await?));
    }
    Some(leads)
}

/// Fails if a name that the CA would connect to surely has no address.
pub(crate) async fn check_existence(need: &Need) -> Result<(), String> {
    let leads = if need.is_visited() { look_up(need).await } else { None };
    match leads.iter().flatten().find(|(_, addresses)| addresses.is_empty()) {
        Some((name, _)) => Err(format!(
            "{name} has no address in the DNS, so the CA is not asked yet; if it has one in the \
             public DNS, give the resolver a public DNS server"
        )),
        None => Ok(()),
    }
}

/// Remembers the addresses through which the CA has just reached the proxies, such as that of a
/// router with NAT.
pub(crate) async fn note_fronts(store: &Store, need: &Need, inputs: &Inputs) {
    if need.is_visited()
        && let Some(leads) = look_up(need).await
    {
        let each = leads.iter().flat_map(|(_, addresses)| addresses.iter().take(MAX_ADDRESSES));
        let mut fronts: Vec<_> =
            each.filter(|a| !inputs.node_addresses.contains(a)).copied().collect();
        fronts.sort_unstable();
        fronts.dedup();
        store.change(&need.key, |r| (r.fronts, r.points_elsewhere) = (fronts, None)).await;
    }
}

fn note_leads(record: &mut Managed, leads: &Leads<'_>, nodes: &[IpAddr], now: i64) {
    let hint = leads.iter().find_map(|(name, addresses)| hint(record, name, addresses, nodes));
    // The user has mended the name, and should not wait for hours.
    if let Some(failure) = &mut record.failure
        && record.points_elsewhere.is_some()
        && record.points_elsewhere != hint
    {
        let soon = if hint.is_none() { now } else { now + AFTER_A_CHANGE };
        failure.retry_at = failure.retry_at.min(soon.max(failure.not_before));
    }
    record.points_elsewhere = hint;
}

/// What may be wrong with the addresses of a name.
fn hint(record: &Managed, name: &str, addresses: &[IpAddr], nodes: &[IpAddr]) -> Option<String> {
    if addresses.is_empty() {
        return Some(format!("{name} has no address in the DNS"));
    }
    let shown = |all: &[IpAddr]| {
        Vec::from_iter(all.iter().take(MAX_ADDRESSES).map(IpAddr::to_string)).join(", ")
    };
    // A CA passes over an address at which nothing answers, so beside a node's a front proves nothing.
    let is_direct = addresses.iter().any(|address| nodes.contains(address));
    let ours = if is_direct { nodes } else { &record.fronts };
    let others = Vec::from_iter(addresses.iter().copied().filter(|a| !ours.contains(a)));
    let stray = others.last().filter(|_| !nodes.is_empty())?;
    if others.len() == addresses.len() {
        return Some(format!(
            "{name} resolves to {}, not to a node with the proxy",
            shown(&others)
        ));
    }
    // Nodes have addresses that the managers do not know, so these are doubted only after a failure.
    record.failure.as_ref()?;
    let (kind, why) = match stray.is_ipv6() {
        true => ("AAAA", "CAs try IPv6 first"),
        false => ("A", "a CA may try any address"),
    };
    Some(format!(
        "the {kind} record of {name} resolves to {stray}, which is not known as a node with the \
         proxy; {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::Failure;

    #[test]
    fn a_stale_aaaa_record_is_named_while_orders_fail_and_its_repair_hurries_the_next() {
        let [node, stale, new]: [IpAddr; 3] =
            ["192.0.2.1", "2001:db8::1", "2001:db8::2"].map(|text| text.parse().unwrap());
        let see = |record: &mut Managed, addresses: &[IpAddr]| {
            note_leads(record, &vec![("a.test", addresses.to_vec())], &[node], 0);
            record.failure.as_ref().map(|failure| failure.retry_at)
        };
        let mut record = Managed { fronts: vec![stale], ..Managed::default() };
        see(&mut record, &[node, stale]);
        assert_eq!(record.points_elsewhere, None);
        record.failure = Some(Failure { retry_at: 6 * HOUR, not_before: 9, ..Failure::default() });
        assert_eq!(see(&mut record, &[node, stale]), Some(6 * HOUR));
        let said = record.points_elsewhere.clone().unwrap();
        assert!(said.starts_with("the AAAA record of a.test resolves to 2001:db8::1,"), "{said}");
        assert_eq!(see(&mut record, &[node, stale]), Some(6 * HOUR));
        assert_eq!(see(&mut record, &[node, new]), Some(15 * MINUTE));
        assert_eq!(see(&mut record, &[node]), Some(9));
    }
}
