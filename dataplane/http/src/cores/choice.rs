//! Which server gets a request: the next in turn, unless a random other one is clearly better.
use std::time::Duration;

/// Added to every latency, so that differences of a few milliseconds decide nothing.
const FLOOR: Duration = Duration::from_millis(10);
/// A latency counts half after this time without answers, so that a slow server is tried again.
const HALF_LIFE: Duration = Duration::from_secs(2);
/// The first answers of a server are slow for other reasons, and do not count.
const WARM_UP: u8 = 3;
/// No answer counts as slower. This bounds the time for which a server gets nothing.
const SLOWEST: Duration = Duration::from_secs(5);
/// A server that accepts no connection is left alone, at first and at most for this time.
const REST: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// What one worker knows of a server.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Standing {
    /// Requests and connections in progress.
    pub(crate) load: u32,
    /// Moving average of the time to the head of a response, in microseconds.
    latency: u64,
    measured: Duration,
    answers: u8,
    rest: Duration,
    rests_until: Duration,
}

impl Standing {
    pub(crate) fn handle_answer(&mut self, took: Duration, now: Duration) {
        (self.rest, self.rests_until) = Default::default();
        if self.answers < WARM_UP {
            self.answers += 1;
        } else {
            self.add(micros(took), now);
        }
    }

    /// A failure counts as a slow answer. Otherwise a server that fails fast would get the most.
    pub(crate) fn handle_failure(&mut self, took: Duration, now: Duration) {
        self.add(micros(took).max(4 * (self.latency(now) + micros(FLOOR))), now);
    }

    pub(crate) fn handle_unreachable(&mut self, now: Duration) {
        self.rest = (self.rest * 2).clamp(REST.0, REST.1);
        self.rests_until = now + self.rest;
    }

    pub(crate) fn is_resting(&self, now: Duration) -> bool {
        now < self.rests_until
    }

    pub(crate) fn cost(&self, now: Duration) -> u64 {
        (self.latency(now) + micros(FLOOR)) * (u64::from(self.load) + 1)
    }

    fn add(&mut self, sample: u64, now: Duration) {
        self.latency = (3 * self.latency(now) + sample.min(micros(SLOWEST))) / 4;
        self.measured = now;
    }

    fn latency(&self, now: Duration) -> u64 {
        let (age, half) = (micros(now.saturating_sub(self.measured)), micros(HALF_LIFE));
        let halved = self.latency >> (age / half).min(63);
        halved - halved * (age % half) / (2 * half)
    }
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

/// Chooses one of `count` servers and advances `turn`. `cost` is `None` for those that are of no use.
pub(crate) fn choose(
    count: usize,
    turn: &mut usize,
    random: impl FnOnce() -> usize,
    cost: impl Fn(usize) -> Option<u64>,
) -> Option<usize> {
    let priced = |index: usize| Some((index % count, cost(index % count)?));
    let (first, its_cost) = (*turn..*turn + count).find_map(priced)?;
    *turn = first + 1;
    let others = count - 1;
    let start = if others > 1 { random() % others } else { 0 };
    match (0..others).find_map(|step| priced(first + 1 + (start + step) % others)) {
        Some((second, cost)) if 3 * cost < 2 * its_cost => Some(second),
        _ => Some(first),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Sends a request every 10 ms. `answer` gives its time and success. Counts them by server.
    fn shares<const N: usize>(
        servers: &mut [Standing; N],
        steps: std::ops::Range<u32>,
        answer: impl Fn(usize) -> (Duration, bool),
    ) -> [u32; N] {
        let (mut turn, mut shares) = (0, [0; N]);
        for step in steps {
            let now = step * 10 * MS;
            let random = || step as usize * 7 / 3;
            let chosen = choose(N, &mut turn, random, |i| Some(servers[i].cost(now))).unwrap();
            shares[chosen] += 1;
            match answer(chosen) {
                (took, true) => servers[chosen].handle_answer(took, now),
                (took, false) => servers[chosen].handle_failure(took, now),
            }
        }
        shares
    }

    #[test]
    fn servers_that_are_about_alike_take_turns() {
        let answer = |server| ((1 + server as u32) * MS, true);
        assert_eq!(shares(&mut [Standing::default(); 4], 0..400, answer), [100; 4]);
    }

    #[test]
    fn a_slow_server_gets_little_and_its_share_again_when_it_has_recovered() {
        let mut servers = [Standing::default(); 2];
        let slow = shares(&mut servers, 0..3000, |i| ([MS, 300 * MS][i], true));
        assert!((4..30).contains(&slow[1]), "{slow:?}");
        shares(&mut servers, 3000..4000, |_| (MS, true));
        assert_eq!(shares(&mut servers, 4000..4100, |_| (MS, true)), [50, 50]);
    }

    #[test]
    fn a_server_that_fails_fast_does_not_win() {
        let answer = |server| [(200 * MS, true), (MS / 10, false)][server];
        let shares = shares(&mut [Standing::default(); 2], 0..3000, answer);
        assert!(shares[1] < 150, "{shares:?}");
    }

    #[test]
    fn the_one_with_less_load_wins_out_of_turn() {
        let servers = [Standing { load: 3, ..Standing::default() }, Standing::default()];
        assert_eq!(choose(2, &mut 0, || 0, |i| Some(servers[i].cost(MS))), Some(1));
    }

    #[test]
    fn only_usable_servers_are_chosen() {
        for mut turn in 0..6 {
            assert_eq!(choose(5, &mut turn, || 3, |i| (i == 2).then_some(9)), Some(2));
            assert_eq!(choose(5, &mut turn, || 3, |_| None), None);
            assert_eq!(choose(0, &mut turn, || 3, |_| Some(1)), None);
        }
    }

    #[test]
    fn the_rest_of_an_unreachable_server_doubles_up_to_a_bound_and_ends_with_an_answer() {
        let mut server = Standing::default();
        for rest in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
            server.handle_unreachable(Duration::ZERO);
            assert!(server.is_resting((rest - 1) * MS) && !server.is_resting(rest * MS));
        }
        server.handle_answer(MS, MS);
        assert!(!server.is_resting(MS));
    }
}
