//! The judgement of one service: evidence from each of its channels, and one verdict for each task.
use crate::{
    Channel, Lineup, Outcomes, Source, Symptom, TroubleKind, Verdict,
    channel::{Comparison, History},
    kept::KeptConnections,
    overload::Overload,
    pooled,
    sentence::{Evidence, Past, Sentence, Sign},
};
use std::{collections::BTreeMap, time::Duration};

/// Ports of one service that are judged. Further ones wait until another is unused.
const MAX_CHANNELS: usize = 32;
/// An unused channel keeps its usual response time for this long.
const CHANNEL_MEMORY: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(crate) struct ServiceJudge {
    channels: BTreeMap<Channel, ChannelState>,
    sentences: BTreeMap<String, Sentence>,
    kept: KeptConnections,
}

#[derive(Debug, Default)]
struct ChannelState {
    history: History,
    overload: Overload,
    used: Duration,
}

impl ServiceJudge {
    pub(crate) fn record(&mut self, task: &str, channel: Channel, new: &Outcomes, now: Duration) {
        self.kept.handle_outcomes(task, new);
        if self.channels.len() >= MAX_CHANNELS && !self.channels.contains_key(&channel) {
            // A port that has never responded makes room, so that a scan displaces nothing.
            let mut all = self.channels.iter();
            let Some((&mute, _)) = all.find(|(_, state)| state.history.usual().is_none()) else {
                return;
            };
            self.channels.remove(&mute);
        }
        let state = self.channels.entry(channel).or_default();
        state.history.record(task, new, now);
        state.used = now;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.sentences.is_empty()
    }

    pub(crate) fn decide(&mut self, service: &str, lineup: &Lineup<'_>, now: Duration) {
        let serves = |task: &str| lineup.tasks.contains(task);
        self.channels.retain(|_, state| now < state.used + CHANNEL_MEMORY);
        self.channels.values_mut().for_each(|state| state.history.expire(serves, now));
        self.sentences.retain(|task, sentence| serves(task) && !sentence.is_over(now));
        let is_peer = |task: &str| self.sentences.get(task).and_then(Sentence::verdict).is_none();
        let channels = self.channels.iter();
        let comparisons: BTreeMap<Channel, Comparison<'_>> = channels
            .map(|(channel, state)| (*channel, state.history.compare(channel.source, is_peer, now)))
            .collect();
        let forgotten = judge_tasks(&mut self.sentences, &comparisons, service, lineup, now);
        let typical = Vec::from_iter(comparisons.values().map(Comparison::typical));
        // Otherwise tasks that fail fast, or a long queue, would become the standard.
        let has_verdicts = self.verdicts().next().is_some();
        for ((channel, state), typical) in self.channels.iter_mut().zip(typical) {
            forgotten.iter().for_each(|task| state.history.forget(task));
            let is_ordinary = !has_verdicts && state.overload.since().is_none();
            state.history.follow(typical.filter(|_| is_ordinary), now);
            if let Some(usual) = state.history.usual()
                && channel.source != Source::Datagrams
            {
                state.overload.handle_round(&Vec::from_iter(state.history.recent(now)), usual, now);
            }
        }
        self.kept.handle_round(&lineup.tasks, now);
        if lineup.is_sticky || lineup.prefers_some {
            self.kept = KeptConnections::default();
        }
    }

    pub(crate) fn verdicts(&self) -> impl Iterator<Item = (&str, Verdict)> {
        let all = self.sentences.iter();
        all.filter_map(|(task, sentence)| Some((task.as_str(), sentence.verdict()?)))
    }

    /// What deserves a finding, and since when.
    pub(crate) fn troubles(&self) -> Vec<(TroubleKind, Duration)> {
        let avoided = self.sentences.iter().filter_map(|(task, sentence)| {
            let symptom = sentence.verdict()?.symptom;
            Some((TroubleKind::Avoided { task: task.clone(), symptom }, sentence.lasting_since()?))
        });
        let overloaded = self.channels.iter().filter_map(|(channel, state)| {
            Some((TroubleKind::Overloaded { channel: *channel }, state.overload.since()?))
        });
        let mut all = Vec::from_iter(avoided.chain(overloaded));
        let tasks = Vec::from_iter(self.kept.idle().iter().cloned());
        if !tasks.is_empty() {
            all.push((TroubleKind::Idle { tasks }, self.kept.since()));
        }
        all
    }
}

/// Updates the sentence of each task. Returns the tasks whose history no longer counts.
fn judge_tasks<'a>(
    sentences: &mut BTreeMap<String, Sentence>,
    comparisons: &BTreeMap<Channel, Comparison<'_>>,
    service: &str,
    lineup: &Lineup<'a>,
    now: Duration,
) -> Vec<&'a str> {
    let mut forgotten = Vec::new();
    let mut avoided = sentences.values().filter(|sentence| sentence.is_avoided()).count();
    for &task in &lineup.tasks {
        let before = sentences.get(task).copied();
        let was_avoided = before.is_some_and(|sentence| sentence.is_avoided());
        let verdict = before.and_then(|sentence| sentence.verdict());
        let signs = comparisons.iter().filter_map(|(channel, comparison)| {
            Some(Sign { symptom: comparison.symptom(task, verdict)?, channel: *channel })
        });
        let signs = signs.chain(pooled::signs(comparisons, task, verdict));
        let sign = signs.filter(|sign| may_judge(sign.symptom, was_avoided, avoided, lineup)).min();
        let Some(mut sentence) = before.or(sign.map(|sign| Sentence::new(sign, now))) else {
            continue;
        };
        let Sign { symptom, channel } = sign.unwrap_or(sentence.sign());
        let comparison = comparisons.get(&channel);
        let is_common = sign.is_none()
            && comparison.is_some_and(|one| one.is_common(symptom, sentence.is_first()));
        if was_avoided && (is_common || avoided >= lineup.tasks.len()) {
            sentence.lift(now);
            forgotten.push(task);
        } else {
            let answers = comparison.map_or(0, |one| one.answers(task));
            let patience = comparison.map_or(Duration::ZERO, Comparison::patience);
            if sentence.handle_round(Evidence { sign, answers, patience }, now) == Past::Forget {
                forgotten.push(task);
            }
        }
        avoided = avoided + usize::from(sentence.is_avoided()) - usize::from(was_avoided);
        if sentence.verdict() != verdict {
            let verdict = sentence.verdict();
            tracing::debug!(task, service, reason = ?sign, ?verdict, "changed a task's share");
        }
        sentences.insert(task.to_owned(), sentence);
    }
    forgotten
}

/// Whether a symptom may lead to a verdict while so many tasks are avoided.
fn may_judge(symptom: Symptom, was_avoided: bool, avoided: usize, lineup: &Lineup<'_>) -> bool {
    let others = avoided - usize::from(was_avoided);
    match symptom {
        // Their clients were promised their tasks, and may well have different workloads.
        Symptom::Slow | Symptom::Hasty if lineup.is_sticky => false,
        Symptom::Hasty => true,
        // A silent task adds no capacity.
        Symptom::Silent => others + 1 < lineup.tasks.len(),
        Symptom::Failing | Symptom::Lossy | Symptom::Slow => others < lineup.tasks.len() / 2,
    }
}
