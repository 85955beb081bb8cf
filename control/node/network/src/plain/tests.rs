use super::{Command::*, *};
use shoal_model::TrustedSubnets;

/// Runs 25 ticks, with traffic from the fifth on. Returns the commands with their ticks.
fn run(is_answered: fn(u32, Command) -> bool, traffic: (u64, u64), ms: u64) -> Vec<(u32, Command)> {
    let (mut prober, mut path, mut all) = (Prober::default(), PlainReading::default(), Vec::new());
    for tick in 0..25 {
        if tick >= 5 && path.is_open {
            (path.sent, path.received) = (path.sent + traffic.0, path.received + traffic.1);
        }
        for command in prober.handle_tick(path, Duration::from_millis(ms)) {
            match command {
                Open | Close => path.is_open = command == Open,
                LongProbe | ShortProbe => path.answers += u64::from(is_answered(tick, command)),
                AskTunnel | Segments(_) => {}
            }
            all.push((tick, command));
        }
    }
    all
}

fn ticks_of(wanted: Command, all: &[(u32, Command)]) -> Vec<u32> {
    all.iter().filter(|(_, command)| *command == wanted).map(|(tick, _)| *tick).collect()
}

#[test]
fn a_long_probe_opens_a_path_and_short_ones_keep_an_idle_one_open() {
    let expected =
        [(0, LongProbe), (1, Open), (10, ShortProbe), (11, Open), (20, ShortProbe), (21, Open)];
    assert_eq!(run(|_, _| true, (0, 0), 0), expected);
    let expected = [
        (0, LongProbe),
        (1, AskTunnel),
        (2, AskTunnel),
        (3, AskTunnel),
        (10, LongProbe),
        (20, LongProbe),
    ];
    assert_eq!(run(|_, _| false, (0, 0), 0), expected);
}

#[test]
fn packets_to_a_dead_peer_alert_the_engine_and_close_the_path() {
    for (round_trip, asked, closed) in [(1, 6, 8), (150, 9, 11)] {
        let all = run(|tick, _| tick < 5, (1, 0), round_trip);
        assert_eq!(ticks_of(AskTunnel, &all), Vec::from_iter(asked..=closed));
        assert_eq!(ticks_of(Close, &all), [closed]);
    }
}

#[test]
fn a_flow_in_one_direction_and_a_lost_probe_close_nothing() {
    assert!(ticks_of(Close, &run(|tick, _| tick != 7, (1, 0), 0)).is_empty());
}

#[test]
fn a_path_that_begins_to_drop_long_packets_closes_and_stays_closed() {
    let all = run(|tick, probe| tick < 5 || probe == ShortProbe, (1, 1), 0);
    assert_eq!([Open, Close].map(|command| ticks_of(command, &all)), [[1], [13]]);
}

#[test]
fn answered_probes_alone_neither_open_a_path_nor_keep_it_open() {
    let mut monitor = PathMonitor::default();
    let commands = Vec::from_iter((0..50).flat_map(|answers| {
        let path = PlainReading { is_open: true, answers, version: 2, ..Default::default() };
        monitor.handle_tick(path, Duration::ZERO)
    }));
    assert!(commands.contains(&Close) && !commands.contains(&Open));
    assert_eq!(monitor.obstacle(), Some(Obstacle::Offloads(OffloadFault::NoResponse)));
}

#[test]
fn only_peers_with_an_address_of_their_own_in_the_subnet_are_trusted() {
    let peer = |host: u8| TablePeer {
        node_id: host.to_string(),
        hostname: String::new(),
        public_key: String::new(),
        endpoint: ([192, 0, 2, host], 51_820).into(),
        overlay: [10, 0, 0, host].into(),
        accepts_aes: true,
        drain_addr: None,
        other_endpoints: Vec::new(),
        control_port: None,
        no_relay: false,
        allowed_ips: vec![],
    };
    let table =
        NodeTable { peers: Vec::from([1, 2, 3, 3, 9].map(peer)).into(), ..Default::default() };
    let trusted = TrustedSubnets { subnets: ["192.0.2.0/29".parse().unwrap()].into(), port: 4_789 };
    let trust = TableTrust { trusted, key: [0; 32], overlays: vec![] };
    let at = |host: u8| IpAddr::from([192, 0, 2, host]);
    assert_eq!(Vec::from_iter(trusted_peers(&table, &trust, at(1)).into_keys()), [at(2)]);
    assert!(trusted_peers(&table, &trust, at(10)).is_empty());
}

#[test]
fn a_token_is_the_same_at_both_ends_and_depends_on_pair_and_key() {
    let of = |key: u8, a: u32, b: u32| token(&[key; 32], a.into(), b.into());
    assert_eq!(of(0, 1, 2), of(0, 2, 1));
    assert!(of(0, 1, 2) != of(0, 1, 3) && of(0, 1, 2) != of(1, 1, 2));
}
