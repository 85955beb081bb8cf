//! Judges the records of one trial. All functions here are pure.

use shoal_tests::probes::{Answer, Kind, Record, Stream, TICK, TIMEOUT};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

/// The longest outage of a stream for which a way around the fault exists.
pub(crate) const OUTAGE_LIMIT: Duration = Duration::from_secs(3);
/// No probe may fail later than this after the fault's end.
pub(crate) const HEALING_LIMIT: Duration = Duration::from_secs(5);
/// A cluster has healed if all streams have worked for this time.
pub(crate) const CLEAN: Duration = Duration::from_secs(8);
/// Failures of one stream that are at most this far apart are one outage.
const JOINED: Duration = Duration::from_secs(2);
/// A longer round of a prober shows that the machine lacks CPU time.
const STALL: Duration = Duration::from_millis(1_200);
/// A fault begins only after all streams have worked for this time, with this many probes.
const CALM: Duration = Duration::from_secs(3);
const CALM_PROBES: usize = 8;

/// Streams that no system could keep alive while a fault stands.
#[derive(Clone, Copy)]
pub(crate) enum NoWay {
    /// One kind at one node.
    At(Kind, u8),
    /// One kind at all nodes.
    Everywhere(Kind),
    /// All kinds at one node.
    AllAt(u8),
}

impl NoWay {
    fn covers(self, stream: Stream) -> bool {
        match self {
            Self::At(kind, node) => stream == Stream { kind, node },
            Self::Everywhere(kind) => stream.kind == kind,
            Self::AllAt(node) => stream.node == node,
        }
    }
}

/// What the judge knows besides the records.
pub(crate) struct Facts<'a> {
    /// When the fault was made.
    pub(crate) begin: Duration,
    /// When it was taken back. A fault that nobody takes back ends as soon as it is made.
    pub(crate) end: Duration,
    /// When the observation ended.
    pub(crate) stop: Duration,
    /// The streams that must have records.
    pub(crate) streams: &'a BTreeSet<Stream>,
    pub(crate) no_way: &'a [NoWay],
}

/// The failures of one kind of probe.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Outage {
    pub(crate) kind: Kind,
    /// The nodes whose streams had failures.
    pub(crate) nodes: Vec<u8>,
    /// The total outage of the worst of these streams.
    pub(crate) length: Duration,
    pub(crate) failed: usize,
    /// All judged probes of this kind, on all nodes.
    pub(crate) probes: usize,
}

#[derive(Debug)]
pub(crate) struct Judgement {
    /// While the fault stood, without the streams that had no way around it.
    pub(crate) during: Vec<Outage>,
    /// After its end, in all streams.
    pub(crate) after: Vec<Outage>,
    /// The time from the end to the last failure. `None` if probes still fail, or a stream has ended.
    pub(crate) healed_after: Option<Duration>,
    /// The streams without recent records.
    pub(crate) ended: Vec<Stream>,
    /// The lasting connections that broke although they had a way.
    pub(crate) broken: usize,
    /// Whether any probe failed, with or without a way.
    pub(crate) was_felt: bool,
    /// The longest round of a prober, if it shows a lack of CPU time.
    pub(crate) stall: Option<Duration>,
}

impl Judgement {
    pub(crate) fn is_within_limits(&self) -> bool {
        self.healed_after.is_some_and(|time| time <= HEALING_LIMIT)
            && self.during.iter().all(|outage| outage.length <= OUTAGE_LIMIT)
    }
}

pub(crate) fn judge(records: &[Record], facts: &Facts<'_>) -> Judgement {
    // The fault can also hit a probe that began just before it.
    let since = facts.begin.saturating_sub(TICK);
    let all = Vec::from_iter(records.iter().filter(|record| record.start >= since));
    let mut judged = all.clone();
    judged.retain(|record| !facts.no_way.iter().any(|no_way| no_way.covers(record.stream)));

    // A connection ends with its task, as in an update. That is no outage if the next one opens at once.
    let failures = all.iter().filter(|record| matches!(record.answer, Answer::Failed(_)));
    let last = failures.map(|record| record.start + TICK).fold(facts.end, Duration::max);
    let clean_since = facts.stop.saturating_sub(CLEAN);
    let recent = all.iter().filter(|record| record.start > clean_since);
    let running = BTreeSet::from_iter(recent.map(|record| record.stream));
    let ended = Vec::from_iter(facts.streams.difference(&running).copied());
    let has_healed = ended.is_empty() && last < clean_since;

    let rounds = judged.iter().filter(|record| record.stream.kind == Kind::Machine);
    Judgement {
        during: outages(&judged, since..facts.end),
        after: outages(&all, facts.end..facts.stop),
        healed_after: has_healed.then(|| last - facts.end),
        ended,
        broken: judged.iter().filter(|record| record.answer == Answer::Broken).count(),
        was_felt: all.iter().any(|record| record.has_failed()),
        stall: rounds.map(|record| record.took).max().filter(|longest| *longest > STALL),
    }
}

/// Returns the streams that do not work steadily enough for a fault to begin.
pub(crate) fn unsteady(
    records: &[Record],
    streams: &BTreeSet<Stream>,
    now: Duration,
) -> Vec<Stream> {
    let since = now.saturating_sub(CALM + TIMEOUT);
    let recent = Vec::from_iter(records.iter().filter(|record| record.start >= since));
    let is_steady = |stream: Stream| {
        let own = Vec::from_iter(recent.iter().filter(|record| record.stream == stream));
        let newest = own.iter().max_by_key(|record| record.start);
        own.len() >= CALM_PROBES
            && !own.iter().any(|record| record.has_failed())
            && newest.is_some_and(|record| record.answer == Answer::Right)
    };
    streams.iter().copied().filter(|stream| !is_steady(*stream)).collect()
}

fn outages(records: &[&Record], period: Range<Duration>) -> Vec<Outage> {
    let mut by_kind: BTreeMap<Kind, Vec<&Record>> = BTreeMap::new();
    for record in records.iter().filter(|record| period.contains(&record.start)) {
        by_kind.entry(record.stream.kind).or_default().push(record);
    }
    by_kind.into_iter().filter_map(|(kind, records)| outage(kind, &records)).collect()
}

fn outage(kind: Kind, records: &[&Record]) -> Option<Outage> {
    let mut by_node: BTreeMap<u8, Vec<Duration>> = BTreeMap::new();
    for record in records.iter().filter(|record| record.has_failed()) {
        by_node.entry(record.stream.node).or_default().push(record.start);
    }
    Some(Outage {
        kind,
        nodes: by_node.keys().copied().collect(),
        failed: by_node.values().map(Vec::len).sum(),
        length: by_node.into_values().map(length).max()?,
        probes: records.len(),
    })
}

/// Adds up the outages of one stream, from the times at which its failed probes began.
fn length(mut starts: Vec<Duration>) -> Duration {
    // Probes are logged when they end, which is not the order in which they began.
    starts.sort();
    let gaps = starts.windows(2).map(|pair| pair[1] - pair[0]);
    TICK + gaps.map(|gap| if gap <= JOINED { gap } else { TICK }).sum::<Duration>()
}

#[cfg(test)]
mod tests;
