//! Counters, and their text for Prometheus. Each worker has its own, which are added up on demand.
use std::{
    collections::BTreeMap,
    fmt::Write,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// Upper bounds of the histogram's buckets, in milliseconds.
const BUCKETS: [u64; 11] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 5000, 30_000];
/// Statuses that a worker tells apart for one router. Further ones count as the first of their class.
const MAX_CODES: usize = 24;

/// Why the proxy has refused a request or ended a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Refusal {
    Connections,
    Handshake,
    Malformed,
    Slow,
    Resets,
    Address,
    Password,
    Rate,
    Size,
    Busy,
    NoTask,
    Timeout,
    Budget,
    Response,
    Overload,
    // The others concern only callers.
    Policy,
    Destination,
    Streams,
    Waiting,
    Unread,
    Sockets,
}

/// The metrics: name after `shoal_http_`, type, labels and meaning.
pub const METRICS: [[&str; 4]; 7] = [
    ["requests_total", "counter", "router, service, service_name, code", "Completed requests."],
    [
        "request_duration_seconds",
        "histogram",
        "router, service, service_name",
        "Time to the end of the response, or to its headers for event streams and gRPC.",
    ],
    ["retries_total", "counter", "service, service_name", "Further attempts to reach a task."],
    ["ejections_total", "counter", "service", "Times that a task was left out after errors."],
    ["connections", "gauge", "entry_point", "Open connections of clients."],
    ["refused_total", "counter", "reason", "Requests and connections that the proxy rejected."],
    ["access_log_lost_total", "counter", "", "Lines dropped from the access log."],
];

/// Those of the proxy between services, with the name after `shoal_mesh_`.
pub const MESH_METRICS: [[&str; 4]; 4] = [
    ["retries_total", "counter", "service", "Further attempts to reach a task."],
    ["ejections_total", "counter", "service", "Times that a task was left out after errors."],
    ["connections", "gauge", "caller", "Open connections of this node's containers to the proxy."],
    [
        "refused_total",
        "counter",
        "caller, reason",
        "Requests and connections that the proxy rejected or closed.",
    ],
];

const REASONS: [&str; 21] = [
    "connections",
    "handshake",
    "malformed",
    "slow",
    "resets",
    "address",
    "password",
    "rate",
    "size",
    "busy",
    "no_task",
    "timeout",
    "budget",
    "response",
    "overload",
    "policy",
    "destination",
    "streams",
    "waiting",
    "unread",
    "sockets",
];

/// The requests of one router.
#[derive(Clone, Default)]
pub(crate) struct Requests {
    codes: Vec<(u16, u64)>,
    buckets: [u64; BUCKETS.len()],
    time: Duration,
    pub(crate) retries: u64,
}

impl Requests {
    pub(crate) fn count(&mut self, code: u16, took: Duration) {
        let has_room = self.codes.len() < MAX_CODES || self.codes.iter().any(|c| c.0 == code);
        self.add_code(if has_room { code } else { code / 100 * 100 }, 1);
        if let Some(bucket) = BUCKETS.iter().position(|ms| took <= Duration::from_millis(*ms)) {
            self.buckets[bucket] += 1;
        }
        self.time += took;
    }

    fn add_code(&mut self, code: u16, count: u64) {
        match self.codes.iter_mut().find(|known| known.0 == code) {
            Some(known) => known.1 += count,
            None => self.codes.push((code, count)),
        }
    }
}

/// The counts of one worker, or of all.
#[derive(Default)]
pub(crate) struct Counts {
    /// By router and service.
    pub(crate) requests: BTreeMap<(String, String), Requests>,
    pub(crate) refused: Refused,
    pub(crate) lost_lines: u64,
    /// With their names. One may be there several times.
    pub(crate) services: Vec<(String, ServiceCounts)>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ServiceCounts {
    /// Only those of callers. Routers count their own.
    pub(crate) retries: u64,
    pub(crate) ejections: u64,
}

/// Those of all callers of one name.
#[derive(Default)]
pub(crate) struct CallerCounts {
    pub(crate) connections: usize,
    pub(crate) refused: Refused,
}

/// What all threads count in.
#[derive(Default)]
pub(crate) struct SharedRefused([AtomicU64; REASONS.len()]);

impl SharedRefused {
    pub(crate) fn count(&self, refusal: Refusal) {
        self.0[refusal as usize].fetch_add(1, Relaxed);
    }

    pub(crate) fn read(&self) -> Refused {
        Refused(self.0.each_ref().map(|count| count.load(Relaxed)))
    }
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Refused([u64; REASONS.len()]);

impl Refused {
    pub(crate) fn count(&mut self, refusal: Refusal) {
        self.0[refusal as usize] += 1;
    }
}

impl Counts {
    pub(crate) fn add(&mut self, other: Counts) {
        for (names, theirs) in other.requests {
            let ours = self.requests.entry(names).or_default();
            theirs.codes.iter().for_each(|(code, count)| ours.add_code(*code, *count));
            ours.buckets.iter_mut().zip(theirs.buckets).for_each(|(sum, count)| *sum += count);
            ours.time += theirs.time;
            ours.retries += theirs.retries;
        }
        self.refused.0.iter_mut().zip(other.refused.0).for_each(|(sum, count)| *sum += count);
        self.lost_lines += other.lost_lines;
        self.services.extend(other.services);
    }

    /// The text of the proxy between services.
    pub(crate) fn mesh_text(&self, callers: &BTreeMap<String, CallerCounts>) -> String {
        let [retried, ejected, open, refused] = &MESH_METRICS;
        let mut page = Page { prefix: "shoal_mesh_", ..Page::default() };
        self.by_service(&mut page, retried, |counts| counts.retries);
        self.by_service(&mut page, ejected, |counts| counts.ejections);
        page.begin(open);
        for (name, counts) in callers {
            page.row(format_args!("{{caller={}}} {}", quoted(name), counts.connections));
        }
        page.begin(refused);
        for (name, counts) in callers {
            // Zeros too, so that Prometheus sees the first rejections as an increase.
            for (reason, count) in REASONS.iter().zip(counts.refused.0) {
                page.row(format_args!("{{caller={},reason=\"{reason}\"}} {count}", quoted(name)));
            }
        }
        page.text
    }

    fn by_service(
        &self,
        page: &mut Page,
        metric: &[&'static str; 4],
        count: fn(&ServiceCounts) -> u64,
    ) {
        let mut sums = BTreeMap::<&str, u64>::new();
        self.services.iter().for_each(|(name, own)| *sums.entry(name).or_default() += count(own));
        page.begin(metric);
        for (service, sum) in sums {
            page.row(format_args!("{{service={}}} {sum}", quoted(service)));
        }
    }

    /// `connections`: the open ones, by entry point. `services`: the names of the cluster's services, by
    /// the pools that have their tasks.
    pub(crate) fn text(
        &self,
        connections: &[(&str, usize)],
        services: &BTreeMap<&str, &str>,
    ) -> String {
        // `service` is the pool, as in Traefik's metrics.
        let of_pool = |pool: &str| match services.get(pool) {
            Some(name) if !name.is_empty() => {
                format!("service={},service_name={}", quoted(pool), quoted(name))
            }
            _ => format!("service={}", quoted(pool)),
        };
        let [answered, duration, retried, ejected, open, refused, lost] = &METRICS;
        let mut page = Page { prefix: "shoal_http_", ..Page::default() };
        let labelled = self.requests.iter().map(|((router, service), requests)| {
            (format!("router={},{}", quoted(router), of_pool(service)), requests)
        });
        let labelled: Vec<_> = labelled.collect();
        page.begin(answered);
        for (labels, requests) in &labelled {
            for (code, count) in &requests.codes {
                page.row(format_args!("{{{labels},code=\"{code}\"}} {count}"));
            }
        }
        page.begin(duration);
        for (labels, requests) in labelled.iter().filter(|(_, r)| !r.codes.is_empty()) {
            let mut below = 0;
            for (ms, count) in BUCKETS.iter().zip(requests.buckets) {
                below += count;
                page.row(format_args!("_bucket{{{labels},le=\"{}\"}} {below}", *ms as f64 / 1e3));
            }
            let all: u64 = requests.codes.iter().map(|(_, count)| count).sum();
            page.row(format_args!("_bucket{{{labels},le=\"+Inf\"}} {all}"));
            page.row(format_args!("_sum{{{labels}}} {}", requests.time.as_secs_f64()));
            page.row(format_args!("_count{{{labels}}} {all}"));
        }
        page.begin(retried);
        let mut retries = BTreeMap::<&str, u64>::new();
        for ((_, service), requests) in self.requests.iter().filter(|(n, _)| !n.1.is_empty()) {
            *retries.entry(service).or_default() += requests.retries;
        }
        for (service, count) in retries {
            page.row(format_args!("{{{}}} {count}", of_pool(service)));
        }
        self.by_service(&mut page, ejected, |counts| counts.ejections);
        page.begin(open);
        for (name, count) in connections {
            page.row(format_args!("{{entry_point={}}} {count}", quoted(name)));
        }
        page.begin(refused);
        for (reason, count) in REASONS.iter().zip(self.refused.0).take(Refusal::Policy as usize) {
            page.row(format_args!("{{reason=\"{reason}\"}} {count}"));
        }
        page.begin(lost);
        page.row(format_args!(" {}", self.lost_lines));
        page.text
    }
}

#[derive(Default)]
struct Page {
    text: String,
    prefix: &'static str,
    name: &'static str,
}

impl Page {
    fn begin(&mut self, [name, kind, _, help]: &[&'static str; 4]) {
        self.name = name;
        let prefix = self.prefix;
        self.text += &format!("# HELP {prefix}{name} {help}\n# TYPE {prefix}{name} {kind}\n");
    }

    fn row(&mut self, rest: std::fmt::Arguments<'_>) {
        let _ = writeln!(self.text, "{}{}{rest}", self.prefix, self.name);
    }
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_callers_rejections_are_zero_before_the_first() {
        let callers = BTreeMap::from([("web".to_owned(), CallerCounts::default())]);
        let text = Counts::default().mesh_text(&callers);
        assert!(text.contains("refused_total{caller=\"web\",reason=\"no_task\"} 0"), "{text}");
    }

    #[test]
    fn workers_add_up_and_names_stay_text_and_codes_are_bounded() {
        let mut all = Counts::default();
        for _ in 0..2 {
            let mut one = Counts::default();
            let requests = one.requests.entry(("a\"}\n".into(), "s".into())).or_default();
            (200..600).for_each(|code| requests.count(code, Duration::from_millis(7)));
            one.refused.count(Refusal::NoTask);
            all.add(one);
        }
        let text = all.text(&[("web", 3)], &[("s", "shop")].into());
        let labels = r#"router="a\"}\n",service="s",service_name="shop""#;
        for line in [
            format!("requests_total{{{labels},code=\"201\"}} 2"),
            format!("requests_total{{{labels},code=\"500\"}} 200"),
            format!("request_duration_seconds_bucket{{{labels},le=\"0.005\"}} 0"),
            format!("request_duration_seconds_bucket{{{labels},le=\"0.025\"}} 800"),
            "refused_total{reason=\"no_task\"} 2".into(),
            "connections{entry_point=\"web\"} 3".into(),
        ] {
            assert!(text.contains(&format!("\nshoal_http_{line}\n")), "{line} in {text}");
        }
        assert_eq!(text.matches("code=").count(), MAX_CODES + 3);
    }
}
