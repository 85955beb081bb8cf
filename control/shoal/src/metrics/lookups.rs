//! DNS failures and latency by calling service. The names that are looked up never become labels.
use super::{Families, histogram::Histograms};
use shoal_net::{LOOKUP_BOUNDS, ServiceLookups};
use std::collections::BTreeMap;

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
    for (service, ServiceLookups { counts, classes, micros }) in lookups {
        let service = service.as_str();
        failures.with_label_values(&[service, "not_found"]).inc_by(counts.not_found);
        failures.with_label_values(&[service, "denied"]).inc_by(counts.denied);
        failures.with_label_values(&[service, "error"]).inc_by(counts.errors);
        let buckets = LOOKUP_BOUNDS.map(seconds).into_iter().zip(*classes);
        latency.add(&[service], buckets, seconds(*micros));
    }
    Ok(families.0.register(Box::new(latency))?)
}
