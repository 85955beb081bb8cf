//! Requests by caller and service, as this node's proxies have reported them, and what became of their spans.
use super::{Families, histogram::Histograms};
use crate::spans::SpanCounts;
use shoal_labels::name;
use shoal_routes::{LATENCY_CLASSES, Tally, Traffic};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Pairs that have series of their own. The requests of further ones count as those of [`OTHERS`].
const MAX_PAIRS: usize = 500;
/// Stands for caller and service. No service or container can have this name.
const OTHERS: &str = "(others)";
/// A pair without requests for so long loses its series.
const IDLE_TIME: Duration = Duration::from_secs(15 * 60);
/// The class of latency that ends the first bucket: 0.4 ms. Each further one has two classes, and so twice the
/// bound.
const FIRST_CLASS: usize = 4;

/// Counters by the names of caller and service, each with the time of its last request.
#[derive(Default)]
pub(crate) struct PairCounters(BTreeMap<(String, String), (Tally, Instant)>);

impl PairCounters {
    pub(crate) fn add(&mut self, report: &Traffic, now: Instant) {
        self.expire(now);
        for service in report.services.values() {
            for (caller, tally) in service.callers.iter().filter(|(_, tally)| tally.count > 0) {
                let mut key = (caller.clone(), service.name.clone());
                if self.0.len() >= MAX_PAIRS && !self.0.contains_key(&key) {
                    key = (OTHERS.to_owned(), OTHERS.to_owned());
                }
                let (sum, last) = self.0.entry(key).or_insert_with(|| (Tally::default(), now));
                sum.add(tally);
                *last = now;
            }
        }
    }

    fn expire(&mut self, now: Instant) {
        self.0.retain(|_, (_, last)| now.saturating_duration_since(*last) < IDLE_TIME);
    }
}

pub(super) fn of_pairs(
    families: &Families<'_>,
    pairs: &mut PairCounters,
    now: Instant,
) -> anyhow::Result<()> {
    const LABELS: &[&str] = &["caller", "service"];
    let requests = families.counter(
        "shoal_requests_total",
        concat!(
            "HTTP requests of this node's containers to ports in `",
            name!(HTTP_PORTS),
            "`, and requests that arrived through a route."
        ),
        LABELS,
    )?;
    let errors = families.counter(
        "shoal_request_errors_total",
        "Requests that got no response, a 5xx status, or a gRPC status that indicates a server \
         error.",
        LABELS,
    )?;
    let mut times = Histograms::new(
        "shoal_request_duration_seconds",
        "Time until the response headers arrived, including retries.",
        LABELS,
    )?;
    pairs.expire(now);
    for ((caller, service), (tally, _)) in &pairs.0 {
        let labels = [caller.as_str(), service.as_str()];
        requests.with_label_values(&labels).inc_by(tally.count);
        errors.with_label_values(&labels).inc_by(tally.errors);
        let buckets = (FIRST_CLASS..LATENCY_CLASSES).step_by(2).map(|last| {
            let first = if last == FIRST_CLASS { 0 } else { last - 1 };
            let count = tally.classes.iter().take(last + 1).skip(first).sum();
            (Tally::bound(last).as_nanos() as f64 / 1e9, count)
        });
        times.add(&labels, buckets, tally.micros as f64 / 1e6);
    }
    Ok(families.0.register(Box::new(times))?)
}

pub(super) fn of_spans(families: &Families<'_>, counts: Option<&SpanCounts>) -> anyhow::Result<()> {
    let spans = families.counter(
        "shoal_request_spans_total",
        "Spans for the OTLP collector: `sent`, `failed` at the collector, or `dropped` as too many waited.",
        &["outcome"],
    )?;
    for (outcome, count) in counts.into_iter().flat_map(SpanCounts::by_outcome) {
        spans.with_label_values(&[outcome]).inc_by(count);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus::{Registry, TextEncoder};
    use shoal_routes::ServiceTraffic;

    fn report(caller: &str, micros: &[u64]) -> Traffic {
        let mut tally = Tally::default();
        micros.iter().for_each(|took| tally.record(Duration::from_micros(*took), *took > 1_000));
        let callers = [(caller.to_owned(), tally)].into();
        let web = ServiceTraffic { name: "web".into(), callers, ..ServiceTraffic::default() };
        Traffic { services: [("id".to_owned(), web)].into(), ..Traffic::default() }
    }

    fn text(pairs: &mut PairCounters, now: Instant) -> String {
        let registry = Registry::new();
        of_pairs(&Families(&registry), pairs, now).unwrap();
        TextEncoder::new().encode_to_string(&registry.gather()).unwrap()
    }

    #[test]
    fn reports_add_up_and_each_request_is_in_its_bucket() {
        let (mut pairs, now) = (PairCounters::default(), Instant::now());
        pairs.add(&report("api", &[1, 400, 401]), now);
        pairs.add(&report("api", &[800, 801, 100_000_000]), now);
        let text = text(&mut pairs, now);
        for line in [
            r#"shoal_requests_total{caller="api",service="web"} 6"#,
            r#"shoal_request_errors_total{caller="api",service="web"} 1"#,
            r#"le="0.0004"} 2"#,
            r#"le="0.0008"} 4"#,
            r#"le="0.0016"} 5"#,
            r#"le="52.4288"} 5"#,
            r#"le="+Inf"} 6"#,
        ] {
            assert!(text.contains(&format!("{line}\n")), "{line} in {text}");
        }
    }

    #[test]
    fn pairs_beyond_the_bound_count_as_one_and_idle_ones_expire() {
        let (mut pairs, now) = (PairCounters::default(), Instant::now());
        (0..MAX_PAIRS + 7).for_each(|n| pairs.add(&report(&format!("c{n}"), &[1]), now));
        let others = "shoal_requests_total{caller=\"(others)\",service=\"(others)\"} 7\n";
        assert!(text(&mut pairs, now).contains(others));
        pairs.add(&report("c0", &[1]), now + IDLE_TIME / 2);
        let later = text(&mut pairs, now + IDLE_TIME);
        let series: Vec<_> =
            later.lines().filter(|l| l.starts_with("shoal_requests_total")).collect();
        assert_eq!(series, [r#"shoal_requests_total{caller="c0",service="web"} 2"#]);
    }
}
