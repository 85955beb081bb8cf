//! The shaper on simulated lines.

mod world;

use crate::{Class, Packet, Reply, Shaper, shaper::MAX_QUEUED_BYTES};
use std::time::{Duration, Instant};
use world::{Behaviour, Flow, Line, MEGABIT, World};

const HOME: Line = Line {
    rate: 20.0 * MEGABIT,
    round_trip: 0.03,
    buffer: 0.3,
    jitter: 0.000_5,
    loss: 0.0,
    return_delay: 0.0,
};
const DOWNLOAD: Flow =
    Flow { behaviour: Behaviour::Tcp, class: Class::Ordinary, peer: 0, is_foreign: false };
const REQUESTS: Flow = Flow { behaviour: Behaviour::Requests, ..DOWNLOAD };
/// Twice what [`HOME`] holds without a queue.
const STEADY: Flow = Flow { behaviour: Behaviour::Window(100.0), ..DOWNLOAD };
/// The sender that [`visited`] adds.
const VISITOR: usize = 0;
/// Shaping may cost this much of the throughput on a line that it cannot improve.
const LEAST_SHARE: f64 = 0.85;

/// One peer behind a line, with a second of requests.
fn visited(line: Line, seed: u64) -> World {
    let mut world = World::new(&[line], &[0], seed);
    world.add(REQUESTS);
    world.run(1.0);
    world.begin_measuring();
    world
}

#[track_caller]
fn assert_responsive(world: &World, line: Line) {
    let median = world.delay(VISITOR, 50) / line.round_trip;
    let p95 = world.delay(VISITOR, 95) / line.round_trip;
    assert!(median < 0.3 && p95 < 1.0, "requests wait {median:.2} and {p95:.2} round trips");
}

#[track_caller]
fn assert_share(rate: f64, of: f64, range: std::ops::Range<f64>) {
    assert!(range.contains(&(rate / of)), "the share is {:.3}, not {range:?}", rate / of);
}

/// Compares the rate that a scenario returns with the same scenario's rate without shaping.
#[track_caller]
fn assert_keeps_throughput(line: Line, scenario: impl Fn(&mut World) -> f64) {
    for seed in 0..3 {
        let [shaped, unshaped] = [true, false].map(|sends_probes| {
            let mut world = visited(line, seed);
            world.sends_probes = sends_probes;
            scenario(&mut world)
        });
        assert_share(shaped, unshaped, LEAST_SHARE..f64::INFINITY);
    }
}

fn run_alone(world: &mut World, flow: Flow, seconds: f64) -> f64 {
    let sender = world.add(flow);
    world.run(seconds);
    world.rate(&[sender])
}

#[test]
fn eight_downloads_fill_a_line_and_delay_no_request() {
    let slow = Line { rate: 4.0 * MEGABIT, round_trip: 0.05, buffer: 1.0, ..HOME };
    let fast = Line { rate: 200.0 * MEGABIT, round_trip: 0.01, buffer: 0.02, ..HOME };
    let far = Line { round_trip: 0.15, ..HOME };
    for (line, seconds) in [(HOME, 10.0), (slow, 30.0), (fast, 4.0), (far, 30.0)] {
        let mut world = visited(line, 1);
        let downloads = [DOWNLOAD; 8].map(|flow| world.add(flow));
        world.run(seconds);
        assert_responsive(&world, line);
        assert_share(world.rate(&downloads), line.rate, 0.92..1.0);
        for download in downloads {
            assert_share(world.rate(&[download]), line.rate / 8.0, 0.7..1.3);
        }
        let load = world.shaper.load(0).unwrap();
        assert_share(load.rate.unwrap(), line.rate, 0.9..1.1);
        assert_share(load.round_trip.unwrap().as_secs_f64(), line.round_trip, 1.0..1.4);
    }
}

#[test]
fn without_shaping_the_same_downloads_fill_the_modem() {
    let mut world = visited(HOME, 1);
    world.sends_probes = false;
    for _ in 0..8 {
        world.add(DOWNLOAD);
    }
    world.run(5.0);
    assert!(world.delay(VISITOR, 50) > 0.2);
}

#[test]
fn the_rate_follows_a_line_that_halves_and_doubles() {
    let line = Line { rate: 30.0 * MEGABIT, round_trip: 0.045, buffer: 0.5, ..HOME };
    let mut world = visited(line, 1);
    let download = world.add(Flow { behaviour: Behaviour::Window(230.0), ..DOWNLOAD });
    for share in [1.0, 0.5].repeat(4) {
        world.line().rate = line.rate * share;
        world.run(2.0);
        assert_share(world.shaper.load(0).unwrap().rate.unwrap(), line.rate * share, 0.9..1.1);
    }
    assert_responsive(&world, line);
    assert_share(world.rate(&[download]), line.rate * 0.75, 0.9..1.0);
}

#[test]
fn a_much_faster_line_is_used_at_once() {
    let mut world = visited(Line { rate: 5.0 * MEGABIT, ..HOME }, 1);
    let download = world.add(Flow { behaviour: Behaviour::Window(300.0), ..DOWNLOAD });
    world.run(3.0);
    world.line().rate = 100.0 * MEGABIT;
    world.run(0.6);
    world.begin_measuring();
    world.run(0.5);
    assert_share(world.rate(&[download]), 100.0 * MEGABIT, 0.85..1.01);
}

#[test]
fn a_path_without_a_queue_is_not_shaped() {
    let mut world = visited(Line { loss: 0.01, ..HOME }, 1);
    run_alone(&mut world, Flow { behaviour: Behaviour::Flood(HOME.rate * 0.8), ..DOWNLOAD }, 5.0);
    assert!(!world.was_shaped);
    assert_eq!(world.shaper.load(0).unwrap().rate, None);
}

#[test]
fn a_full_lan_is_neither_shaped_nor_probed_often() {
    let mut world = visited(Line { round_trip: 0.001, ..HOME }, 1);
    run_alone(&mut world, DOWNLOAD, 5.0);
    assert!(!world.was_shaped && world.probes <= 13, "{} probes", world.probes);
    assert_eq!(world.shaper.load(0), None);
}

#[test]
fn a_peer_that_moves_away_is_shaped() {
    let mut world = visited(Line { round_trip: 0.001, ..HOME }, 1);
    *world.line() = HOME;
    world.run(2.0);
    run_alone(&mut world, STEADY, 5.0);
    assert!(world.was_shaped);
    assert_responsive(&world, HOME);
}

#[test]
fn shaping_ends_after_the_traffic() {
    let mut world = visited(HOME, 1);
    let download = world.add(STEADY);
    world.run(2.0);
    world.stop(download);
    world.stop(VISITOR);
    world.run(11.0);
    assert!(world.was_shaped && world.shaper.shaped().is_empty());
    assert_eq!(world.shaper.poll_timeout(Instant::now()), None);
    assert_share(world.shaper.load(0).unwrap().rate.unwrap(), HOME.rate, 0.9..1.1);
}

#[test]
fn jitter_and_loss_cost_little_throughput() {
    for (jitter, loss) in [(0.005, 0.0), (0.02, 0.0), (0.05, 0.0), (0.002, 0.005), (0.0, 0.15)] {
        let flow = Flow { behaviour: Behaviour::Window(200.0), ..DOWNLOAD };
        assert_keeps_throughput(Line { jitter, loss, ..HOME }, |world| {
            run_alone(world, flow, 10.0)
        });
    }
}

#[test]
fn other_traffic_in_the_home_does_not_take_the_line() {
    for behaviour in [Behaviour::Tcp, Behaviour::Window(100.0)] {
        for buffer in [0.03, 0.3] {
            assert_keeps_throughput(Line { buffer, ..HOME }, |world| {
                let download = world.add(STEADY);
                world.run(2.0);
                world.add(Flow { behaviour, is_foreign: true, ..DOWNLOAD });
                world.begin_measuring();
                world.run(30.0);
                world.rate(&[download])
            });
        }
    }
}

#[test]
fn a_video_call_in_the_home_keeps_its_rate_and_the_rest_is_used() {
    for buffer in [0.03, 0.3] {
        let mut world = visited(Line { buffer, ..HOME }, 1);
        let download = world.add(STEADY);
        world.run(2.0);
        let behaviour = Behaviour::Flood(HOME.rate / 2.0);
        let call = world.add(Flow { behaviour, is_foreign: true, ..DOWNLOAD });
        world.begin_measuring();
        world.run(10.0);
        assert_share(world.rate(&[call]), HOME.rate / 2.0, 0.98..1.01);
        assert_share(world.rate(&[download]), HOME.rate / 2.0, 0.92..1.02);
    }
}

#[test]
fn shaping_resumes_after_the_other_traffic() {
    let mut world = visited(HOME, 1);
    world.add(STEADY);
    let other = world.add(Flow { is_foreign: true, ..DOWNLOAD });
    world.run(5.0);
    assert!(world.shaper.shaped().is_empty());
    world.stop(other);
    world.run(10.0);
    world.begin_measuring();
    world.run(3.0);
    assert_responsive(&world, HOME);
}

#[test]
fn a_transfer_after_a_silence_is_shaped_at_once() {
    let mut world = visited(HOME, 1);
    let first = world.add(STEADY);
    let other = world.add(Flow { is_foreign: true, ..DOWNLOAD });
    world.run(3.0);
    assert!(world.was_shaped && world.shaper.shaped().is_empty());
    for sender in [VISITOR, first, other] {
        world.stop(sender);
    }
    world.run(2.0);
    run_alone(&mut world, STEADY, 1.0);
    assert!(world.shaper.shaped().contains(&0));
}

#[test]
fn a_longer_route_costs_little_throughput() {
    assert_keeps_throughput(HOME, |world| {
        let download = world.add(Flow { behaviour: Behaviour::Window(200.0), ..DOWNLOAD });
        world.run(2.0);
        world.line().round_trip = 0.08;
        world.begin_measuring();
        world.run(15.0);
        world.rate(&[download])
    });
}

#[test]
fn a_full_downlink_does_not_slow_the_uplink() {
    let mut world = visited(HOME, 1);
    world.line().return_delay = 0.1;
    let flood = Flow { behaviour: Behaviour::Flood(HOME.rate * 0.8), ..DOWNLOAD };
    run_alone(&mut world, flood, 5.0);
    assert!(!world.was_shaped);
}

#[test]
fn a_starved_thread_costs_little_throughput() {
    for period in [0.004, 0.015, 0.04] {
        assert_keeps_throughput(HOME, |world| {
            world.starved_period = Some(period);
            run_alone(world, Flow { behaviour: Behaviour::Window(200.0), ..DOWNLOAD }, 10.0)
        });
    }
}

#[test]
fn a_fast_path_that_one_thread_cannot_carry_is_left_alone() {
    let line = Line { rate: 600.0 * MEGABIT, round_trip: 0.01, buffer: 0.02, ..HOME };
    for (share_while_shaped, stays_shaped) in [(1.0, true), (0.6, false)] {
        let mut world = visited(line, 1);
        world.add(Flow { behaviour: Behaviour::Window(1_200.0), ..DOWNLOAD });
        for _ in 0..100 {
            let share = if world.shaper.shaped().is_empty() { 1.0 } else { share_while_shaped };
            world.line().rate = line.rate * share;
            world.run(0.02);
        }
        assert!(world.was_shaped);
        assert_eq!(world.shaper.shaped().contains(&0), stays_shaped);
    }
}

#[test]
fn a_peers_clock_may_drift_jump_or_be_missing() {
    for (drift, jump, is_kernel) in [(9e-5, 3.0, false), (-9e-5, -3.0, false), (0.0, 0.0, true)] {
        let line = Line { rate: 8.0 * MEGABIT, ..HOME };
        let mut world = visited(line, 1);
        world.peers[0].is_kernel = is_kernel;
        world.peers[0].clock_drift = drift;
        let download = world.add(STEADY);
        world.run(5.0);
        world.peers[0].clock_offset += jump;
        world.run(60.0);
        world.begin_measuring();
        world.run(5.0);
        assert_responsive(&world, line);
        assert_share(world.rate(&[download]), line.rate, 0.92..1.0);
    }
}

#[test]
fn a_flood_gets_one_flows_share_and_bounded_memory() {
    let mut world = visited(HOME, 1);
    let flood = world.add(Flow { behaviour: Behaviour::Flood(HOME.rate * 10.0), ..DOWNLOAD });
    let download = world.add(STEADY);
    world.run(3.0);
    world.begin_measuring();
    world.run(3.0);
    assert_responsive(&world, HOME);
    assert_share(world.rate(&[download]), world.rate(&[flood]), 0.9..1.1);
    assert!(world.most_queued < 2 << 20, "{} bytes", world.most_queued);
}

#[test]
fn bulk_gets_what_is_left_and_never_starves() {
    let mut world = visited(HOME, 1);
    let bulk = world.add(Flow { class: Class::Bulk, ..STEADY });
    world.run(3.0);
    assert_share(world.rate(&[bulk]), HOME.rate, 0.9..1.0);
    let stream = world.add(Flow { behaviour: Behaviour::Flood(HOME.rate * 0.7), ..DOWNLOAD });
    world.begin_measuring();
    world.run(3.0);
    assert_share(world.rate(&[stream]), HOME.rate, 0.68..0.71);
    assert_share(world.rate(&[bulk]), HOME.rate, 0.25..0.31);
    world.add(STEADY);
    world.run(1.0);
    world.begin_measuring();
    world.run(3.0);
    assert_share(world.rate(&[bulk]), HOME.rate, 0.04..0.06);
}

#[test]
fn control_traffic_goes_first_but_leaves_a_share() {
    let mut world = visited(HOME, 1);
    let downloads = [STEADY; 8].map(|flow| world.add(flow));
    let control = world.add(Flow { class: Class::Control, ..STEADY });
    world.run(3.0);
    world.begin_measuring();
    world.run(3.0);
    assert_share(world.rate(&[control]), HOME.rate, 0.7..0.8);
    assert_share(world.rate(&downloads), HOME.rate, 0.2..0.3);
}

#[test]
fn peers_behind_one_uplink_share_it() {
    for seed in 0..3 {
        let mut world = World::new(&[HOME], &[0; 4], seed);
        world.add(Flow { peer: 3, ..REQUESTS });
        let downloads = [0, 1, 2].map(|peer| {
            world.add(Flow { peer, ..REQUESTS });
            world.run(0.6 + seed as f64 * 0.13);
            world.add(Flow { peer, ..STEADY })
        });
        world.run(4.0);
        world.begin_measuring();
        world.run(5.0);
        assert_responsive(&world, HOME);
        assert_share(world.rate(&downloads), HOME.rate, 0.9..1.0);
        for download in downloads {
            assert_share(world.rate(&[download]), HOME.rate / 3.0, 0.7..1.3);
        }
    }
}

#[test]
fn bulk_yields_to_another_peers_download_only_on_the_same_line() {
    for (lines_of_peers, share) in [([0, 0], 0.02..0.2), ([0, 1], 0.9..1.0)] {
        let mut world = World::new(&[HOME, HOME], &lines_of_peers, 1);
        world.add(REQUESTS);
        world.add(Flow { peer: 1, ..REQUESTS });
        world.run(1.0);
        let bulk = world.add(Flow { class: Class::Bulk, peer: 1, ..STEADY });
        world.run(2.0);
        let download = world.add(STEADY);
        world.run(4.0);
        world.begin_measuring();
        world.run(5.0);
        assert_responsive(&world, HOME);
        assert_share(world.rate(&[download]), HOME.rate, 0.78..1.0);
        assert_share(world.rate(&[bulk]), HOME.rate, share);
    }
}

#[test]
fn a_slow_peer_does_not_slow_one_on_another_line() {
    let slow = Line { rate: 3.0 * MEGABIT, round_trip: 0.06, ..HOME };
    let mut world = World::new(&[HOME, slow], &[0, 1], 1);
    let visitors = [0, 1].map(|peer| world.add(Flow { peer, ..REQUESTS }));
    world.run(1.0);
    let downloads = [0, 1].map(|peer| world.add(Flow { peer, ..STEADY }));
    world.run(2.0);
    world.begin_measuring();
    world.run(5.0);
    for (peer, line) in [HOME, slow].into_iter().enumerate() {
        assert_share(world.rate(&[downloads[peer]]), line.rate, 0.9..1.0);
        assert!(world.delay(visitors[peer], 50) < 0.4 * line.round_trip);
    }
}

#[test]
fn false_replies_and_floods_of_many_flows_stay_within_the_limits() {
    const PEERS: u32 = 80;
    let mut now = Instant::now();
    let mut shaper = Shaper::default();
    let mut random: u64 = 1;
    let mut most_shaped = 0;
    for round in 1..100_u64 {
        let sent = round * 2_000_000;
        for peer in 0..PEERS {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            shaper.add_path(peer, Some(Duration::from_millis(6)), now);
            let Some(probe) = shaper.poll_probe(peer, sent, || true, now) else { continue };
            let is_false = round > 10;
            let reply = Reply {
                number: probe.number,
                clock: is_false.then(|| Duration::from_micros(random >> (random % 64))),
                received: is_false.then_some(random >> (random % 61)),
            };
            shaper.handle_reply(peer, reply, sent, now + Duration::from_millis(20));
            for flow in 0..3 {
                let flow = random.wrapping_add(flow);
                let packet = Packet { bytes: vec![0; 60_000], flow, class: Class::Ordinary };
                shaper.handle_packet(peer, packet, now);
            }
        }
        most_shaped = most_shaped.max(shaper.shaped().len());
        assert!(shaper.queued_bytes() <= MAX_QUEUED_BYTES);
        now += Duration::from_millis(25);
        shaper.poll_timeout(now);
    }
    assert_eq!(most_shaped, 64);
    shaper.release_all();
    for peer in 0..PEERS {
        while shaper.poll_packet(peer, now).is_some() {}
    }
    assert!(shaper.shaped().is_empty() && shaper.take_dropped() > 0);
}
