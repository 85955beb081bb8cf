//! Which answers stay when policies change or a service needs room, and what they open. Pure.
use shoal_lb::AnsweredName;
use shoal_maps::{Address, AnswerKey, RESOLVED_LIFETIME, Resolved, ResolvedKey, SEEN_LIFETIME};
use shoal_policy::{Policy, Ports};
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

/// Most [`entries`] of one service on a node. It then loses those that it has not used for longest,
/// down to [`ENTRIES_LEFT`].
pub(super) const MAX_ENTRIES: usize = 16_384;
pub(super) const ENTRIES_LEFT: usize = 12_288;

/// The contents that the maps are to have.
#[derive(Debug, Default)]
pub(super) struct Kept {
    pub(super) resolved: BTreeMap<ResolvedKey, Resolved>,
    /// The answers that do not stay.
    pub(super) forgotten: Vec<AnswerKey>,
    /// By service: its [`entries`], and its recorded names.
    pub(super) entries: BTreeMap<u64, usize>,
    pub(super) names: BTreeMap<u64, usize>,
}

/// The entries of both maps for one address of a name.
pub(super) fn entries(ports: &Ports) -> usize {
    2 + ports.len()
}

/// The keys of `RESOLVED` for an answer.
pub(super) fn resolved_keys(
    answer: &AnswerKey,
    ports: &Ports,
) -> impl Iterator<Item = ResolvedKey> {
    let AnswerKey { service, address, .. } = *answer;
    let open = ports.iter().map(move |port| ResolvedKey::at(service, address, port.to_be_bytes()));
    open.chain([ResolvedKey::of_name(service, address)])
}

/// `present` is what `RESOLVED` has, and `now` the monotonic time, ns.
pub(super) fn kept(
    policies: &BTreeMap<u64, Arc<Policy>>,
    answers: &BTreeMap<AnswerKey, AnsweredName>,
    present: &BTreeMap<ResolvedKey, Resolved>,
    now: u64,
) -> Kept {
    // The programs prolong the entries that are used.
    let until = |key: &AnswerKey, answer: &AnsweredName| {
        let first = ResolvedKey::of_name(key.service, key.address);
        let last = ResolvedKey::at(key.service, key.address, [u8::MAX; 2]);
        let ends = present.range(first..=last).map(|(_, resolved)| resolved.until);
        ends.fold(answer.at + RESOLVED_LIFETIME, u64::max)
    };
    let mut all =
        Vec::from_iter(answers.iter().map(|(key, answer)| (until(key, answer), key, answer)));
    all.sort_by_key(|(until, _, answer)| Reverse((*until, answer.at)));
    let mut kept = Kept::default();
    for (until, key, answer) in all {
        let policy = policies.get(&key.service);
        let stays = match key.address {
            // A watched service may have no task here any more.
            Address::NONE => kept.add_name(
                key,
                policy.map_or(answer.at + SEEN_LIFETIME > now, |policy| policy.watches),
            ),
            _ => policy.is_some_and(|policy| kept.add_address(policy, key, &answer.name, until)),
        };
        kept.forgotten.extend((!stays).then_some(*key));
    }
    kept
}

impl Kept {
    fn add_name(&mut self, key: &AnswerKey, is_needed: bool) -> bool {
        if is_needed {
            *self.names.entry(key.service).or_default() += 1;
        }
        is_needed
    }

    fn add_address(&mut self, policy: &Policy, key: &AnswerKey, name: &str, until: u64) -> bool {
        let ports = policy.allowed.ports_of(name).or_else(|| policy.watches.then(Ports::new));
        let used = self.entries.entry(key.service).or_default();
        let Some(ports) = ports.filter(|ports| *used + entries(ports) <= ENTRIES_LEFT) else {
            return false;
        };
        *used += entries(&ports);
        for resolved in resolved_keys(key, &ports) {
            self.resolved.entry(resolved).or_insert(Resolved { until, name: key.name });
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_maps::id;

    fn policy(list: &str, watches: bool) -> BTreeMap<u64, Arc<Policy>> {
        [(1, Arc::new(Policy { allowed: list.parse().unwrap(), watches }))].into()
    }

    fn answer(name: &str, host: u32, at: u64) -> (AnswerKey, AnsweredName) {
        let address = if host == 0 { Address::NONE } else { Address::v4(host.to_be_bytes()) };
        (AnswerKey { service: 1, address, name: id(name) }, AnsweredName { name: name.into(), at })
    }

    fn open(kept: &Kept) -> Vec<(u8, u16)> {
        let open = kept.resolved.keys().filter(|key| key.opens == 1);
        open.map(|key| (key.address.0[15], u16::from_be_bytes(key.port))).collect()
    }

    #[test]
    fn an_address_stays_open_as_long_as_one_of_its_names_is_listed() {
        let answers = [answer("a.x", 7, 1), answer("b.x", 7, 2), answer("b.x", 8, 2)].into();
        let after = |list| kept(&policy(list, false), &answers, &BTreeMap::new(), 3);
        assert_eq!(open(&after("a.x:443,b.x:443,b.x:80")), [(7, 80), (7, 443), (8, 80), (8, 443)]);
        assert_eq!(
            (open(&after("a.x:443")), after("a.x:443").forgotten.len()),
            (vec![(7, 443)], 2)
        );
        assert!(kept(&BTreeMap::new(), &answers, &BTreeMap::new(), 3).resolved.is_empty());
    }

    #[test]
    fn a_service_over_its_bound_loses_what_it_has_not_used_for_longest() {
        let answers = BTreeMap::from_iter((1..=6_000).map(|n| answer("a.x", n, n.into())));
        let (oldest, second) = (answer("a.x", 1, 0).0, answer("a.x", 2, 0).0);
        let used = Resolved { until: RESOLVED_LIFETIME + 7_000, name: oldest.name };
        let present = [(ResolvedKey::at(1, oldest.address, 443_u16.to_be_bytes()), used)].into();
        let kept = kept(&policy("a.x:443", false), &answers, &present, 7_000);
        assert_eq!(kept.entries[&1], ENTRIES_LEFT);
        assert!(!kept.forgotten.contains(&oldest) && kept.forgotten.contains(&second));
    }

    #[test]
    fn the_names_of_a_watch_outlast_the_last_task_by_a_week_and_the_watch_not_at_all() {
        let answers = [answer("a.x", 0, 1)].into();
        let stays =
            |policies, now| kept(&policies, &answers, &BTreeMap::new(), now).forgotten.is_empty();
        assert!(
            stays(policy("", true), 2 * SEEN_LIFETIME) && stays(BTreeMap::new(), SEEN_LIFETIME)
        );
        assert!(!stays(policy("a.x", false), 2) && !stays(BTreeMap::new(), 2 * SEEN_LIFETIME));
    }
}
