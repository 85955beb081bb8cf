//! The choice of a task and the limit under overload, against simulated replicas and clients.
//! `SHOAL_SEEDS` sets the number of seeds, and `--nocapture` shows the figures.
mod harmless;
mod overload;
mod world;

use rand::{RngExt, SeedableRng, rngs::SmallRng};
use shoal_routes::MaxRequests;
use std::ops::Range;
use world::{Fate, Shape, Wish, World, exponential};

/// Seconds of work for a request, on average.
const WORK: f64 = 0.1;
/// Seconds for which a usual client waits.
const PATIENCE: f64 = 2.0;
/// Three nodes and six replicas, as in the benchmark.
const BENCHMARK: Shape = Shape {
    proxies: 3,
    threads: 2,
    replicas: 6,
    workers: 2,
    cancels: false,
    rule: MaxRequests::Adaptive,
};

fn seeds() -> Range<u64> {
    0..std::env::var("SHOAL_SEEDS").map_or(5, |count| count.parse().unwrap())
}

fn draw_shape(seed: u64) -> Shape {
    let mut random = SmallRng::seed_from_u64(seed);
    Shape {
        proxies: random.random_range(1..=4),
        threads: random.random_range(1..=4),
        replicas: random.random_range(3..=8),
        workers: random.random_range(2..=3),
        cancels: random.random(),
        rule: MaxRequests::Adaptive,
    }
}

/// Requests a second.
fn capacity(shape: Shape) -> f64 {
    (shape.replicas * shape.workers) as f64 / WORK
}

/// A time around `mean`, with a gamma distribution of shape 4.
fn around(random: &mut SmallRng, mean: f64) -> f64 {
    (0..4).map(|_| exponential(random, mean / 4.0)).sum()
}

/// A usual request of one of many clients.
fn usual(random: &mut SmallRng) -> Wish {
    Wish {
        client: random.random_range(100..200),
        work: around(random, WORK),
        idle: 0.0,
        patience: PATIENCE,
        upload: 0.0,
        stream: 0.0,
    }
}

/// The share of these requests that got no response.
fn failed(world: &World, requests: impl Iterator<Item = usize>) -> f64 {
    let fates = Vec::from_iter(requests.map(|index| world.requests[index].fate));
    let failures = fates.iter().filter(|fate| !matches!(fate, Fate::Answered(_))).count();
    failures as f64 / fates.len() as f64
}

/// The median of a figure over all seeds.
fn median(name: &str, figure: impl FnMut(u64) -> f64) -> f64 {
    median_of(name, seeds().map(figure))
}

fn median_of(name: &str, figures: impl Iterator<Item = f64>) -> f64 {
    let mut figures = Vec::from_iter(figures);
    figures.sort_by(f64::total_cmp);
    let median = figures[figures.len() / 2];
    println!("{name}: {median:.3}, from {:.3} to {:.3}", figures[0], figures[figures.len() - 1]);
    median
}

fn p99(shape: Shape, seed: u64) -> f64 {
    let mut world = World::new(shape, seed);
    world.offer(40.0, 0.8 * capacity(shape), usual);
    world.run();
    let mut times = Vec::from_iter(world.requests.iter().map(|request| match request.fate {
        Fate::Answered(seconds) => seconds,
        _ => f64::INFINITY,
    }));
    times.sort_by(f64::total_cmp);
    times[times.len() * 99 / 100]
}

#[test]
fn independent_proxies_come_near_the_latency_of_one_central_queue() {
    let central =
        Shape { replicas: 1, workers: BENCHMARK.replicas * BENCHMARK.workers, ..BENCHMARK };
    let ratio = median("p99 against one queue", |seed| p99(BENCHMARK, seed) / p99(central, seed));
    assert!(ratio <= 1.5, "{ratio}");
}

#[test]
fn a_replica_that_is_five_times_as_slow_fails_few_requests() {
    let share = median("failed with one slow replica", |seed| {
        let mut world = World::new(BENCHMARK, seed);
        world.offer(3.0, 0.5 * capacity(BENCHMARK), usual);
        world.run();
        world.replicas[0].slowness = 5.0;
        let requests = world.offer(20.0, 0.6 * capacity(BENCHMARK), usual);
        world.run();
        failed(&world, requests)
    });
    assert!(share <= 0.005, "{share}");
}
