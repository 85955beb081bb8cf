mod large;

use super::*;

const MS: Duration = Duration::from_millis(1);

fn report(version: u64) -> ResultReport {
    ResultReport { version: ResultVersion(version), ..ResultReport::default() }
}

fn checking(urgency: Urgency) -> CheckingNode {
    CheckingNode { addr: ([192, 0, 2, 1], 2377).into(), urgency }
}

fn punctual(version: u64) -> Option<Relayed> {
    Some(Relayed { report: Arc::new(report(version)), is_late: false })
}

fn late(version: u64) -> Option<Relayed> {
    Some(Relayed { report: Arc::new(report(version)), is_late: true })
}

/// Needs the node `db`, and has saved its version 3. Each step describes the resulting update.
struct Watcher {
    sources: Sources,
    now: Duration,
}

const FIRST: RelayId = RelayId(1);
const SECOND: RelayId = RelayId(2);

impl Watcher {
    fn new() -> Watcher {
        let mut sources = Sources::new(1);
        assert_eq!([sources.add_relay("manager"), sources.add_relay("db")], [FIRST, SECOND]);
        let nodes = [("db".to_owned(), checking(Urgency::Primary))].into();
        sources.handle_needs(&nodes, |_| ResultVersion(3), Duration::ZERO);
        let mut watcher = Watcher { sources, now: Duration::ZERO };
        assert_eq!(watcher.wait(WHEN_NEW.urgent), "silent");
        watcher
    }

    fn wait(&mut self, time: Duration) -> String {
        self.now += time;
        let Some(update) = self.sources.poll_updates(self.now).remove("db") else {
            return String::new();
        };
        let state = if update.is_current { "current" } else { "silent" };
        update.report.map_or(state.to_owned(), |report| format!("{state} {}", report.version.0))
    }

    fn event(&mut self, event: Event) -> String {
        self.now += MS;
        self.sources.handle_event(event, self.now);
        self.wait(Duration::ZERO)
    }

    fn relayed(&mut self, relay: RelayId, relayed: Option<Relayed>) -> String {
        self.event(Event::Relayed {
            relay,
            changes: [("db".to_owned(), relayed)].into(),
            is_late: false,
        })
    }

    fn fetched(&mut self, version: u64) -> String {
        let fetch = self.sources.fetches()["db"];
        self.event(Event::Fetched { node: "db".into(), fetch, report: Some(report(version)) })
    }
}

#[test]
fn a_lagging_relay_overrides_nothing() {
    let mut watcher = Watcher::new();
    assert_eq!(watcher.relayed(SECOND, punctual(2)), "", "older than the saved results");
    assert_eq!(watcher.relayed(FIRST, punctual(5)), "current 5");
    assert_eq!(watcher.relayed(SECOND, punctual(4)), "");
    assert_eq!(watcher.event(Event::RelayLost { relay: FIRST }), "");
    assert_eq!(watcher.fetched(6), "current 6");
    assert_eq!(watcher.relayed(SECOND, punctual(5)), "");
    assert_eq!(watcher.relayed(SECOND, punctual(6)), "");
    assert!(watcher.sources.fetches().is_empty());
}

#[test]
fn a_slow_or_cancelled_fetch_overrides_nothing() {
    let mut watcher = Watcher::new();
    assert_eq!(watcher.relayed(FIRST, late(5)), "silent 5");
    assert_eq!(watcher.fetched(4), "");
    let fetch = watcher.sources.fetches()["db"];
    assert_eq!(watcher.relayed(FIRST, punctual(5)), "current 5");
    assert_eq!(watcher.event(Event::Fetched { node: "db".into(), fetch, report: None }), "");
}

#[test]
fn a_lower_version_counts_once_the_node_itself_confirms_it() {
    let mut watcher = Watcher::new();
    assert_eq!(watcher.relayed(FIRST, punctual(1)), "");
    assert_eq!(watcher.fetched(1), "current 1");
    assert!(watcher.sources.fetches().is_empty());
}

#[test]
fn every_change_of_a_node_without_versions_counts() {
    let mut watcher = Watcher::new();
    assert_eq!(watcher.fetched(0), "current 0");
    let mut changed = report(0);
    changed.results.entry("task".into()).or_default();
    let fetch = watcher.sources.fetches()["db"];
    assert_eq!(
        watcher.event(Event::Fetched { node: "db".into(), fetch, report: Some(changed) }),
        "current 0"
    );
}

#[test]
fn a_dead_node_is_silent_after_the_grace_and_its_claim_is_not_repeated() {
    let mut watcher = Watcher::new();
    watcher.relayed(FIRST, punctual(5));
    assert_eq!(watcher.relayed(FIRST, late(5)), "");
    assert_eq!(watcher.sources.poll_timeout(), Some(watcher.now + GRACE));
    assert_eq!(watcher.wait(GRACE), "silent");
    assert_eq!(watcher.relayed(SECOND, late(5)), "");
}

#[test]
fn a_node_whose_daemon_ends_is_silent_at_once() {
    let mut watcher = Watcher::new();
    watcher.relayed(FIRST, punctual(5));
    assert_eq!(watcher.relayed(FIRST, None), "silent");
    assert_eq!(watcher.relayed(SECOND, punctual(6)), "current 6");
    assert_eq!(watcher.event(Event::RelayLost { relay: SECOND }), "silent", "it was the relay");
}

#[test]
fn a_direct_stream_takes_over_from_a_relay_without_a_gap() {
    let silence = Event::Relayed { relay: FIRST, changes: Changes::new(), is_late: true };
    for loss in [silence, Event::RelayLost { relay: FIRST }] {
        let mut watcher = Watcher::new();
        watcher.relayed(FIRST, punctual(5));
        assert_eq!(watcher.event(loss), "");
        assert_eq!(watcher.fetched(5), "");
        assert_eq!(watcher.wait(10 * GRACE), "");
    }
}
