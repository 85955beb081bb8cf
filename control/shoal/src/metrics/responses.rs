//! Metrics of what becomes of TCP connections, whatever their protocol.
use super::{Families, Written, balancer::Backend, histogram::Histograms};
use shoal_judge::{Share, Symptom};
use shoal_lb::{Counters, RESPONSE_FIRST_US, monotonic_now, service_hashes, verdict_of};
use shoal_model::NodeTable;
use std::collections::BTreeMap;

pub(super) fn of_tasks(
    families: &Families<'_>,
    counters: &Counters,
    backends: &BTreeMap<u64, Backend<'_>>,
) -> anyhow::Result<()> {
    let mut times = Histograms::new(
        "shoal_lb_response_seconds",
        "Time from a request on a TCP connection to the first byte of its response, without the \
         round trip: each connection's first request, and a sample of its later ones.",
        &["service", "backend", "node", "request"],
    )?;
    let broken = families.counter(
        "shoal_lb_broken_connections_total",
        "Accepted TCP connections without any response: reset or closed by the backend, or \
         abandoned by a client that had waited.",
        &["service", "backend", "node", "reason"],
    )?;
    for (task, stats) in &counters.responses {
        let Some(backend) = backends.get(task) else { continue };
        let labels = |last| [backend.service, backend.task, backend.node, last];
        let requests =
            [("first", &stats.first, stats.first_us), ("later", &stats.later, stats.later_us)];
        for (request, counts, micros) in requests {
            if counts.iter().any(|count| *count > 0) {
                let buckets = counts.iter().enumerate().map(|(at, count)| (bound(at), *count));
                times.add(&labels(request), buckets, micros as f64 / 1e6);
            }
        }
        let reasons =
            [("reset", stats.reset), ("closed", stats.closed), ("abandoned", stats.abandoned)];
        for (reason, count) in reasons {
            broken.with_label_values(&labels(reason)).inc_by(count);
        }
    }
    families.0.register(Box::new(times))?;
    let shares = families.fraction(
        "shoal_lb_backend_share",
        "The share of its traffic, from 0 to 1, that this node still gives a backend that it avoids.",
        &["service", "backend", "node", "symptom"],
    )?;
    let now = u64::try_from(monotonic_now().as_nanos())?;
    for (task, entry) in &counters.verdicts {
        if let Some(backend) = backends.get(task)
            && let Some(verdict) = verdict_of(entry, now)
            && verdict.symptom != Symptom::Hasty
        {
            let labels = [backend.service, backend.task, backend.node, verdict.symptom.as_str()];
            let share = f64::from(verdict.share.0) / f64::from(Share::FULL.0);
            shares.with_label_values(&labels).set(share);
        }
    }
    Ok(())
}

pub(super) fn of_services(
    families: &Families<'_>,
    written: &mut Written,
    counters: &Counters,
    table: &NodeTable,
) -> anyhow::Result<()> {
    let refused = families.counter(
        "shoal_lb_refused_connections_total",
        "Connections and datagrams of this node's containers that were refused at a VIP without a \
         serving task.",
        &["service"],
    )?;
    // Zeros too, so that Prometheus sees the first refusals as an increase.
    let with_vips = table.services.iter().filter(|service| !service.vips.is_empty());
    let counts = BTreeMap::from_iter(with_vips.map(|service| {
        let of_vips = service_hashes(&service.id).filter_map(|hash| counters.refusals.get(&hash));
        ([service.name.as_str()], of_vips.sum::<u64>())
    }));
    written.add(&refused, counts.into_iter());
    Ok(())
}

/// Upper bound of a bucket, seconds.
fn bound(bucket: usize) -> f64 {
    (RESPONSE_FIRST_US << bucket) as f64 / 1e6
}
