//! Counters, and their text for Prometheus. Each worker has its own, which are added up on demand.
use std::{collections::BTreeMap, fmt::Write, time::Duration};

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
}

/// The metrics: name after `shoal_http_`, type, labels and meaning.
pub const METRICS: [[&str; 4]; 6] = [
    ["requests_total", "counter", "router, service, code", "Requests that have ended."],
    [
        "request_duration_seconds",
        "histogram",
        "router, service",
        "Time to the end of the response.",
    ],
    ["retries_total", "counter", "service", "Further attempts to reach a task."],
    ["connections", "gauge", "entry_point", "Open connections of clients."],
    ["refused_total", "counter", "reason", "Requests and connections that the proxy refused."],
    ["access_log_lost_total", "counter", "", "Lines that the access log lacks."],
];

const REASONS: [&str; 11] = [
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
    }

    /// `connections`: the open ones, by entry point.
    pub(crate) fn text(&self, connections: &[(&str, usize)]) -> String {
        let [answered, duration, retried, open, refused, lost] = &METRICS;
        let mut page = Page::default();
        let labelled = self.requests.iter().map(|((router, service), requests)| {
            (format!("router={},service={}", quoted(router), quoted(service)), requests)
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
            page.row(format_args!("{{service={}}} {count}", quoted(service)));
        }
        page.begin(open);
        for (name, count) in connections {
            page.row(format_args!("{{entry_point={}}} {count}", quoted(name)));
        }
        page.begin(refused);
        for (reason, count) in REASONS.iter().zip(self.refused.0) {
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
    name: &'static str,
}

impl Page {
    fn begin(&mut self, [name, kind, _, help]: &[&'static str; 4]) {
        self.name = name;
        self.text += &format!("# HELP shoal_http_{name} {help}\n# TYPE shoal_http_{name} {kind}\n");
    }

    fn row(&mut self, rest: std::fmt::Arguments<'_>) {
        let _ = writeln!(self.text, "shoal_http_{}{rest}", self.name);
    }
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let text = all.text(&[("web", 3)]);
        let labels = r#"router="a\"}\n",service="s""#;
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
