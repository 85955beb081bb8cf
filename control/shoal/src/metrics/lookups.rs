//! DNS failures and latency by calling service. The names that are looked up never become labels.
use super::{Families, histogram::Histograms};
use shoal_model::NodeTable;
use shoal_net::{LOOKUP_BOUNDS, ServiceLookups};
use std::collections::BTreeMap;

/// Drops the totals of removed services and containers. A service that is only between two tasks keeps
/// them, so that a crash loop is visible.
pub(super) fn drop_removed(lookups: &mut BTreeMap<String, ServiceLookups>, table: &NodeTable) {
    let exists = |name: &str| table.services.iter().any(|service| service.name == name);
    lookups.retain(|name, totals| !totals.is_idle || exists(name));
}

pub(super) fn of_lookups(
    families: &Families<'_>,
    lookups: &BTreeMap<String, ServiceLookups>,
) -> anyhow::Result<()> {
    let failures = families.counter(
        "shoal_dns_failures_total",
        "Failed DNS queries by calling service and reason: not_found, denied by a policy, or an \
         error of the resolvers.",
        &["service", "reason"],
    )?;
    let mut latency = Histograms::new(
        "shoal_dns_query_seconds",
        "Time to answer a DNS query, by calling service. Answers from the kernel are left out.",
        &["service"],
    )?;
    let seconds = |micros: u64| micros as f64 / 1e6;
    for (service, ServiceLookups { counts, classes, micros, .. }) in lookups {
        let service = service.as_str();
        failures.with_label_values(&[service, "not_found"]).inc_by(counts.not_found);
        failures.with_label_values(&[service, "denied"]).inc_by(counts.denied);
        failures.with_label_values(&[service, "error"]).inc_by(counts.errors);
        let buckets = LOOKUP_BOUNDS.map(seconds).into_iter().zip(*classes);
        latency.add(&[service], buckets, seconds(*micros));
    }
    Ok(families.0.register(Box::new(latency))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::TableService;

    #[test]
    fn series_end_with_their_service_or_container_but_not_with_a_task() {
        let restarting = TableService {
            id: "s".into(),
            name: "restarting".into(),
            vips: Vec::new(),
            ports: Vec::new(),
            options: Default::default(),
            tasks: Vec::new(),
        };
        let table = NodeTable { services: vec![restarting].into(), ..NodeTable::default() };
        let totals = |is_idle| ServiceLookups { is_idle, ..ServiceLookups::default() };
        let mut lookups = BTreeMap::from([
            ("container".to_owned(), totals(false)),
            ("removed".to_owned(), totals(true)),
            ("restarting".to_owned(), totals(true)),
        ]);
        drop_removed(&mut lookups, &table);
        assert_eq!(Vec::from_iter(lookups.keys()), ["container", "restarting"]);
    }
}
