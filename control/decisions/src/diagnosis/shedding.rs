//! Services whose requests the proxies reject for overload, from the reports of all nodes' proxies.
use super::{finding, reports::span, unanswering::running};
use shoal_model::{Fault, Finding, Mode, Service, Severity, State, Timestamp};
use shoal_routes::Traffic;
use std::{collections::BTreeMap, time::Duration};

/// Fewer rejections are a burst, and are not reported.
const MIN_REJECTIONS: u64 = 10;
/// An overload is over when no request has been rejected for this time.
const QUIET: Duration = Duration::from_secs(20);
/// More replicas than this many times the present number are never suggested, because clients that
/// retry at once inflate the demand.
const MAX_GROWTH: u64 = 4;

/// The services whose requests have been rejected recently. The leader passes on only reports about
/// services that exist, which bounds their number.
#[derive(Debug, Default)]
pub struct RejectedRequests {
    /// By the id of the service.
    peaks: BTreeMap<String, Peak>,
}

/// The requests since the first rejection.
#[derive(Debug)]
struct Peak {
    rejected: u64,
    /// Up to the last rejection.
    requests: u64,
    /// Requests after the last rejection, which count only if another one follows.
    later_requests: u64,
    first: Timestamp,
    last: Timestamp,
}

impl RejectedRequests {
    /// Counts the report of one proxy.
    pub fn handle_report(&mut self, report: &Traffic, now: Timestamp) {
        self.peaks.retain(|_, peak| peak.lasts(now));
        for (id, traffic) in &report.services {
            if traffic.shed > 0 {
                let new =
                    Peak { rejected: 0, requests: 0, later_requests: 0, first: now, last: now };
                self.peaks.entry(id.clone()).or_insert(new);
            }
            if let Some(peak) = self.peaks.get_mut(id) {
                peak.count(traffic.requests().max(traffic.shed), traffic.shed, now);
            }
        }
    }

    /// One finding for each overloaded service.
    pub fn findings(&self, state: &State, now: Timestamp) -> Vec<Finding> {
        let peaks = self
            .peaks
            .iter()
            .filter(|(_, peak)| peak.rejected >= MIN_REJECTIONS && peak.lasts(now));
        peaks
            .filter_map(|(id, peak)| Some(peak.finding(state, state.services.get(id)?, now)))
            .collect()
    }
}

impl Peak {
    fn count(&mut self, requests: u64, rejected: u64, now: Timestamp) {
        self.later_requests = self.later_requests.saturating_add(requests);
        if rejected > 0 {
            self.requests = self.requests.saturating_add(std::mem::take(&mut self.later_requests));
            self.rejected = self.rejected.saturating_add(rejected);
            self.last = now;
        }
    }

    fn lasts(&self, now: Timestamp) -> bool {
        self.last <= now && now.since(self.last) < QUIET
    }

    fn finding(&self, state: &State, service: &Service, now: Timestamp) -> Finding {
        let name = service.name();
        let what = format!(
            "the service is overloaded: the proxies have rejected {} of {} requests, the last one {} ago",
            self.rejected,
            self.requests,
            span(now.since(self.last))
        );
        let remedy = match service.mode() {
            Mode::Replicated { replicas } => {
                let needed = self
                    .needed(running(state, service).count() as u64)
                    .max(replicas.saturating_add(1));
                format!("add replicas: `shoal service scale {name}={needed}`")
            }
            _ => "add nodes, or find out what slows the service's tasks".to_owned(),
        };
        let object = format!("service {name}");
        let found = finding(Severity::Warning, Fault::ServiceOverloaded, &object, what, &remedy);
        Finding { since: Some(self.first), ..found }
    }

    /// The replicas that would have served all requests.
    fn needed(&self, running: u64) -> u64 {
        let served = self.requests.saturating_sub(self.rejected).max(1);
        running.saturating_mul(self.requests).div_ceil(served).min(running * MAX_GROWTH)
    }
}
