//! Which snapshots are removed. `restic forget` cannot decide that: it knows neither the sets, nor
//! the images that a state needs.
use super::{
    Series,
    sets::{Sets, owner},
};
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
        // Snapshots of earlier versions have the state's list of images, but no tags for them.
        let listed = super::images(state);
        expired.extend(ours().filter(|one| {
            let image = one.snapshot.series.strip_prefix(IMAGE_PREFIX);
            is_old(one) && image.is_some_and(|id| !needed.contains(id) && !listed.contains_key(id))
        }));
    }
    expired.into_iter().map(|one| one.snapshot.id.clone()).collect()
}
