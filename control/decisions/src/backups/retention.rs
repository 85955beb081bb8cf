//! Which snapshots are removed. `restic forget` cannot decide that: it knows neither the sets, nor
//! the images that a state needs.
use super::{
    Series,
    sets::{Sets, owner},
};
use jiff::tz::TimeZone;
use shoal_model::{
    State, Timestamp,
    backups::{HISTORIES, History, IMAGE_PREFIX, STATE, Stored},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Younger snapshots always stay, so a backup after an accident does not replace that day's good one.
const RECENT: Duration = Duration::from_secs(2 * 86_400);
/// Each period, with a time format that is equal within it.
const PERIODS: [(&str, &str); 6] = [
    ("last", "%F %T%.f"),
    ("hourly", "%F %H"),
    ("daily", "%F"),
    ("weekly", "%G %V"),
    ("monthly", "%Y %m"),
    ("yearly", "%Y"),
];

/// Keeps the newest snapshot of each of the last `count` periods that have one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rule {
    format: &'static str,
    count: usize,
}

pub(super) fn retention(text: &str) -> Result<Vec<Rule>, String> {
    let text = shoal_labels::word(text);
    let rules = text.split(',').map(str::trim).filter(|rule| !rule.is_empty() && text != "all");
    rules.map(Rule::parse).collect::<Option<_>>().ok_or_else(|| {
        let periods = PERIODS.map(|(name, _)| name).join(", ");
        format!("expected all, or counts such as daily=7,weekly=4 of: {periods}")
    })
}

impl Rule {
    fn parse(text: &str) -> Option<Rule> {
        let (period, count) = text.split_once('=')?;
        let (_, format) = PERIODS.into_iter().find(|(name, _)| *name == period.trim())?;
        let count = count.trim().parse::<u16>().ok()?.into();
        (count > 0).then_some(Rule { format, count })
    }

    /// `times` are in the order in which the snapshots were made.
    fn kept(self, times: &[Timestamp]) -> Vec<Timestamp> {
        let mut periods = BTreeSet::new();
        let mut kept = Vec::from_iter(times.iter().rev().copied());
        kept.retain(|time| {
            let time = jiff::Timestamp::from_nanosecond(time.0.into()).unwrap_or_default();
            periods.insert(TimeZone::UTC.to_datetime(time).strftime(self.format).to_string())
        });
        // As in restic, the oldest one stays while the count is not used up.
        kept.extend(times.first());
        kept.truncate(self.count);
        kept
    }
}

/// Whether the newest snapshots may be damaged or lack the data.
pub(super) fn is_in_doubt(history: &History) -> bool {
    history.test.failures > 0
        || history.test.succeeded.is_none()
        || history.shrunk_from.is_some_and(|size| size > 0)
}

/// The ids of this cluster's snapshots that the series' service no longer needs, or for the state,
/// of states and images. A set stays whole as long as one of its series keeps it.
pub fn expired(
    state: &State,
    series: &Series,
    all: &[Stored],
    cluster: &str,
    now: Timestamp,
) -> Vec<String> {
    let ours = || all.iter().filter(|one| one.snapshot.cluster == cluster);
    let own = || ours().filter(|one| owner(&one.snapshot.series) == owner(&series.name));
    let sets = Sets::of(all);
    // Sets that broke off are counted separately, so that they displace no complete one.
    let mut groups: BTreeMap<_, Vec<Timestamp>> = BTreeMap::new();
    // Snapshots from the future stay, but must not use up a count.
    let mut dated = Vec::from_iter(own().filter(|stored| !stored.snapshot.time.is_far_after(now)));
    dated.sort_by_key(|stored| stored.snapshot.order());
    for one in dated {
        let key = (one.snapshot.series.as_str(), sets.is_complete(one));
        groups.entry(key).or_default().push(one.snapshot.time);
    }
    let mut kept = BTreeSet::new();
    for ((name, _), times) in groups {
        let history = HISTORIES.get(state, name).ok().flatten();
        if series.keep.is_empty() || history.as_ref().is_some_and(is_in_doubt) {
            kept.extend(times);
        } else {
            kept.extend(series.keep.iter().flat_map(|rule| rule.kept(&times)));
            // What follows a recent snapshot is recent too, whatever its date.
            kept.extend(times.iter().skip_while(|time| time.after(RECENT) < now));
        }
    }
    let is_old = |one: &Stored| one.snapshot.time.after(RECENT) < now;
    let (mut expired, staying): (Vec<&Stored>, Vec<&Stored>) =
        own().partition(|one| is_old(one) && !kept.contains(&one.snapshot.time));
    if series.name == STATE {
        let needed = staying.iter().flat_map(|one| &one.images).map(String::as_str);
        let needed = BTreeSet::from_iter(needed);
        // A leader of an earlier version saves the state's list of images without tagging them.
        let listed = super::images(state);
        expired.extend(ours().filter(|one| {
            let image = one.snapshot.series.strip_prefix(IMAGE_PREFIX);
            is_old(one) && image.is_some_and(|id| !needed.contains(id) && !listed.contains_key(id))
        }));
    }
    expired.into_iter().map(|one| one.snapshot.id.clone()).collect()
}
