//! Compares the tasks of a service at one port, where their traffic is alike.
//!
//! Each symptom is a share of bad events. A task shows the symptom if its share in a recent window
//! exceeds that of its peers by so much that chance cannot explain it. A service whose requests are
//! often slow, cancelled or unanswered therefore needs more evidence, and needs no settings.
use crate::{
    Clients, Outcomes, ROUND, Symptom, Verdict,
    contrast::{Contrast, min_excess},
    odds::Ratio,
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// The windows, milliseconds. Short ones find a sudden failure, and long ones work with little
/// traffic. The last one is the whole history.
const WINDOWS: [u64; 10] = [500, 750, 1_000, 1_500, 2_000, 3_000, 4_000, 8_000, 16_000, 60_000];
pub(crate) const WHOLE: usize = WINDOWS.len() - 1;
/// The window that stands for the present.
const RECENT: usize = 6;
/// Rounds with traffic that are kept for a task. Older ones are dropped.
const MAX_ROUNDS: usize = 64;
/// A request is overdue after four usual response times, but not before this time.
const MIN_OVERDUE: Duration = Duration::from_millis(500);
/// A response is slow after two usual response times, but not before this time.
const MIN_SLOW: Duration = Duration::from_millis(30);
/// Where responses usually take less, no task counts as hasty.
const MIN_USUAL_FOR_HASTE: Duration = Duration::from_millis(2);
/// The usual response time follows a change within about this time.
const USUAL_LAG: Duration = Duration::from_secs(30);
/// With this share of bad events, the peers are as bad as any task can be.
const COMMON_SHARE: f64 = 0.8;
/// A median of fewer responses is ignored.
const MIN_ANSWERS: u64 = 3;
/// The symptoms, the worst first.
const SYMPTOMS: [Symptom; 5] =
    [Symptom::Silent, Symptom::Failing, Symptom::Lossy, Symptom::Slow, Symptom::Hasty];

/// Traffic whose outcomes can be compared.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Channel {
    /// The tasks' port.
    pub port: u16,
    /// What is counted.
    pub source: Source,
}

/// What a [`Channel`] counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    /// TCP connections through a VIP or a published port.
    Connections,
    /// UDP flows through them.
    Datagrams,
    /// Requests through a proxy.
    Requests,
}

/// The recent outcomes of one channel.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// By task, the oldest round first.
    tasks: BTreeMap<String, VecDeque<Round>>,
    /// The typical task's median response time, over a longer time.
    usual: Option<Duration>,
    usual_updated: Duration,
    /// Since when several tasks have had a part in it. The first to respond may be one that fails
    /// fast.
    usual_shared: Option<Duration>,
}

#[derive(Debug)]
struct Round {
    /// Its end.
    time: Duration,
    outcomes: Outcomes,
}

/// The present median response time of the typical task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Typical {
    median: Duration,
    /// Whether it was chosen from several tasks.
    is_shared: bool,
}

/// A channel's history, summed up for one decision.
pub(crate) struct Comparison<'a> {
    source: Source,
    tasks: BTreeMap<&'a str, Sums>,
    /// For each symptom and window, the sum of the peers.
    totals: [[Ratio; WINDOWS.len()]; SYMPTOMS.len()],
    /// For each window, the responses of the average peer.
    mean_answers: [u64; WINDOWS.len()],
    /// How many peers have answered each client last.
    answered_clients: BTreeMap<u32, usize>,
    limits: Limits,
    /// Whether most tasks have become much slower. Their queues then differ by chance.
    is_crowded: bool,
}

/// A task's outcomes in each window.
struct Sums {
    windows: [Outcomes; WINDOWS.len()],
    /// Those of its requests that have had their time to be answered.
    due: [Due; WINDOWS.len()],
    /// Its younger requests that are still open. They say nothing yet.
    in_flight: u64,
    /// The shortest window with all of its rounds. A longer one would compare them with a time in
    /// which only the peers were observed.
    span: usize,
    /// Whether others are compared with it: it has no verdict.
    is_peer: bool,
}

#[derive(Clone, Copy, Default)]
struct Due {
    requests: u64,
    clients: Clients,
}

/// Response times that set a task apart.
#[derive(Clone, Copy)]
struct Limits {
    usual: Duration,
    /// The last class that is not overdue, the last that is not slow, and the last that is hasty.
    in_time: usize,
    not_slow: usize,
    hasty: usize,
}

impl History {
    pub(crate) fn record(&mut self, task: &str, outcomes: &Outcomes, now: Duration) {
        let rounds = self.tasks.entry(task.to_owned()).or_default();
        match rounds.back_mut() {
            Some(last) if last.time == now => last.outcomes.add(outcomes),
            _ => rounds.push_back(Round { time: now, outcomes: *outcomes }),
        }
        if rounds.len() > MAX_ROUNDS {
            rounds.pop_front();
        }
    }

    /// Drops old rounds, and the tasks that no longer serve.
    pub(crate) fn expire(&mut self, serves: impl Fn(&str) -> bool, now: Duration) {
        self.tasks.retain(|task, rounds| {
            while rounds.pop_front_if(|round| !round.is_within(WHOLE, now)).is_some() {}
            !rounds.is_empty() && serves(task)
        });
    }

    pub(crate) fn forget(&mut self, task: &str) {
        self.tasks.remove(task);
    }

    pub(crate) fn usual(&self) -> Option<Duration> {
        self.usual
    }

    /// Each task's outcomes in the last seconds.
    pub(crate) fn recent(&self, now: Duration) -> impl Iterator<Item = Outcomes> {
        self.tasks.values().map(move |rounds| {
            let mut sum = Outcomes::default();
            let recent = rounds.iter().filter(|round| round.is_within(RECENT, now));
            recent.for_each(|round| sum.add(&round.outcomes));
            sum
        })
    }

    /// Moves the usual response time towards the typical one. Without one it stays as it is.
    pub(crate) fn follow(&mut self, typical: Option<Typical>, now: Duration) {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.usual_updated, now));
        let Some(Typical { median, is_shared }) = typical else { return };
        if is_shared && self.usual_shared.is_none() {
            self.usual_shared = Some(now);
            self.usual = None;
        }
        let usual = self.usual.unwrap_or(median);
        // The first estimate rests on few responses, and is corrected sooner.
        let age = self.usual_shared.map_or(USUAL_LAG, |since| now.saturating_sub(since));
        let weight = elapsed.div_duration_f64(age.clamp(ROUND, USUAL_LAG)).min(1.0);
        self.usual = Some(usual.mul_f64(median.div_duration_f64(usual).powf(weight)));
    }

    pub(crate) fn compare(
        &self,
        source: Source,
        is_peer: impl Fn(&str) -> bool,
        now: Duration,
    ) -> Comparison<'_> {
        let sums = |(task, rounds): (&String, _)| Sums::new(rounds, is_peer(task), now);
        let mut all: Vec<Sums> = self.tasks.iter().map(sums).collect();
        // Of two tasks, the faster one sets the limits, unless the service was always slower.
        let medians = medians(all.iter(), WHOLE);
        let present = medians.get(medians.len().saturating_sub(1) / 2).copied();
        let usual = self
            .usual
            .filter(|_| self.usual_shared.is_some())
            .or(medians.get(medians.len() / 2).copied());
        let limits = Limits::new(usual.unwrap_or_default(), present.unwrap_or_default());
        let recent = self::medians(all.iter(), RECENT);
        let recent = recent.get(recent.len().saturating_sub(1) / 2);
        let is_crowded = recent.is_some_and(|median| *median > MIN_SLOW.max(4 * limits.usual));
        let mut totals = [[Ratio::default(); WINDOWS.len()]; SYMPTOMS.len()];
        let mut answered_clients = BTreeMap::new();
        for (sums, rounds) in all.iter_mut().zip(self.tasks.values()) {
            sums.count_due(rounds, limits.in_time, now);
            if sums.is_peer {
                *answered_clients.entry(sums.windows[WHOLE].answered.last).or_default() += 1;
            }
            for (symptom, totals) in SYMPTOMS.into_iter().zip(&mut totals) {
                for (window, total) in totals.iter_mut().enumerate() {
                    *total = total.plus(sums.as_peer(symptom, window, source, limits));
                }
            }
        }
        let peers = all.iter().filter(|sums| sums.is_peer);
        let count = peers.clone().count().max(1) as u64;
        let mean_answers = std::array::from_fn(|window| {
            let answers = peers.clone().map(|sums| sums.windows[window].answer_count());
            answers.fold(0, u64::saturating_add) / count
        });
        let tasks = self.tasks.keys().map(String::as_str).zip(all).collect();
        Comparison { source, tasks, totals, mean_answers, answered_clients, limits, is_crowded }
    }
}

impl Round {
    fn is_within(&self, window: usize, now: Duration) -> bool {
        now.saturating_sub(self.time) < Duration::from_millis(WINDOWS[window])
    }
}

/// The median response times of the peers in a window, in ascending order.
fn medians<'a>(all: impl Iterator<Item = &'a Sums>, window: usize) -> Vec<Duration> {
    let mut medians = Vec::from_iter(all.filter_map(|sums| sums.median_as_peer(window)));
    medians.sort_unstable();
    medians
}

impl Limits {
    fn new(usual: Duration, present: Duration) -> Limits {
        let longer = usual.max(present);
        Limits {
            usual,
            in_time: Outcomes::class_of(MIN_OVERDUE.max(4 * longer)),
            not_slow: Outcomes::class_of(MIN_SLOW.max(2 * longer)),
            hasty: Outcomes::class_of(usual / 6),
        }
    }
}

impl Sums {
    fn new(rounds: &VecDeque<Round>, is_peer: bool, now: Duration) -> Sums {
        let mut newest_first = rounds.iter().rev().peekable();
        let mut sum = Outcomes::default();
        let windows = std::array::from_fn(|window| {
            while let Some(round) = newest_first.next_if(|round| round.is_within(window, now)) {
                // The clients depend on the order.
                let later = std::mem::replace(&mut sum, round.outcomes);
                sum.add(&later);
            }
            sum
        });
        let has_all = |window: &usize| rounds.front().is_none_or(|old| old.is_within(*window, now));
        let span = (0..WHOLE).find(has_all).unwrap_or(WHOLE);
        Sums { windows, due: Default::default(), in_flight: 0, span, is_peer }
    }

    fn count_due(&mut self, rounds: &VecDeque<Round>, in_time: usize, now: Duration) {
        let overdue = Outcomes::bound(in_time);
        let mut young = Outcomes::default();
        for round in rounds.iter().rev().take_while(|round| now < round.time + overdue) {
            young.add(&round.outcomes);
            let ended = young.answers_within(in_time).saturating_add(young.failed);
            self.in_flight = self.in_flight.max(young.asked.saturating_sub(ended));
        }
        let mut old = rounds.iter().rev().skip_while(|round| now < round.time + overdue).peekable();
        let mut due = Due::default();
        self.due = std::array::from_fn(|window| {
            while let Some(round) = old.next_if(|round| round.is_within(window, now)) {
                due.requests = due.requests.saturating_add(round.outcomes.asked);
                due.clients.add(round.outcomes.asking);
            }
            due
        });
    }

    fn median_as_peer(&self, window: usize) -> Option<Duration> {
        let outcomes = &self.windows[window];
        outcomes.median().filter(|_| self.is_peer && outcomes.answer_count() >= MIN_ANSWERS)
    }

    /// What speaks against the task. In doubt, an event is not bad.
    fn as_suspect(&self, symptom: Symptom, window: usize, source: Source, limits: Limits) -> Ratio {
        let own = &self.windows[window];
        let answers = own.answer_count();
        let due = self.due[window].requests;
        match symptom {
            // A task that answers anybody is not silent, however many clients leave it waiting.
            Symptom::Silent if answers > 0 => Ratio::default(),
            Symptom::Silent => Ratio::new(due.saturating_sub(own.failed), due),
            Symptom::Failing => Ratio::new(own.failed, own.failed.saturating_add(answers)),
            Symptom::Lossy if source == Source::Datagrams => {
                Ratio::new(due.saturating_sub(answers), due)
            }
            Symptom::Lossy => Ratio::new(own.retransmitted, own.opened),
            Symptom::Slow => {
                // Responses to old requests, such as long polls, say nothing of the present.
                let fast = own.answers_within(limits.not_slow);
                Ratio::new(answers.min(own.asked).saturating_sub(fast), answers)
            }
            Symptom::Hasty => Ratio::new(own.answers_within(limits.hasty), answers),
        }
    }

    /// What the task shows of its service's ordinary traffic. In doubt, an event is bad.
    fn as_peer(&self, symptom: Symptom, window: usize, source: Source, limits: Limits) -> Ratio {
        if !self.is_peer {
            return Ratio::default();
        }
        let own = &self.windows[window];
        let unanswered = |class: usize| {
            let ended = own.answers_within(class).saturating_add(own.failed);
            let decided = own.asked.saturating_sub(self.in_flight);
            Ratio::new(decided.saturating_sub(ended), decided)
        };
        let is_hasty = |median: Duration| median < limits.usual / 4;
        // Beside a task that has become slower, being fast is a merit.
        let is_as_usual =
            |median: Duration| limits.usual / 2 <= median && median <= limits.usual * 2;
        match symptom {
            Symptom::Silent => unanswered(limits.in_time),
            Symptom::Lossy if source == Source::Datagrams => unanswered(limits.in_time),
            // Beside a task that fails fast, every healthy one would be slow.
            Symptom::Slow if self.median_as_peer(WHOLE).is_some_and(is_hasty) => Ratio::default(),
            Symptom::Slow => {
                let ended = own.answer_count().saturating_add(own.abandoned);
                Ratio::new(ended - own.answers_within(limits.not_slow), ended)
            }
            Symptom::Hasty if !self.median_as_peer(RECENT).is_some_and(is_as_usual) => {
                Ratio::default()
            }
            _ => self.as_suspect(symptom, window, source, limits),
        }
    }
}

fn index_of(symptom: Symptom) -> usize {
    SYMPTOMS.iter().position(|one| *one == symptom).unwrap_or(0)
}

impl Comparison<'_> {
    /// The worst symptom that a task with this verdict shows.
    pub(crate) fn symptom(&self, task: &str, verdict: Option<Verdict>) -> Option<Symptom> {
        let sums = self.tasks.get(task)?;
        let has_symptom = |&(index, symptom): &(usize, Symptom)| {
            // A task that is only hasty is as innocent of the rest as any other.
            let is_on_trial =
                verdict.is_some_and(|old| old.symptom != Symptom::Hasty || symptom == old.symptom);
            let first = match symptom {
                Symptom::Silent | Symptom::Slow if self.is_crowded => return false,
                Symptom::Hasty if self.limits.usual < MIN_USUAL_FOR_HASTE => return false,
                // Without a handshake, a slow task cannot be told from a distant one.
                Symptom::Slow if self.source == Source::Datagrams => return false,
                // Any task has a queue now and then, and its load already counts against it.
                Symptom::Slow => RECENT,
                _ => 0,
            };
            (first..=sums.span.max(first))
                .any(|window| self.shows(sums, index, window, is_on_trial))
        };
        SYMPTOMS.into_iter().enumerate().find(has_symptom).map(|(_, symptom)| symptom)
    }

    /// Whether a task shows the symptom with this index in a window.
    fn shows(&self, sums: &Sums, index: usize, window: usize, is_on_trial: bool) -> bool {
        let symptom = SYMPTOMS[index];
        self.contrast(sums, index, window).shows(symptom, is_on_trial)
            && !self.is_one_clients_doing(sums, symptom, window)
            && !(symptom == Symptom::Slow && self.does_more_than_peers(sums, window))
    }

    fn contrast(&self, sums: &Sums, index: usize, window: usize) -> Contrast {
        let symptom = SYMPTOMS[index];
        let peers = |window: usize| {
            let own = sums.as_peer(symptom, window, self.source, self.limits);
            self.totals[index][window].minus(own)
        };
        Contrast {
            own: sums.as_suspect(symptom, window, self.source, self.limits),
            meanwhile: peers(window),
            shorter: peers(window.saturating_sub(1)),
            ever: peers(WHOLE),
        }
    }

    /// The events in a window that may be added to the task's events in other channels.
    pub(crate) fn rare_events(
        &self,
        task: &str,
        symptom: Symptom,
        window: usize,
    ) -> Option<Contrast> {
        let sums = self.tasks.get(task)?;
        let window = window.min(sums.span);
        let events = self.contrast(sums, index_of(symptom), window);
        let is_relevant = match symptom {
            // Only the channels in which it is silent count, or their peers' responses would.
            Symptom::Silent => events.own.bad > 0 && !self.is_crowded,
            // A UDP flow cannot fail, so its response says nothing in the task's favour.
            Symptom::Failing => self.source != Source::Datagrams,
            Symptom::Lossy | Symptom::Slow | Symptom::Hasty => true,
        };
        // The peers' failures count wherever they are. Otherwise only the channels in which the
        // peers have been lucky would remain, and failures would seem unheard of.
        if is_relevant && symptom == Symptom::Failing && !events.is_rare_among_peers() {
            return Some(events.bad_among_peers());
        }
        // Channels without a failure count too. Otherwise a task with many ports would be judged by
        // the few at which it has just had bad luck.
        let is_blameless = symptom == Symptom::Failing && events.own.bad == 0;
        let counts = is_relevant
            && events.is_rare_among_peers()
            && (is_blameless || !self.is_one_clients_doing(sums, symptom, window));
        counts.then_some(events)
    }

    /// A task that gets more than its share is slow because of that, and is not sick.
    fn does_more_than_peers(&self, sums: &Sums, window: usize) -> bool {
        let mut windows = sums.windows.iter().zip(self.mean_answers).skip(window);
        windows.any(|(own, mean)| own.answer_count() > mean)
    }

    /// Whether only one client has this experience, and no other task is known to serve it better.
    fn is_one_clients_doing(&self, sums: &Sums, symptom: Symptom, window: usize) -> bool {
        let own = &sums.windows[window];
        let Clients { last, are_several } = match symptom {
            Symptom::Lossy if self.source != Source::Datagrams => return false,
            Symptom::Silent | Symptom::Lossy => sums.due[window].clients,
            Symptom::Failing => own.failing,
            Symptom::Slow | Symptom::Hasty => own.answered,
        };
        let by_itself = usize::from(sums.is_peer && sums.windows[WHOLE].answered.last == last);
        let served_by = self.answered_clients.get(&last).copied().unwrap_or(0);
        !are_several && served_by <= by_itself
    }

    /// Whether the tasks without a verdict have come to show a symptom, too. A task that is judged
    /// for the first time may only have been the first to show it, so less is enough then.
    pub(crate) fn is_common(&self, symptom: Symptom, is_first_verdict: bool) -> bool {
        let least = if is_first_verdict { min_excess(symptom) } else { COMMON_SHARE };
        let mut recent = self.totals[index_of(symptom)].iter().take(RECENT + 1);
        recent.any(|peers| peers.bad >= 2 * MIN_ANSWERS && peers.share() > least)
    }

    /// A task's responses since its history was last forgotten.
    pub(crate) fn answers(&self, task: &str) -> u64 {
        self.tasks.get(task).map_or(0, |sums| sums.windows[WHOLE].answer_count())
    }

    /// The time after which a request is overdue.
    pub(crate) fn patience(&self) -> Duration {
        Outcomes::bound(self.limits.in_time)
    }

    /// Of two peers, the slower one is typical.
    pub(crate) fn typical(&self) -> Option<Typical> {
        let recent = medians(self.tasks.values(), RECENT);
        let medians = if recent.len() > 1 { recent } else { medians(self.tasks.values(), WHOLE) };
        let median = *medians.get(medians.len() / 2)?;
        Some(Typical { median, is_shared: medians.len() > 1 })
    }
}
