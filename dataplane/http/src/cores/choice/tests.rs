use super::*;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_judge::{Symptom, Verdict};
use std::{cmp::Reverse, collections::BinaryHeap};

const MS: Duration = Duration::from_millis(1);

/// Clients that each send their next request a millisecond after the last answer.
struct Load {
    servers: Vec<RefCell<Standing>>,
    turn: Cell<usize>,
    now: Duration,
    random: StdRng,
    ejections: u64,
    /// On the first server.
    verdict: Option<Verdict>,
}

impl Load {
    fn new(servers: usize) -> Load {
        let servers = (0..servers).map(|_| RefCell::default()).collect();
        let random = StdRng::seed_from_u64(1);
        Load { servers, turn: Cell::new(0), now: 5000 * MS, random, ejections: 0, verdict: None }
    }

    /// `answer` gives the time and the success, by server and a random number. Counts by server.
    fn run(
        &mut self,
        clients: usize,
        time: Duration,
        answer: impl Fn(usize, u32) -> (Duration, bool),
    ) -> Vec<u32> {
        let (end, mut shares) = (self.now + time, vec![0; self.servers.len()]);
        let mut events = BinaryHeap::from(vec![Reverse((self.now, None)); clients]);
        while let Some(Reverse((now, answered))) = events.pop() {
            self.now = now;
            if let Some((server, took, is_good)) = answered {
                let own: &mut Standing = self.servers.get_mut::<usize>(server).unwrap().get_mut();
                own.common.handle_end();
                if is_good {
                    own.handle_answer(took);
                }
                own.handle_outcome(!is_good);
                events.extend((now < end).then_some(Reverse((now + MS, None))));
                continue;
            }
            let choice = Choice::new(self.servers.len(), |at| &self.servers[at], now);
            self.servers[0].borrow().common.handle_verdict(self.verdict, now);
            let lot = self.verdict.map(|_| self.random.random());
            let is_fit = |at| choice.is_fit(at) && choice.is_admitted(at, lot);
            let fit = choice.by_turn(&self.turn, || self.random.random(), is_fit);
            let server = fit.expect("one is always fit");
            self.ejections += choice.ejections.get();
            self.servers[server].borrow_mut().handle_chosen(now);
            shares[server] += 1;
            let (took, is_good) = answer(server, self.random.random_range(0..1000));
            events.push(Reverse((now + took, Some((server, took, is_good)))));
        }
        shares
    }
}

fn is_even(shares: &[u32], within: f64) -> bool {
    let mean = f64::from(shares.iter().sum::<u32>()) / shares.len() as f64;
    shares.iter().all(|share| (f64::from(*share) - mean).abs() <= within * mean)
}

/// Mostly 1 to 3 ms, with a long tail, and 1 % of errors.
fn noisy(_: usize, lot: u32) -> (Duration, bool) {
    let took = if lot < 50 { (10 + lot) * MS } else { MS + MS * lot / 500 };
    (took, lot % 100 != 7)
}

#[test]
fn servers_that_are_about_alike_take_turns() {
    let shares = Load::new(4).run(1, 2000 * MS, |server, _| ((1 + server as u32) * MS, true));
    assert!(is_even(&shares, 0.01), "{shares:?}");
}

#[test]
fn turns_that_were_passed_on_for_a_moments_load_are_evened_out() {
    for clients in [4, 8, 16, 32] {
        let took = |_, lot| (10 * MS + 2 * MS * lot / 1000, true);
        let shares = Load::new(8).run(clients, 30_000 * MS / clients as u32, took);
        assert!(is_even(&shares, 0.01), "{clients}: {shares:?}");
    }
}

#[test]
fn new_servers_start_slowly_and_have_an_even_share_after_a_second_despite_noise() {
    for clients in [1, 8, 64] {
        let mut load = Load::new(4);
        load.run(clients, 2000 * MS, noisy);
        load.servers.resize_with(8, || Standing::new(Default::default(), load.now).into());
        let first = load.run(clients, 300 * MS, |_, _| (MS, true));
        let [old, new] = [&first[..4], &first[4..]].map(|half| half.iter().sum::<u32>());
        assert!((old / 10..old * 2 / 3).contains(&new), "{first:?}");
        load.run(clients, 700 * MS, noisy);
        let later = load.run(clients, 5000 * MS, noisy);
        assert!(is_even(&later, 0.1) && load.ejections == 0, "{clients}: {later:?}");
    }
}

#[test]
fn one_of_ten_that_is_ten_times_slower_gets_little_and_its_share_again_when_it_has_recovered() {
    for (clients, fast) in [(1, 2), (1, 10), (8, 1), (16, 10), (100, 2)] {
        let (mut load, time) = (Load::new(10), 5000 * (fast + 1) * MS / clients.min(16) as u32);
        let took = |lot| fast * MS + fast * MS * lot / 2000;
        let shares =
            load.run(clients, time, |at, lot| (took(lot) * if at == 3 { 10 } else { 1 }, true));
        assert!(shares[3] * 150 < shares.iter().sum(), "{clients}, {fast}: {shares:?}");
        load.run(clients, time, |_, lot| (took(lot), true));
        let shares = load.run(clients, time, |_, lot| (took(lot), true));
        assert!(is_even(&shares, 0.1), "{clients}, {fast}: {shares:?}");
    }
}

#[test]
fn a_server_that_fails_fast_does_not_win_even_if_it_fails_only_half_the_time() {
    for (failing, most) in [(1000, 0.02), (500, 0.25)] {
        let answer = |at, lot| [(200 * MS, true), (MS / 10, lot >= failing)][at];
        let shares = Load::new(2).run(10, 60_000 * MS, answer);
        assert!(f64::from(shares[1]) < most * f64::from(shares[0]), "{failing}: {shares:?}");
    }
}

#[test]
fn a_server_that_hangs_gets_little() {
    let shares = Load::new(3).run(20, 5000 * MS, |at, _| ([MS, MS, 60_000 * MS][at], true));
    assert!(shares[2] < 20 && shares[0] > 1000, "{shares:?}");
}

#[test]
fn ejections_double_with_one_probe_after_each_and_a_success_ends_them() {
    let mut load = Load::new(3);
    let shares = load.run(1, 20_000 * MS, |at, _| (MS, at != 0));
    assert_eq!((shares[0], load.ejections), (5 + 4, 5), "probes after 1, 3, 7 and 15 s");
    assert_eq!(load.run(1, 10_000 * MS, |_, _| (MS, true))[0], 0);
    load.run(1, 2000 * MS, |_, _| (MS, true));
    assert!(is_even(&load.run(1, 1000 * MS, |_, _| (MS, true)), 0.01));
}

#[test]
fn neither_the_last_server_is_ejected_nor_any_when_all_fail() {
    for count in [1, 2, 10] {
        let mut load = Load::new(count);
        load.run(4, 1000 * MS, |_, _| (MS, true));
        let broken = load.run(4, 5000 * MS, |_, _| (MS, false));
        let mended = load.run(4, 2000 * MS, |_, _| (MS, true));
        assert!(is_even(&broken, 0.1) && is_even(&mended, 0.2), "{broken:?} {mended:?}");
        assert_eq!(load.ejections, 0);
    }
}

#[test]
fn a_server_with_a_verdict_keeps_that_share_of_its_turns() {
    for sixteenths in [0, 1, 4, 8, 16] {
        let mut load = Load::new(4);
        load.verdict = Some(Verdict { share: Share(sixteenths), symptom: Symptom::Slow });
        let shares = load.run(1, 10_000 * MS, |_, _| (MS, true));
        let kept = 16.0 * f64::from(shares[0]) / f64::from(shares[1]);
        assert!((kept - f64::from(sixteenths)).abs() < 1.0, "{sixteenths}: {shares:?}");
    }
}

#[test]
fn a_hasty_server_keeps_its_own_turns_and_wins_no_others() {
    let mut load = Load::new(4);
    load.verdict = Some(Verdict { share: Share::NONE, symptom: Symptom::Hasty });
    let shares = load.run(16, 5000 * MS, |at, _| (if at == 0 { MS } else { 20 * MS }, true));
    assert!(is_even(&shares, 0.05), "{shares:?}");
}

#[test]
fn only_candidates_are_chosen() {
    let load = Load::new(5);
    let choice = |count| Choice::new(count, |at| &load.servers[at], load.now);
    for turn in (0..6).map(Cell::new) {
        assert_eq!(choice(5).by_turn(&turn, || 3, |at| at == 2), Some(2));
        assert_eq!(choice(5).by_turn(&turn, || 3, |_| false), None);
        assert_eq!(choice(0).by_turn(&turn, || 3, |_| true), None);
    }
}

#[test]
fn the_rest_of_an_unreachable_server_doubles_and_has_one_failure_that_counts() {
    let (mut server, mut now) = (Standing::default(), Duration::ZERO);
    for rest in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
        assert!(server.handle_unreachable(now));
        assert!(!server.handle_unreachable(now + MS));
        now += rest * MS;
        assert!(server.is_resting(now - MS) && !server.is_resting(now));
    }
    assert!(server.handle_connected() && !server.is_resting(now - MS));
}
