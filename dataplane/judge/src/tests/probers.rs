//! The traffic of the fault matrix in simulated time: three nodes probe a service of three tasks,
//! five times a second through each frontend. Outages are counted as the matrix counts them.
use super::world::{NODES, Random};
use crate::{Channel, Judge, Lineup, Outcomes, ROUND, Share, Source, Symptom, Verdicts};
use std::{collections::BTreeMap, time::Duration};

const SERVICE: &str = "web";
const TASKS: [&str; 3] = ["a", "b", "c"];
const TICK: Duration = Duration::from_millis(200);
/// Failures of one stream that are at most this far apart are one outage.
const JOINED: Duration = Duration::from_secs(2);
const RESPONSE_TIME: Duration = Duration::from_millis(1);
/// A client repeats a SYN after this time (RFC 6298, 2.1). A probe waits as long for a datagram.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
/// Linux repeats a request after this time (`TCP_RTO_MIN`).
const LATER_TIMEOUT: Duration = Duration::from_millis(200);
/// The programs avoid a port for this long if it does not answer a SYN.
const EJECTION: Duration = Duration::from_secs(2);
/// A VIP prefers the task with fewer connections in total, if it is at most this far behind.
const MAX_CATCH_UP: u32 = 32;
/// After so many failures of a task, a proxy passes most of that task's turns to others by itself.
const PROXY_FAILURES: u32 = 2;
const PROXY_KEPT_TURNS: f64 = 0.1;

/// What happens to one probe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Answer,
    /// The task resets the connection. It still answers datagrams.
    Reset,
    /// The SYN or the datagram is lost.
    FirstLost,
    /// The segment with the request is lost. A datagram has none.
    RequestLost,
}

/// One probe, as far as its fate may depend on it.
#[derive(Clone, Copy)]
pub(super) struct Probe {
    pub(super) node: usize,
    pub(super) task: usize,
    pub(super) source: Source,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Vip,
    /// Like `Vip`, in every second tick.
    Big,
    Udp,
    Port,
    Mesh,
    Route,
}

/// What has happened in some period.
#[derive(Default)]
pub(super) struct Record {
    /// When probes have failed, by node and kind.
    failures: BTreeMap<(usize, Kind), Vec<Duration>>,
    /// How often a task has lost its full share on some node.
    pub(super) verdicts: u32,
}

pub(super) struct Probers {
    random: Random,
    nodes: [Node; NODES],
    ticks: u32,
}

#[derive(Default)]
struct Node {
    judge: Judge,
    verdicts: Verdicts,
    next_round: Duration,
    tasks: [Task; TASKS.len()],
    /// Outcomes that the judge has not seen yet.
    events: Vec<Event>,
}

/// What a node knows of a task without the judge.
#[derive(Default)]
struct Task {
    connections: u32,
    /// When each connection that waits for a lost packet ends.
    waiting: Vec<Duration>,
    ejection: std::ops::Range<Duration>,
    /// Failures by the kind of probe, which stands for its proxy.
    failures: BTreeMap<Kind, u32>,
}

struct Event {
    time: Duration,
    task: usize,
    channel: Channel,
    outcomes: Outcomes,
}

impl Kind {
    const ALL: [Kind; 6] = [Kind::Vip, Kind::Big, Kind::Udp, Kind::Port, Kind::Mesh, Kind::Route];

    fn channel(self) -> Channel {
        match self {
            Kind::Vip | Kind::Big | Kind::Port => Channel { port: 80, source: Source::Connections },
            Kind::Udp => Channel { port: 7, source: Source::Datagrams },
            Kind::Mesh => Channel { port: 81, source: Source::Requests },
            Kind::Route => Channel { port: 80, source: Source::Requests },
        }
    }

    /// The hash of the node's container, or of the outside host.
    fn client(self) -> u32 {
        if matches!(self, Kind::Port | Kind::Route) { 2 } else { 4 }
    }
}

impl Record {
    /// The sum of the outages of the worst stream.
    pub(super) fn outage(&self) -> Duration {
        let of_stream = |times: &Vec<Duration>| {
            let gaps = times.array_windows().map(|[earlier, later]| *later - *earlier);
            TICK + gaps.map(|gap| if gap <= JOINED { gap } else { TICK }).sum::<Duration>()
        };
        self.failures.values().map(of_stream).max().unwrap_or(Duration::ZERO)
    }
}

impl Probers {
    pub(super) fn new(seed: u64) -> Probers {
        let mut random = Random(seed);
        let node = |_| Node { next_round: ROUND.mul_f64(random.unit()), ..Node::default() };
        Probers { nodes: std::array::from_fn(node), random, ticks: 0 }
    }

    /// Whether every node gives every task its full share.
    pub(super) fn avoid_none(&self) -> bool {
        self.nodes.iter().all(|node| (0..TASKS.len()).all(|task| node.share(task) == Share::FULL))
    }

    pub(super) fn run(
        &mut self,
        time: Duration,
        mut fate: impl FnMut(Probe, &mut Random) -> Fate,
    ) -> Record {
        let mut record = Record::default();
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.ticks += 1;
            let now = TICK * self.ticks;
            for node in &mut self.nodes {
                record.verdicts += node.judge_until(now);
            }
            let streams = (0..NODES).flat_map(|node| Kind::ALL.map(|kind| (node, kind)));
            let is_due = |kind| kind != Kind::Big || self.ticks.is_multiple_of(2);
            let mut due = Vec::from_iter(streams.filter(|(_, kind)| is_due(*kind)));
            while !due.is_empty() {
                let (node, kind) = due.swap_remove(self.random.below(due.len()));
                let task = self.nodes[node].choose(kind, &mut self.random, now);
                let probe = Probe { node, task, source: kind.channel().source };
                let fate = fate(probe, &mut self.random);
                if !self.nodes[node].send(kind, task, fate, now) {
                    record.failures.entry((node, kind)).or_default().push(now);
                }
            }
        }
        record
    }
}

impl Node {
    fn share(&self, task: usize) -> Share {
        let verdict = self.verdicts.get(TASKS[task]).filter(|one| one.symptom != Symptom::Hasty);
        verdict.map_or(Share::FULL, |verdict| verdict.share)
    }

    /// Runs the rounds that are due. Returns how often a task has lost its full share.
    fn judge_until(&mut self, now: Duration) -> u32 {
        let lineup = Lineup { tasks: TASKS.into(), ..Lineup::default() };
        let mut verdicts = 0;
        while self.next_round <= now {
            let round = self.next_round;
            self.next_round += ROUND;
            for event in self.events.extract_if(.., |event| event.time <= round) {
                let task = TASKS[event.task];
                self.judge.handle_outcomes(SERVICE, task, event.channel, &event.outcomes, round);
            }
            self.judge.handle_round(|_| Some(lineup.clone()), round);
            let before: [Share; TASKS.len()] = std::array::from_fn(|task| self.share(task));
            self.verdicts = self.judge.verdicts();
            for (task, share) in before.into_iter().enumerate() {
                verdicts += u32::from(share == Share::FULL && self.share(task) < share);
            }
        }
        verdicts
    }

    fn choose(&self, kind: Kind, random: &mut Random, now: Duration) -> usize {
        let first = random.below(TASKS.len());
        let second = (first + 1 + random.below(TASKS.len() - 1)) % TASKS.len();
        let lot = random.below(Share::FULL.0.into()) as u64;
        let source = kind.channel().source;
        let is_avoided = |task: usize| {
            let is_ejected = self.tasks[task].ejection.contains(&now);
            !self.share(task).admits(lot) || source == Source::Connections && is_ejected
        };
        let load = |task: usize| self.tasks[task].waiting.iter().filter(|end| now < **end).count();
        let prefers_second = match kind {
            Kind::Vip | Kind::Big | Kind::Udp => {
                let lead =
                    self.tasks[first].connections.checked_sub(self.tasks[second].connections);
                let is_behind = lead.is_some_and(|lead| (1..=MAX_CATCH_UP).contains(&lead));
                load(second) < load(first) || load(second) == load(first) && is_behind
            }
            Kind::Port => load(first) >= 2 && load(second) < load(first),
            Kind::Mesh | Kind::Route => {
                let failures = self.tasks[first].failures.get(&kind);
                failures >= Some(&PROXY_FAILURES) && random.unit() >= PROXY_KEPT_TURNS
            }
        };
        if is_avoided(first) || prefers_second && !is_avoided(second) { second } else { first }
    }

    /// Returns whether the probe succeeds.
    fn send(&mut self, kind: Kind, task: usize, fate: Fate, now: Duration) -> bool {
        let channel = kind.channel();
        let client = kind.client();
        let state = &mut self.tasks[task];
        let mut start = Outcomes::default();
        let mut end = Outcomes::default();
        let mut took = RESPONSE_TIME;
        let mut is_served = true;
        state.connections += u32::from(channel.source != Source::Requests);
        start.opened = u64::from(channel.source == Source::Connections);
        if (channel.source, fate) != (Source::Connections, Fate::FirstLost) {
            start.record_request(client);
        }
        match (channel.source, fate) {
            (Source::Datagrams, Fate::FirstLost) => {
                took = FIRST_TIMEOUT;
                is_served = false;
            }
            (Source::Connections, Fate::FirstLost) => {
                // The programs move the connection to another task.
                took = FIRST_TIMEOUT;
                end.retransmitted = 1;
                state.ejection = now + took..now + took + EJECTION;
            }
            (Source::Connections, Fate::RequestLost) => {
                took = LATER_TIMEOUT;
                end.retransmitted = 1;
                end.record_answer(client, took);
            }
            (Source::Connections, Fate::Reset) => {
                end.record_failure(client);
                is_served = false;
            }
            (Source::Requests, Fate::Reset) => {
                // From the second failure on, the proxy sends the request to another task.
                let failures = state.failures.entry(kind).or_default();
                *failures += 1;
                end.record_failure(client);
                is_served = *failures > 1;
            }
            _ => end.record_answer(client, took),
        }
        if took > RESPONSE_TIME {
            state.waiting.push(now + took);
        }
        self.events.push(Event { time: now, task, channel, outcomes: start });
        self.events.push(Event { time: now + took, task, channel, outcomes: end });
        is_served
    }
}
