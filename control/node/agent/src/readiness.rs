//! Whether a task can serve, and how long that is waited for (`docs/design/orchestration.md`). Pure.
use shoal_model::Expectation;
use shoal_routes::TaskPort;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

/// The time for a port that a predecessor has served.
pub(crate) const INHERITED: Duration = Duration::from_secs(180);
/// The same, once the port is open at an address that nobody reaches. Some images set up their data so.
const MISPLACED: Duration = Duration::from_secs(30);
/// The time for a port that only labels name. They may be wrong.
const UNPROVEN: Duration = Duration::from_secs(90);
/// The same, once the task listens anywhere. It may be waiting for peers, which find only started tasks.
const ELSEWHERE: Duration = Duration::from_secs(10);
/// Addresses that an explanation names.
const MAX_NAMED: usize = 4;

/// What was seen of a task at one time.
#[derive(Default)]
pub(crate) struct Look {
    /// Where its programs listen.
    pub(crate) listeners: Vec<SocketAddr>,
    /// The ports whose checks have failed, with the status of the answer if there was one.
    pub(crate) failed_checks: BTreeMap<u16, Option<u16>>,
}

impl Look {
    /// The listener at which others reach a port. The proxy for routes connects only by IPv4.
    pub(crate) fn reachable(&self, port: u16) -> Option<SocketAddr> {
        let mut all = self.listeners.iter().copied();
        all.find(|at| at.port() == port && at.is_ipv4() && !at.ip().is_loopback())
    }

    fn misplaced(&self, port: u16) -> Option<&SocketAddr> {
        self.listeners
            .iter()
            .find(|at| at.port() == port)
            .filter(|_| self.reachable(port).is_none())
    }

    fn explain(&self, port: u16) -> String {
        let others = self.listeners.iter().take(MAX_NAMED).map(SocketAddr::to_string);
        match (self.failed_checks.get(&port), self.misplaced(port)) {
            (Some(Some(status)), _) => {
                format!("its health check for port {port} gets the status {status}")
            }
            (Some(None), _) => format!("its health check for port {port} gets no response"),
            (None, Some(at)) => format!("it listens only on {at}, not on 0.0.0.0"),
            _ if self.listeners.is_empty() => format!("nothing listens at port {port}"),
            _ => format!(
                "nothing listens at port {port}, only at {}",
                Vec::from_iter(others).join(", ")
            ),
        }
    }
}

/// What follows from a look. The texts say what the task lacks.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Serves,
    Wait(String),
    /// The time is over, and it counts as started all the same.
    Tolerate(String),
    Fail(String),
}

/// The start of one task.
#[derive(Default)]
pub(crate) struct Readiness {
    pub(crate) ports: Vec<TaskPort>,
    pub(crate) expectation: Expectation,
    /// By its label. It takes the place of all other times.
    pub(crate) timeout: Option<Duration>,
    pub(crate) served: BTreeSet<u16>,
    listens_since: Option<Duration>,
    misplaced_since: Option<Duration>,
}

impl Readiness {
    /// The ports that it has not served yet.
    pub(crate) fn missing(&self) -> impl Iterator<Item = &TaskPort> {
        self.ports.iter().filter(|one| !self.served.contains(&one.port))
    }

    /// `now` counts from the time at which the container was started, or was healthy.
    pub(crate) fn handle_look(&mut self, look: &Look, now: Duration) -> Verdict {
        let serves =
            |port: &u16| look.reachable(*port).is_some() && !look.failed_checks.contains_key(port);
        self.served.extend(self.ports.iter().map(|one| one.port).filter(serves));
        let inherited = &self.expectation.ports;
        // A release may move to another port.
        let serves_nothing = self.served.is_empty();
        let is_owed = |one: &TaskPort| {
            inherited.contains(&one.port)
                || one.is_routed && serves_nothing && !inherited.is_empty()
        };
        let owed = self.missing().find(|one| is_owed(one));
        let lacking = owed.or_else(|| self.missing().find(|one| one.is_routed));
        let Some(&TaskPort { port, is_routed, .. }) = lacking else { return Verdict::Serves };
        let is_owed = owed.is_some();
        self.listens_since =
            (!look.listeners.is_empty()).then(|| self.listens_since.unwrap_or(now));
        self.misplaced_since = look.misplaced(port).map(|_| self.misplaced_since.unwrap_or(now));
        let (longest, early) = match is_owed {
            true => (INHERITED, self.misplaced_since.map(|since| since + MISPLACED)),
            false => (UNPROVEN, self.listens_since.map(|since| since + ELSEWHERE)),
        };
        let lack = look.explain(port);
        if now < self.timeout.unwrap_or(early.unwrap_or(longest).min(longest)) {
            Verdict::Wait(lack)
        } else if is_owed && self.expectation.is_binding && (is_routed || serves_nothing) {
            Verdict::Fail(lack)
        } else {
            Verdict::Tolerate(lack)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Verdict::*, *};

    /// Ports below 100 are routed.
    fn task(ports: &[u16], inherited: &[u16]) -> Readiness {
        let ports = ports.iter().map(|&port| TaskPort { port, is_routed: port < 100, check: None });
        let expectation =
            Expectation { ports: inherited.to_vec(), is_binding: true, was_withdrawn: false };
        Readiness { ports: ports.collect(), expectation, ..Readiness::default() }
    }

    /// The second in which the wait ends, and how, if the task listens there from the 60th on.
    fn end(mut task: Readiness, at: &str) -> (u64, Verdict) {
        let mut verdicts = (0..1000).map(|second| {
            let listeners = Vec::from_iter(at.parse().ok().filter(|_| second >= 60));
            (
                second,
                task.handle_look(
                    &Look { listeners, ..Look::default() },
                    Duration::from_secs(second),
                ),
            )
        });
        verdicts.find(|(_, verdict)| !matches!(verdict, Wait(_))).unwrap()
    }

    #[test]
    fn a_routed_port_is_waited_for_and_a_published_one_only_if_it_was_served() {
        assert_eq!(end(task(&[80], &[]), "0.0.0.0:80"), (60, Serves));
        assert_eq!(end(task(&[800, 900], &[800]), "10.0.1.5:800"), (60, Serves));
        assert_eq!(end(task(&[800], &[]), ""), (0, Serves));
    }

    #[test]
    fn a_release_that_does_not_serve_what_the_last_one_did_fails_with_the_reason() {
        for (at, second, reason) in [
            ("", 180, "nothing listens at port 80"),
            ("0.0.0.0:81", 180, "nothing listens at port 80, only at 0.0.0.0:81"),
            ("127.0.0.1:80", 90, "it listens only on 127.0.0.1:80, not on 0.0.0.0"),
        ] {
            assert_eq!(end(task(&[80], &[80]), at), (second, Fail(reason.into())));
        }
        assert!(matches!(end(task(&[81], &[80]), ""), (180, Fail(_))));
        let slow = Readiness { timeout: Some(Duration::from_secs(600)), ..task(&[80], &[80]) };
        assert!(matches!(end(slow, "127.0.0.1:80"), (600, Fail(_))));
    }

    #[test]
    fn a_port_that_was_never_served_or_is_one_of_several_published_ones_fails_no_task() {
        assert!(matches!(end(task(&[80], &[]), ""), (90, Tolerate(_))));
        assert!(matches!(end(task(&[80, 81], &[80]), "0.0.0.0:80"), (70, Tolerate(_))));
        assert!(matches!(end(task(&[80, 800], &[80, 800]), "0.0.0.0:80"), (180, Tolerate(_))));
    }

    #[test]
    fn a_port_whose_check_fails_is_not_served() {
        let listeners = vec!["0.0.0.0:80".parse().unwrap()];
        let look = Look { listeners, failed_checks: [(80, Some(503))].into() };
        let reason = "its health check for port 80 gets the status 503";
        assert_eq!(task(&[80], &[80]).handle_look(&look, MISPLACED), Wait(reason.into()));
    }
}
