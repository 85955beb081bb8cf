//! Slow responses and clients that leave, while the replicas have capacity to spare.
use super::*;

/// Usual requests first, so that the proxies know the service when it is fast, and then these.
fn run(shape: Shape, seed: u64, seconds: f64, load: f64, wish: fn(&mut SmallRng) -> Wish) -> World {
    let mut world = World::new(shape, seed);
    world.offer(3.0, 0.5 * capacity(shape), usual);
    world.offer(seconds, load * capacity(shape), wish);
    world.run();
    let rejected = world.requests.iter().filter(|request| request.fate == Fate::Rejected);
    let victims = rejected.filter(|request| request.wish.client != HANGING_UP);
    assert_eq!(victims.count(), 0, "seed {seed}");
    world
}

fn deferred(world: &World) -> usize {
    world.requests.iter().filter(|request| request.is_deferred).count()
}

/// No request is rejected or deferred.
fn assert_harmless(seconds: f64, load: f64, wish: fn(&mut SmallRng) -> Wish) {
    for seed in seeds() {
        let world = run(draw_shape(seed), seed, seconds, load, wish);
        assert_eq!(deferred(&world), 0, "seed {seed}");
    }
}

/// The only client whose own requests may be rejected.
const HANGING_UP: u32 = 1;

#[test]
fn long_polls_that_the_server_ends() {
    assert_harmless(90.0, 0.1, |random| Wish {
        idle: exponential(random, 40.0).min(25.0),
        patience: exponential(random, 100.0).min(30.0),
        ..usual(random)
    });
}

#[test]
fn long_polls_that_the_client_ends() {
    assert_harmless(90.0, 0.1, |random| Wish {
        idle: exponential(random, 40.0),
        patience: 30.0,
        ..usual(random)
    });
}

#[test]
fn a_quiet_time_in_which_all_long_polls_expire() {
    assert_harmless(90.0, 0.1, |random| Wish { idle: 600.0, patience: 30.0, ..usual(random) });
}

#[test]
fn event_streams_and_websockets() {
    assert_harmless(20.0, 0.5, |random| Wish {
        stream: exponential(random, 600.0),
        ..usual(random)
    });
}

#[test]
fn slow_uploads_of_which_some_break_off() {
    assert_harmless(30.0, 0.3, |random| Wish {
        upload: random.random_range(5.0..12.0),
        patience: 10.0,
        ..usual(random)
    });
}

#[test]
fn endpoints_of_five_milliseconds_and_five_seconds() {
    assert_harmless(20.0, 0.6, |random| {
        let idle = if random.random() { around(random, 5.0) } else { 0.0 };
        Wish { work: 0.005, idle, patience: 6.0, ..usual(random) }
    });
}

#[test]
fn clients_that_cancel_routinely() {
    assert_harmless(20.0, 0.6, |random| {
        let patience = if random.random() { random.random_range(0.05..0.6) } else { PATIENCE };
        Wish { idle: around(random, 0.2), patience, ..usual(random) }
    });
}

#[test]
fn a_slow_database_that_most_clients_wait_for() {
    assert_harmless(20.0, 0.6, |random| {
        let patience = if random.random_bool(0.2) { random.random_range(0.3..3.0) } else { 30.0 };
        Wish { idle: around(random, 3.0), patience, ..usual(random) }
    });
}

#[test]
fn a_queue_that_all_clients_wait_for() {
    let mean_time = |shape: Shape, seed: u64| {
        let world = run(shape, seed, 10.0, 1.3, |random| Wish { patience: 60.0, ..usual(random) });
        let times = world.requests.iter().map(|request| match request.fate {
            Fate::Answered(seconds) => seconds,
            _ => f64::INFINITY,
        });
        times.sum::<f64>() / world.requests.len() as f64
    };
    median("wait against a proxy that never defers", |seed| {
        let shape = draw_shape(seed);
        let plain = Shape { rule: MaxRequests::Off, ..shape };
        let ratio = mean_time(shape, seed) / mean_time(plain, seed);
        assert!(ratio < 1.05, "seed {seed}: {ratio}");
        ratio
    });
}

#[test]
fn a_database_that_slows_down_gradually() {
    let mistakes = seeds().filter(|&seed| {
        let shape = draw_shape(seed);
        let mut world = World::new(shape, seed);
        world.offer(10.0, 0.6 * capacity(shape), usual);
        for second in 0..20 {
            let idle = 0.3 * f64::from(second);
            let wish = |random: &mut SmallRng| Wish { idle, patience: 30.0, ..usual(random) };
            world.offer(1.0, 0.6 * capacity(shape), wish);
        }
        world.run();
        deferred(&world) > 0
    });
    // By chance, arrivals sometimes rise just as the database slows down.
    assert!(mistakes.count() <= seeds().count() / 50);
}

#[test]
fn one_request_a_minute_that_is_often_abandoned() {
    assert_harmless(36_000.0, 0.0001, |random| Wish {
        idle: random.random_range(1.5..2.5),
        ..usual(random)
    });
}

#[test]
fn one_client_that_hangs_up_on_a_slow_service() {
    assert_harmless(20.0, 0.6, |random| {
        let wish = Wish { idle: random.random_range(1.0..1.4), ..usual(random) };
        if random.random_bool(0.8) {
            Wish { client: HANGING_UP, patience: 1.2, ..wish }
        } else {
            Wish { patience: 30.0, ..wish }
        }
    });
}
