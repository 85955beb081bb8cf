use super::*;
use shoal_model::{
    BalancedResponses, BalancedService, BalancedTask, BalancedTraffic, Balancer, Timestamp,
    api::{Balancers, MissingNode},
};
use shoal_routes::{Figures, PairFigures, TaskFigures};

fn balancer(seconds: i64, connections: u64) -> Balancer {
    let task = |name: &str, factor: u64| BalancedTask {
        id: name.into(),
        name: name.into(),
        node: "beta".into(),
        state: BackendState::Serving,
        connections: connections * factor,
        active: factor,
        traffic: Some(BalancedTraffic {
            received_bytes: connections * 1_000,
            ..BalancedTraffic::default()
        }),
        ..BalancedTask::default()
    };
    let service = |name: &str, factor| BalancedService {
        name: name.into(),
        backends: vec![
            task(&format!("{name}.1.abcdefghijklmnopqrstuvwxy"), factor),
            BalancedTask {
                name: format!("{name}.1.old"),
                state: BackendState::Out,
                ..BalancedTask::default()
            },
        ],
        ..BalancedService::default()
    };
    Balancer {
        time_nano: Timestamp(seconds * 1_000_000_000),
        node: "alpha".into(),
        services: vec![service("api", 1), service("web", 3)],
        drops: [("no_flow".to_owned(), connections)].into(),
    }
}

const VIEW: View = View { order: Order::Connections, tasks: true };

#[test]
fn rates_cover_the_time_between_two_states_and_the_busiest_comes_first() {
    let rates = Rates::between(&balancer(10, 100), &balancer(12, 120));
    let lines = VIEW.all(&rates, &RequestOverview::default());
    assert_eq!(
        lines,
        [
            "alpha: 2 services, 4 connections open, 40/s new, 20kB/s, 0 errors/s",
            "SERVICE                      STATE  ACTIVE   NEW/S  BYTES/S   ERR/S  RETR/S BROKEN/S LATENCY",
            "web                            1/1       3      30     10kB       0       0        0       -",
            "  beta web.1.abcdefghijkl  serving       3      30     10kB       0       0        0       -",
            "api                            1/1       1      10     10kB       0       0        0       -",
            "  beta api.1.abcdefghijkl  serving       1      10     10kB       0       0        0       -",
            "Drops/s: no_flow 10",
        ]
    );
}

#[test]
fn the_screen_fits_into_every_terminal() {
    let rates = Rates::between(&balancer(1, 1), &balancer(2, 5));
    for (columns, height) in [(80, 24), (200, 60), (20, 5), (1, 1), (80, 6)] {
        for lines in [
            VIEW.screen(&rates, &requests(), (columns, height)),
            VIEW.screen_of_requests(&Ok(requests()), (columns, height)),
        ] {
            assert!(lines.len() <= height, "{columns}x{height}: {lines:?}");
            for line in &lines {
                let seen = line.replace(REVERSE, "").replace(PLAIN, "");
                assert!(seen.chars().count() <= columns, "{columns}x{height}: {seen:?}");
            }
        }
    }
    assert_eq!(VIEW.screen(&rates, &requests(), (80, 24)).len(), 24);
}

#[test]
fn a_counter_that_was_reset_has_no_rate() {
    let rates = Rates::between(&balancer(1, 50), &balancer(2, 0));
    assert_eq!(rates.total.connections, 0.0);
}

fn requests() -> RequestOverview {
    let figures = |rate, error_rate, micros: u32| Figures {
        rate,
        error_rate,
        median_micros: Some(micros),
        p99_micros: Some(micros * 2),
    };
    let pair = |caller: &str, now| PairFigures {
        caller: caller.into(),
        service: "web".into(),
        now,
        history: Vec::new(),
    };
    let task = |name: &str, now| TaskFigures {
        name: name.into(),
        node: "beta".into(),
        now,
        ..TaskFigures::default()
    };
    RequestOverview {
        pairs: vec![
            pair("api", figures(2.0, 0.5, 900)),
            pair("outside", figures(5e3, 0.1, 20_000)),
        ],
        tasks: vec![
            task("web.1.a", figures(5e3, 0.0, 800)),
            task("web.2.b", figures(2.0, 0.6, 1_500_000)),
        ],
        missing_nodes: vec!["gamma".into()],
        ..RequestOverview::default()
    }
}

#[test]
fn the_busiest_pair_and_the_slowest_task_come_first() {
    assert_eq!(
        VIEW.all_requests(&requests()),
        [
            "CALLER -> SERVICE    REQ/S   ERRORS   MEDIAN      P99",
            "outside -> web        5000    <0.1%     20ms     40ms",
            "api -> web             2.0      25%    0.9ms    1.8ms",
            "TASK                 REQ/S   ERRORS   MEDIAN      P99",
            "web.2.b on beta        2.0      30%     1.5s     3.0s",
            "web.1.a on beta       5000       0%    0.8ms    1.6ms",
            "No requests are reported by gamma",
        ]
    );
    assert_eq!(VIEW.all_requests(&RequestOverview::default()), [NONE]);
}

#[test]
fn nodes_add_up_and_one_that_is_new_brings_no_rate_of_its_past() {
    let states = |all: Vec<(&str, Balancer)>| Balancers {
        balancers: all.into_iter().map(|(id, state)| (id.to_owned(), state)).collect(),
        missing: vec![MissingNode { node: "delta".into(), reason: "it is down".into() }],
    };
    let before = states(vec![("a", balancer(10, 100)), ("b", balancer(50, 0))]);
    let mut avoiding = balancer(51, 5);
    avoiding.services[1].backends[0].state = BackendState::Ejected;
    let now = states(vec![("a", balancer(12, 120)), ("b", avoiding), ("c", balancer(9, 999))]);
    let lines = VIEW.all(&Rates::of_all(&before, &now), &RequestOverview::default());
    assert_eq!(
        lines[0],
        "3 of 4 nodes: 2 services, 12 connections open, 60/s new, 30kB/s, 0 errors/s"
    );
    assert!(
        lines[3].starts_with("  beta web.1.abcdefghijkl  ejected       9      45"),
        "{lines:?}"
    );
    assert_eq!(lines[6..], ["Drops/s: no_flow 15", "No response from delta"]);
}

/// A node's view of three tasks: `db.1` is healthy, `db.2` is slow, and `db.3` breaks connections.
fn database(seconds: u64, slow_micros: u64) -> Balancer {
    let healthy = BalancedResponses {
        first: 10 * seconds,
        first_micros: 10 * seconds * 2_000,
        ..BalancedResponses::default()
    };
    let slow = BalancedResponses {
        later: 10 * seconds,
        later_micros: 10 * seconds * slow_micros,
        ..BalancedResponses::default()
    };
    let breaking = BalancedResponses {
        reset: 3 * seconds,
        closed: 2 * seconds,
        abandoned: seconds,
        ..BalancedResponses::default()
    };
    let backends = (1..).zip([healthy, slow, breaking]).map(|(slot, responses)| BalancedTask {
        id: slot.to_string(),
        name: format!("db.{slot}.a"),
        node: "beta".into(),
        state: BackendState::Serving,
        responses: Some(responses),
        ..BalancedTask::default()
    });
    let service = BalancedService {
        name: "db".into(),
        backends: backends.collect(),
        ..BalancedService::default()
    };
    Balancer { services: vec![service], ..balancer(seconds as i64, 0) }
}

fn database_rates() -> Rates {
    let states = |seconds| Balancers {
        balancers: [
            ("a".to_owned(), database(seconds, 100_000)),
            ("b".to_owned(), database(seconds, 300_000)),
        ]
        .into(),
        missing: Vec::new(),
    };
    Rates::of_all(&states(10), &states(12))
}

#[test]
fn the_slow_task_and_the_one_that_breaks_connections_can_be_sorted_to_the_top() {
    let lines = |order| View { order, ..VIEW }.all(&database_rates(), &RequestOverview::default());
    assert_eq!(
        lines(Order::Latency)[1..6],
        [
            "SERVICE          STATE  ACTIVE   NEW/S  BYTES/S   ERR/S  RETR/S BROKEN/S LATENCY",
            "db                 3/3       0       0       0B       0       0       12   101ms",
            "  beta db.2.a  serving       0       0       0B       0       0        0   200ms",
            "  beta db.1.a  serving       0       0       0B       0       0        0   2.0ms",
            "  beta db.3.a  serving       0       0       0B       0       0       12       -",
        ]
    );
    assert!(lines(Order::Errors)[3].contains("db.3.a"));
}

#[test]
fn a_narrow_terminal_shows_the_columns_that_explain_the_order() {
    let headings = |order, width| {
        let view = View { order, ..VIEW };
        let lines = view.screen(&database_rates(), &RequestOverview::default(), (width, 24));
        lines[1].replace(PLAIN, "").split_whitespace().skip(4).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(headings(Order::Connections, 80), "BYTES/S ERR/S RETR/S");
    assert_eq!(headings(Order::Latency, 80), "ERR/S BROKEN/S LATENCY");
    assert_eq!(headings(Order::Errors, 80), "ERR/S BROKEN/S LATENCY");
    assert_eq!(headings(Order::Connections, 97), "BYTES/S ERR/S RETR/S BROKEN/S LATENCY");
}
