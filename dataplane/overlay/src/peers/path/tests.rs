use super::*;

const TICK: Duration = Duration::from_millis(250);
const ROUND_TRIP: Duration = Duration::from_millis(3);

/// Runs a measurement to its end, on a path that carries packets up to `path_mtu` bytes and loses
/// one of `one_lost_in` short probes. Returns the number of ticks it took.
fn measure(path: &mut PathProber, path_mtu: usize, one_lost_in: u32) -> u32 {
    let mut now = Instant::now();
    path.start(now);
    for ticks in 1..100 {
        let (requests, done) = path.tick(true, now);
        if done.is_some() {
            return ticks;
        }
        for ProbeRequest { number, length } in requests {
            let is_lost = length < MIN_MTU.into() && number % one_lost_in == 0;
            if length <= path_mtu && !is_lost {
                path.handle_reply(number, None, now + ROUND_TRIP);
                path.handle_reply(number, None, now + ROUND_TRIP);
            }
        }
        now += TICK;
    }
    panic!("no end: {path:?}");
}

impl PathProber {
    /// Starts a full measurement.
    fn start(&mut self, now: Instant) {
        self.start_with(Depth::Full, now);
    }

    /// Starts a full measurement if one is due, and [advances](Self::advance).
    fn tick(&mut self, used: bool, now: Instant) -> (Vec<ProbeRequest>, Option<Instant>) {
        self.start_if_due(Depth::Full, used, now);
        self.advance(used, now)
    }
}

#[test]
fn a_path_without_loss_is_measured_in_seven_ticks() {
    let mut path = PathProber::new(1_420);
    assert_eq!(measure(&mut path, 1_420, 1 << 20), 7);
    let report = path.report();
    assert_eq!((report.mtu, report.round_trip), (Some(1_420), Some(ROUND_TRIP)));
    assert_eq!(report.loss, Some(0.0));
}

#[test]
fn the_path_mtu_is_found_for_every_device_mtu() {
    for device_mtu in [1_280, 1_420, 8_920, 65_000] {
        for path_mtu in [600, 1_000, 1_279, 1_372, 1_419, 1_500, 4_000, 8_919] {
            let mut path = PathProber::new(device_mtu);
            let ticks = measure(&mut path, path_mtu, 1 << 20);
            let (found, max) = (path.report().mtu.unwrap(), path_mtu.min(device_mtu.into()));
            assert!(
                (max.saturating_sub(MTU_STEP.into())..=max).contains(&found.into()),
                "{found} {max}"
            );
            assert!(ticks <= 24, "{ticks} ticks for {device_mtu}, {path_mtu}");
        }
    }
}

#[test]
fn a_measurement_without_replies_ends_after_the_timeout() {
    let mut path = PathProber::new(1_420);
    assert_eq!(measure(&mut path, 0, 1), 7);
    let nothing = PathReport { loss: Some(1.0), ..PathReport::default() };
    assert_eq!(path.report(), nothing);
}

#[test]
fn loss_is_counted_and_does_not_lower_the_path_mtu() {
    let mut path = PathProber::new(1_420);
    measure(&mut path, 1_420, 10);
    assert!((path.report().loss.unwrap() - 0.1).abs() < 0.02, "{:?}", path.report());
}

#[test]
fn long_probes_that_are_late_or_lost_for_some_seconds_do_not_lower_the_path_mtu() {
    for (bad_ticks, are_lost) in (1..=10).flat_map(|ticks| [(ticks, false), (ticks, true)]) {
        let (mut path, start) = (PathProber::new(1_420), Instant::now());
        let mut late = Vec::new();
        for tick in 0.. {
            let now = start + TICK * tick;
            let (requests, done) = path.tick(true, now);
            if done.is_some() {
                break;
            }
            for ProbeRequest { number, length } in requests {
                if length < MIN_MTU.into() || tick >= bad_ticks {
                    path.handle_reply(number, None, now);
                } else if !are_lost {
                    late.push(number);
                }
            }
            if tick >= bad_ticks {
                late.drain(..).for_each(|number| path.handle_reply(number, None, now));
            }
        }
        assert_eq!(path.report().mtu, Some(1_420), "{bad_ticks} ticks, lost: {are_lost}");
    }
}

#[test]
fn replies_to_an_earlier_measurement_and_unknown_numbers_do_not_count() {
    let (mut path, now) = (PathProber::new(1_420), Instant::now());
    path.start(now);
    let (requests, _) = path.tick(false, now);
    measure(&mut path, 0, 1);
    path.start(now);
    path.tick(false, now);
    requests.iter().for_each(|old| path.handle_reply(old.number, None, now));
    (0..40).for_each(|low| path.handle_reply(low, None, now));
    path.handle_reply(2 << 16 | 0xffff, None, now);
    path.handle_reply(2 << 16 | 35, None, now);
    assert_eq!(path.measurement.as_ref().unwrap().answered, 0);
    assert_eq!(path.measurement.as_ref().unwrap().largest_answered, 0);
}

#[test]
fn a_request_during_a_measurement_starts_another_one_after_it() {
    let mut path = PathProber::new(1_420);
    let first = Instant::now();
    path.start(first);
    assert_eq!(path.tick(true, first).0.len(), 11);
    // The caller must not get replies from before its request.
    let requested = first + TICK;
    path.start(requested);
    let ends: Vec<_> = (1..20).filter_map(|at| path.tick(false, requested + TICK * at).1).collect();
    assert_eq!(ends.len(), 2, "{ends:?}");
    assert!(ends[0] == first && ends[1] > requested, "{ends:?}");
    assert!(!path.is_busy());
}

#[test]
fn a_path_is_measured_again_only_while_there_is_traffic() {
    let mut path = PathProber::new(1_420);
    measure(&mut path, 1_420, 1 << 20);
    let later = Instant::now() + INTERVAL;
    assert_eq!(path.tick(false, later).0, []);
    assert_ne!(path.tick(true, later).0, []);
}

#[test]
fn a_path_whose_mtu_decreases_is_measured_again_within_a_minute() {
    let mut path = PathProber::new(1_420);
    measure(&mut path, 1_420, 1 << 20);
    let (serial, mut now) = (path.serial, Instant::now() + TICK * 100);
    let mut pass_a_minute = |path: &mut PathProber, path_mtu: usize| {
        for _ in 0..60 * 4 {
            now += TICK;
            for ProbeRequest { number, length } in path.tick(true, now).0 {
                if length <= path_mtu {
                    path.handle_reply(number, None, now);
                }
            }
        }
    };
    pass_a_minute(&mut path, 1_420);
    assert_eq!(path.serial, serial, "it was measured although all checks were answered");
    pass_a_minute(&mut path, 1_380);
    let found = path.report().mtu.unwrap();
    assert!((1_364..=1_380).contains(&found), "{found}");
}

#[test]
fn a_path_without_replies_is_measured_again_soon_and_keeps_its_mtu() {
    let mut path = PathProber::new(1_420);
    measure(&mut path, 1_300, 1 << 20);
    let known = path.report().mtu;
    assert!(known.is_some());
    measure(&mut path, 0, 1);
    assert_eq!((path.report().mtu, path.report().loss), (known, Some(1.0)));
    let soon = Instant::now() + INTERVAL_NO_REPLY + TICK * 8;
    assert_ne!(path.tick(false, soon).0, [], "this needs no traffic");
}

#[test]
fn replies_after_the_timeout_count_and_cause_neither_a_search_nor_a_repeat() {
    let mut path = PathProber::new(1_420);
    let start = Instant::now();
    let requests: Vec<_> =
        (0..10).flat_map(|tick| path.tick(true, start + TICK * tick).0).collect();
    assert_eq!(requests.len(), 33);
    assert_eq!(path.report().loss, Some(1.0));
    for request in requests {
        path.handle_reply(request.number, None, start + TICK * 12);
    }
    assert_eq!(path.tick(true, start + TICK * 13).1, Some(start));
    assert_eq!(path.report().loss, Some(0.0));
    assert_eq!(path.report().mtu, Some(1_420));
    assert_eq!(path.tick(true, start + 2 * INTERVAL_NO_REPLY).0, []);
}

#[test]
fn the_probes_of_one_tick_do_not_fit_into_one_batch() {
    let now = Instant::now();
    let mut prober = PathProber::new(1_420);
    prober.start_with(Depth::Full, now);
    let (probes, _) = prober.advance(true, now);
    assert!(probes.len() >= PROBES_PER_TICK.into());
    assert!(probes.is_sorted_by(|earlier, later| earlier.length < later.length));
}
