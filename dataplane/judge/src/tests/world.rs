//! Replicas, clients and nodes in simulated time. Each node has a judge, and balances like a VIP.
use crate::{
    Channel, Judge, Lineup, Outcomes, ROUND, Share, Source, Symptom, TroubleKind, Verdicts,
};
use std::{collections::BTreeMap, time::Duration};

pub(super) const NODES: usize = 3;
const SERVICE: &str = "shop";
const NAMES: [&str; 8] = ["t0", "t1", "t2", "t3", "t4", "t5", "t6", "t7"];
/// The programs count a client that leaves sooner as nothing.
const MIN_PATIENCE: f64 = 0.25;

/// SplitMix64.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let x = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    pub(crate) fn unit(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn exponential(&mut self, mean: f64) -> f64 {
        -mean * (1.0 - self.unit()).ln()
    }

    /// A time of work with this mean, which varies by half of it.
    pub(super) fn work(&mut self, mean: f64) -> f64 {
        (0..4).map(|_| self.exponential(mean / 4.0)).sum()
    }
}

/// What a replica does with a request.
#[derive(Clone, Copy)]
pub(super) enum Fate {
    /// Responds after a worker has spent so many seconds.
    Work(f64),
    /// Responds after so many seconds, without a worker.
    Wait(f64),
    /// The same, with an error that the balancer cannot see.
    HiddenError(f64),
    /// Loses a segment, and then works.
    Retransmit(f64),
    Reset,
    Ignore,
    /// The client leaves after so many seconds, before any response.
    HangUp(f64),
}

/// One service and its clients.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scene {
    pub(super) replicas: usize,
    pub(super) workers: usize,
    /// Requests a second, over all nodes.
    pub(super) rate: f64,
    /// Seconds after which a client gives up.
    pub(super) patience: f64,
    pub(super) source: Source,
}

/// What has happened in some period.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) requests: u32,
    pub(super) failed: u32,
    /// Requests of the first replica.
    pub(super) at_first: u32,
    /// Each task that any node has avoided, and why.
    pub(super) avoided: BTreeMap<String, Symptom>,
    pub(super) troubles: Vec<TroubleKind>,
}

impl Tally {
    pub(super) fn failed_percent(&self) -> f64 {
        100.0 * f64::from(self.failed) / f64::from(self.requests)
    }
}

#[derive(Default)]
struct Node {
    judge: Judge,
    verdicts: Verdicts,
    outcomes: [Outcomes; NAMES.len()],
}

enum Ending {
    Answer(f64),
    Reset,
    Abandoned,
    Cancelled,
}

struct End {
    node: usize,
    replica: usize,
    client: u32,
    ending: Ending,
}

pub(super) struct World {
    pub(super) scene: Scene,
    random: Random,
    now: f64,
    rounds: u32,
    nodes: [Node; NODES],
    /// When each worker of each replica is free.
    workers: Vec<Vec<f64>>,
    open: [u32; NAMES.len()],
    /// By their time in microseconds, and a serial number.
    ends: BTreeMap<(u64, u64), End>,
    /// Requests a second that one further client sends to the first replica, and their fate.
    pub(super) pest: Option<(f64, Fate)>,
    /// Whether load does not count, as for datagrams at a published port.
    pub(super) ignores_load: bool,
}

impl World {
    pub(super) fn new(scene: Scene, seed: u64) -> World {
        World {
            scene,
            random: Random(seed),
            now: 0.0,
            rounds: 0,
            nodes: Default::default(),
            workers: vec![vec![0.0; scene.workers]; scene.replicas],
            open: [0; NAMES.len()],
            ends: BTreeMap::new(),
            pest: None,
            ignores_load: false,
        }
    }

    /// The smallest share that any node gives the first replica.
    pub(super) fn first_share(&self) -> Share {
        let shares = self.nodes.iter().filter_map(|node| node.verdicts.get(NAMES[0]));
        shares.map(|verdict| verdict.share).min().unwrap_or(Share::FULL)
    }

    /// Runs for some seconds. `fate` gets the number of the replica.
    pub(super) fn run(&mut self, seconds: f64, fate: impl Fn(usize, &mut Random) -> Fate) -> Tally {
        let mut tally = Tally::default();
        let end = self.now + seconds;
        while self.now < end {
            let (pest_rate, pest_fate) = self.pest.unwrap_or((0.0, Fate::Ignore));
            let rate = self.scene.rate + pest_rate;
            self.now += self.random.exponential(1.0 / rate);
            while f64::from(self.rounds) * ROUND.as_secs_f64() <= self.now {
                self.round(&mut tally);
            }
            self.finish_until(self.now);
            if self.random.unit() * rate < pest_rate {
                self.send(0, 0, 1_000, pest_fate);
                continue;
            }
            let node = self.random.below(NODES);
            let replica = self.choose(node);
            let fate = fate(replica, &mut self.random);
            tally.requests += 1;
            tally.at_first += u32::from(replica == 0);
            tally.failed += u32::from(!self.send(node, replica, 2 * node as u32, fate));
        }
        tally
    }

    /// The less loaded of two, as in the programs.
    fn choose(&mut self, node: usize) -> usize {
        let count = self.scene.replicas;
        let first = self.random.below(count);
        let second = (first + 1 + self.random.below(count - 1)) % count;
        let lot = self.random.next();
        let rank = |replica: usize, compares_loads: bool| {
            let verdict = self.nodes[node].verdicts.get(NAMES[replica]);
            let verdict = verdict.filter(|one| compares_loads || one.symptom != Symptom::Hasty);
            let load = if self.ignores_load { 0 } else { self.open[replica] };
            (verdict.is_some_and(|one| !one.share.admits(lot)), load)
        };
        let best = if rank(second, true) < rank(first, true) { second } else { first };
        let (is_avoided, _) = rank(best, true);
        if !is_avoided {
            return best;
        }
        (0..count).min_by_key(|replica| rank(*replica, false)).unwrap_or(best)
    }

    /// Returns whether the client is served.
    fn send(&mut self, node: usize, replica: usize, client: u32, fate: Fate) -> bool {
        let outcomes = &mut self.nodes[node].outcomes[replica];
        outcomes.opened += u64::from(self.scene.source == Source::Connections);
        outcomes.retransmitted += u64::from(matches!(fate, Fate::Retransmit(_)));
        outcomes.record_request(client);
        let took = match fate {
            Fate::Work(time) => self.work(replica, time),
            Fate::Retransmit(time) => 0.2 + self.work(replica, time),
            Fate::Wait(time) | Fate::HiddenError(time) | Fate::HangUp(time) => time,
            Fate::Reset => 0.001,
            Fate::Ignore => f64::INFINITY,
        };
        let ending = match fate {
            Fate::Reset => Ending::Reset,
            Fate::HangUp(time) if time < MIN_PATIENCE => Ending::Cancelled,
            Fate::HangUp(_) => Ending::Abandoned,
            _ if took <= self.scene.patience => Ending::Answer(took),
            _ if self.scene.source == Source::Datagrams => Ending::Cancelled,
            _ => Ending::Abandoned,
        };
        let is_served =
            matches!(ending, Ending::Answer(_)) && !matches!(fate, Fate::HiddenError(_));
        self.open[replica] += 1;
        let time = (self.now + took.min(self.scene.patience)) * 1e6;
        self.ends.insert((time as u64, self.random.next()), End { node, replica, client, ending });
        is_served
    }

    /// The time until a request is done. Its replica works on it even if the client leaves.
    fn work(&mut self, replica: usize, time: f64) -> f64 {
        let workers = self.workers[replica].iter_mut();
        let free = workers.min_by(|a, b| a.total_cmp(b)).expect("a replica has workers");
        *free = free.max(self.now) + time;
        *free - self.now
    }

    fn finish_until(&mut self, time: f64) {
        while let Some(next) = self.ends.first_entry().filter(|e| e.key().0 <= (time * 1e6) as u64)
        {
            let End { node, replica, client, ending } = next.remove();
            self.open[replica] -= 1;
            let outcomes = &mut self.nodes[node].outcomes[replica];
            match ending {
                Ending::Answer(took) => {
                    outcomes.record_answer(client, Duration::from_secs_f64(took))
                }
                Ending::Reset => outcomes.record_failure(client),
                Ending::Abandoned => outcomes.abandoned += 1,
                Ending::Cancelled => {}
            }
        }
    }

    fn round(&mut self, tally: &mut Tally) {
        let now = ROUND * self.rounds;
        self.rounds += 1;
        self.finish_until(now.as_secs_f64());
        let channel = Channel { port: 80, source: self.scene.source };
        let tasks = NAMES.into_iter().take(self.scene.replicas).collect();
        let lineup = Lineup { tasks, ..Lineup::default() };
        for node in &mut self.nodes {
            for (task, outcomes) in NAMES.into_iter().zip(std::mem::take(&mut node.outcomes)) {
                node.judge.handle_outcomes(SERVICE, task, channel, &outcomes, now);
            }
            node.judge.handle_round(|_| Some(lineup.clone()), now);
            node.verdicts = node.judge.verdicts();
            let avoided = node.verdicts.iter().filter(|(_, one)| one.symptom != Symptom::Hasty);
            tally.avoided.extend(avoided.map(|(task, one)| (task.clone(), one.symptom)));
            for trouble in node.judge.troubles() {
                if !tally.troubles.contains(&trouble.kind) {
                    tally.troubles.push(trouble.kind);
                }
            }
        }
    }
}
