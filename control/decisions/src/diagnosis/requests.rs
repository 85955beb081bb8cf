//! Routes and services whose requests all fail, from the reports of all nodes' proxies.
use super::{finding, list, reports::span, unanswering::running};
use shoal_model::{Fault, Finding, Mode, Service, Severity, State, Timestamp};
use shoal_routes::{OUTSIDE_CALLER, RouteTable, Tally, Traffic};
use std::{collections::BTreeMap, time::Duration};

/// Fewer failures in a row are not reported.
const MIN_FAILURES: u64 = 3;
/// Nor are they before this time, in which every node has reported its successes.
const MIN_TIME: Duration = Duration::from_secs(3);
/// Without further requests they are reported for this time, or for twice the time between two of them.
const MIN_QUIET: Duration = Duration::from_secs(20);
/// Failures that are further apart do not count together.
const MAX_GAP: Duration = Duration::from_secs(150);
/// A request has failed if its client gave up after this time. Many wait for a second in all.
const PATIENCE_MICROS: u64 = 800_000;
/// Routes, and pairs of caller and service, that fail at a time. Further ones are not followed.
const MAX_STREAKS: usize = 2_000;
/// Longer names of routes are not followed, bytes.
const MAX_NAME: usize = 512;

/// The routes and pairs whose last request has failed. One success on any node ends that.
#[derive(Debug, Default)]
pub struct FailingRequests {
    /// By the id of the service and the name of the caller.
    pairs: BTreeMap<(String, String), Streak>,
    routes: BTreeMap<String, Streak>,
    swept: Timestamp,
}

/// Failures in a row.
#[derive(Clone, Copy, Debug)]
struct Streak {
    count: u64,
    first: Timestamp,
    last: Timestamp,
}

impl FailingRequests {
    /// Counts the report of one proxy.
    pub fn handle_report(&mut self, report: &Traffic, now: Timestamp) {
        if now < self.swept || now.since(self.swept) > MIN_TIME {
            self.swept = now;
            let is_recent = |one: &Streak| one.last <= now && now.since(one.last) < MAX_GAP;
            self.pairs.retain(|_, streak| is_recent(streak));
            self.routes.retain(|_, streak| is_recent(streak));
        }
        for (id, service) in &report.services {
            for (caller, tally) in &service.callers {
                count(&mut self.pairs, (id.clone(), caller.clone()), tally, now);
            }
        }
        for (name, tally) in report.routes.iter().filter(|(name, _)| name.len() <= MAX_NAME) {
            count(&mut self.routes, name.clone(), tally, now);
        }
    }

    /// One finding for each such service, and one for each such route whose service has none for it.
    pub fn findings(&self, state: &State, table: &RouteTable, now: Timestamp) -> Vec<Finding> {
        let mut services: BTreeMap<&str, (&Service, Streak, Vec<&str>)> = BTreeMap::new();
        for ((id, caller), streak) in &self.pairs {
            let Some(service) = state.services.get(id) else { continue };
            if streak.lasts(state, Some(service), now) {
                let new = (service, Streak { count: 0, ..*streak }, Vec::new());
                let (_, all, callers) = services.entry(service.name()).or_insert(new);
                all.add(*streak);
                callers.push(caller);
            }
        }
        let of_http = table.routers.iter().map(|one| (one.name.clone(), (&one.name, &one.origin)));
        let of_tcp = table.tcp_routers.iter().filter_map(|one| {
            Some((Traffic::tcp_route(one.pool.as_ref()?), (&one.name, &one.origin)))
        });
        let routers = BTreeMap::from_iter(of_http.chain(of_tcp));
        let routes = self.routes.iter().filter_map(|(key, streak)| {
            let &(name, origin) = routers.get(key)?;
            // The connections of a route for TCP are not among its service's requests.
            let own = services.get(origin.as_str()).filter(|_| key == name);
            let is_named = own.is_some_and(|(.., callers)| callers.contains(&OUTSIDE_CALLER));
            (!is_named && streak.lasts(state, state.service_named(origin), now)).then(|| {
                let remedy = "check the route's port, its servers and the servers that its \
                    middlewares call: `shoal http routes` shows them";
                streak.finding(
                    &format!("route {name}"),
                    &format!("by this route of {origin}"),
                    remedy,
                    now,
                )
            })
        });
        let of_services = services.iter().map(|(name, (service, streak, callers))| {
            let called =
                services.iter().filter(|(other, (.., by))| *other != name && by.contains(name));
            let called = Vec::from_iter(called.map(|(other, _)| *other));
            let from = format!("from {}", list(callers));
            streak.finding(&format!("service {name}"), &from, &remedy(service, &called), now)
        });
        of_services.chain(routes).collect()
    }
}

fn count<K: Ord>(all: &mut BTreeMap<K, Streak>, key: K, tally: &Tally, now: Timestamp) {
    let unserved = tally.errors.saturating_add(tally.abandoned);
    // A client that leaves at once says nothing of the service.
    let has_waited = tally.micros / tally.abandoned.max(1) >= PATIENCE_MICROS;
    let count = if has_waited { unserved } else { tally.errors };
    if tally.count > unserved {
        all.remove(&key);
    } else if count > 0 && (all.len() < MAX_STREAKS || all.contains_key(&key)) {
        let more = Streak { count, first: now, last: now };
        all.entry(key).and_modify(|streak| streak.add(more)).or_insert(more);
    }
}

/// `called`: the services to which its own requests fail.
fn remedy(service: &Service, called: &[&str]) -> String {
    let name = service.name();
    if matches!(service.mode(), Mode::Replicated { replicas: 0 }) {
        return format!("the service has no tasks: `shoal service scale {name}=1`");
    }
    if !called.is_empty() {
        return format!("the service's own requests to {} fail, too: start there", list(called));
    }
    let look =
        format!("fix the other problems listed here first, and see `shoal service logs {name}`");
    // Another rollback would return to what was rolled back.
    let is_updated = service.update_status.as_ref().is_some_and(|update| !update.is_rollback());
    match is_updated && service.previous_spec.is_some() {
        true => format!("{look}; if its last update is the cause: `shoal service rollback {name}`"),
        false => look,
    }
}

impl Streak {
    fn add(&mut self, other: Streak) {
        self.count = self.count.saturating_add(other.count);
        (self.first, self.last) = (self.first.min(other.first), self.last.max(other.last));
    }

    /// Whether the next request is likely to fail, too. Nothing is known of a task that has started since.
    fn lasts(&self, state: &State, service: Option<&Service>, now: Timestamp) -> bool {
        let gaps = u32::try_from(self.count.saturating_sub(1)).unwrap_or(u32::MAX).max(1);
        let quiet = MIN_QUIET.max(self.last.since(self.first) / gaps * 2);
        let mut tasks = service.into_iter().flat_map(|service| running(state, service));
        self.count >= MIN_FAILURES
            && now.since(self.first) >= MIN_TIME
            && now.since(self.last) < quiet
            && tasks.all(|task| task.times.running <= Some(self.last))
    }

    fn finding(&self, object: &str, which: &str, remedy: &str, now: Timestamp) -> Finding {
        let (count, age) = (self.count, span(now.since(self.last)));
        let what = format!("all requests {which} fail: {count} in a row, the last one {age} ago");
        let found = finding(Severity::Critical, Fault::RequestsFail, object, what, remedy);
        Finding { since: Some(self.first), ..found }
    }
}
