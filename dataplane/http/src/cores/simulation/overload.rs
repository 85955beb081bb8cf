//! Peaks that the replicas cannot serve.
use super::*;
use std::time::Duration;

/// The shares of failed requests.
#[derive(Debug)]
struct Peak {
    during: f64,
    after: f64,
}

/// 20 s at this multiple of the capacity, and then 20 s at 60 %.
fn peak(shape: Shape, seed: u64, load: f64, wish: fn(&mut SmallRng) -> Wish) -> Peak {
    let mut world = World::new(shape, seed);
    world.offer(3.0, 0.5 * capacity(shape), wish);
    let during = world.offer(20.0, load * capacity(shape), wish);
    let after = world.offer(20.0, 0.6 * capacity(shape), wish);
    world.run();
    assert!(!world.is_limited(), "seed {seed}: the limit has outlasted the peak");
    Peak { during: failed(&world, during), after: failed(&world, after) }
}

#[test]
fn a_peak_fails_little_more_than_its_excess_and_nothing_afterwards() {
    let one_client = |random: &mut SmallRng| Wish { client: 1, ..usual(random) };
    // Few requests fail afterwards, so the median of a few seeds would be a matter of chance.
    let seeds = 0..seeds().end.max(21);
    let peaks = Vec::from_iter(seeds.map(|seed| peak(BENCHMARK, seed, 1.5, one_client)));
    assert!(median_of("failed at 150 %", peaks.iter().map(|peak| peak.during)) <= 0.375);
    assert!(median_of("failed afterwards", peaks.iter().map(|peak| peak.after)) <= 0.004);
}

#[test]
fn without_a_limit_the_same_peak_outlasts_itself() {
    let peak = peak(Shape { rule: MaxRequests::Off, ..BENCHMARK }, 0, 1.5, usual);
    assert!(peak.during > 0.7 && peak.after > 0.5, "{peak:?}");
}

#[test]
fn replicas_of_any_shape_keep_doing_useful_work_at_up_to_three_times_their_capacity() {
    median("useful share of the capacity", |seed| {
        let load = [1.5, 2.0, 3.0][seed as usize % 3];
        let peak = peak(draw_shape(seed), seed, load, usual);
        let useful = (1.0 - peak.during) * load;
        assert!(useful > 0.5 && peak.after < 0.06, "seed {seed}: {peak:?}");
        useful
    });
}

/// One proxy and a capacity of 60 requests a second, so that few responses come within a patience.
const SMALL: Shape = Shape { proxies: 1, replicas: 3, ..BENCHMARK };

#[test]
fn a_small_service_recovers_from_a_sharp_peak() {
    let heavy = |random: &mut SmallRng| Wish { work: around(random, 0.5), ..usual(random) };
    let capacity = capacity(SMALL) * WORK / 0.5;
    for seed in seeds() {
        let mut world = World::new(SMALL, seed);
        world.offer(15.0, 0.5 * capacity, heavy);
        world.offer(20.0, 4.0 * capacity, heavy);
        let after = world.offer(20.0, 0.5 * capacity, heavy);
        world.run();
        let share = failed(&world, after);
        assert!(share < 0.1, "seed {seed}: {share}");
    }
}

#[test]
fn a_service_recovers_soon_after_all_its_replicas_have_stalled() {
    for seed in seeds() {
        let shape = Shape { cancels: false, ..draw_shape(seed) };
        let rate = 0.7 * capacity(shape);
        let mut world = World::new(shape, seed);
        world.offer(10.0, rate, usual);
        world.stall = Duration::from_secs(10)..Duration::from_secs(30);
        world.offer(25.0, rate, usual);
        let after = world.offer(15.0, rate, usual);
        world.run();
        let share = failed(&world, after);
        assert!(share < 0.1, "seed {seed}: {share}");
    }
}

#[test]
fn a_modest_caller_is_served_beside_one_that_floods_the_service() {
    let fixed = MaxRequests::Fixed(16.try_into().unwrap());
    for rule in [MaxRequests::Adaptive, fixed] {
        let share = median("failed for the modest caller", |seed| {
            let mut world = World::new(Shape { rule, ..BENCHMARK }, seed);
            let wish = |random: &mut SmallRng| Wish {
                client: random.random_bool(0.1).into(),
                ..usual(random)
            };
            world.offer(10.0, 2.0 * capacity(BENCHMARK), wish);
            let settled = world.offer(10.0, 2.0 * capacity(BENCHMARK), wish);
            world.run();
            failed(&world, settled.filter(|index| world.requests[*index].wish.client == 1))
        });
        assert!(share < 0.05, "{rule:?}: {share}");
    }
}

#[test]
fn a_limit_that_does_not_make_responses_faster_ends() {
    median("rejected in four minutes with a slow database", |seed| {
        let mut world = World::new(BENCHMARK, seed);
        let rate = 0.5 * capacity(BENCHMARK);
        let slow =
            |random: &mut SmallRng| Wish { idle: random.random_range(1.5..2.2), ..usual(random) };
        world.offer(5.0, rate, usual);
        let requests = world.offer(240.0, rate, slow);
        world.run();
        let rejected =
            requests.clone().filter(|index| world.requests[*index].fate == Fate::Rejected);
        let share = rejected.count() as f64 / requests.len() as f64;
        assert!(share < 0.2, "seed {seed}: {share}");
        share
    });
}
