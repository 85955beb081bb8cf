//! The leader's changes of pairs, and the steps of a takeover.
use super::{
    Reports, copy_of,
    groups::{Group, groups, is_indispensable, is_needed_now},
    has_at_hand, hostname, is_done, is_leased, report_of, round_of,
};
use crate::{
    HOST_SHUT_DOWN, generations, liveness::has_lost, protection::span, volumes::pass_to_standby,
};
use shoal_labels::STANDBY_TAKEOVER;
use shoal_model::{
    Change, Node, NodeState, State, Timestamp,
    bugs::{self, Bug},
    standby::{PAIRS, Pair, Step, Takeover},
};
use std::time::Duration;

/// How long a host may take to reboot. A standby is replaced only after this time, and so is a writer
/// that has announced its shutdown: a planned reboot must lose no writes.
const REBOOT: Duration = Duration::from_secs(600);
/// How long the status tells of a takeover.
const REMEMBERED: Duration = Duration::from_secs(86_400);

/// The next changes, which must be applied together. Empty if all pairs are as they should be.
pub fn plan(state: &State, reports: &Reports, now: Timestamp) -> Vec<Change> {
    plan_at(state, reports, now, now)
}

/// The same where the state's time may be ahead of the time of day, `now`.
pub fn plan_at(
    state: &State,
    reports: &Reports,
    state_time: Timestamp,
    now: Timestamp,
) -> Vec<Change> {
    let (pairs, groups) = (PAIRS.values(state), groups(state));
    let of_pairs = pairs.iter().map(|pair| {
        match (&pair.takeover, groups.iter().find(|group| group.is_of(state, pair))) {
            (Some(Takeover { step: Step::Done { at, .. }, .. }), _) => {
                let is_labelled = groups.iter().any(|group| group.volumes == pair.volumes);
                if now.since(*at) > REMEMBERED || !is_labelled {
                    remove(state, pair)
                } else {
                    Vec::new()
                }
            }
            (_, None) => remove(state, pair),
            _ if !state.nodes.contains_key(&pair.standby) => remove(state, pair),
            (Some(takeover), Some(group)) => advance(state, reports, group, pair, takeover, now),
            (None, Some(group)) if has_better_standby(state, group, pair, &pairs, state_time) => {
                remove(state, pair)
            }
            (None, Some(group)) => put(state, &followed(state, reports, group, pair.clone(), now)),
        }
    });
    let is_new = |group: &&Group<'_>| !pairs.iter().any(|p| !is_done(p) && group.is_of(state, p));
    let new = groups.iter().filter(is_new).filter_map(|group| {
        let writer = group.writer.filter(|node| has_at_hand(state, &node.id, &group.volumes))?;
        let pair = Pair {
            id: pairs.iter().map(|pair| pair.id + 1).fold(now.0, i64::max),
            service: group.name.clone(),
            volumes: group.volumes.clone(),
            writer: writer.id.clone(),
            standby: group.best_standby(state, &pairs).ok()?.id.clone(),
            policy: group.policy,
            lease: None,
            takeover: None,
            shared: None,
        };
        Some(put(state, &followed(state, reports, group, pair, now)))
    });
    of_pairs.chain(new).find(|changes| !changes.is_empty()).unwrap_or_default()
}

/// Begins a takeover at an operator's wish.
///
/// # Errors
/// If there is no complete copy, or if no write needs to be lost.
pub fn take_over(
    state: &State,
    reports: &Reports,
    volume: &str,
    now: Timestamp,
) -> Result<Vec<Change>, String> {
    let mut pairs = PAIRS.values(state);
    pairs.retain(|pair| !is_done(pair) && pair.volumes.iter().any(|name| name == volume));
    let pair = pairs.into_iter().min_by_key(|pair| has_at_hand(state, &pair.writer, &pair.volumes));
    let mut pair = pair.ok_or_else(|| format!("volume {volume} has no standby"))?;
    let [writer, standby] = [&pair.writer, &pair.standby].map(|node| hostname(state, node));
    if has_at_hand(state, &pair.writer, &pair.volumes) {
        return Err(format!(
            "{writer} is up and has volume {volume}; a move loses no writes: `shoal volume move \
             {volume} {standby}`"
        ));
    }
    if round_of(reports, &pair).is_none() {
        return Err(format!("{standby} reports no complete copy of volume {volume}"));
    }
    let new = Takeover { began: now, by_hand: true, step: Step::Fencing };
    pair.takeover.get_or_insert(new).by_hand = true;
    Ok(put(state, &pair))
}

/// Checks that the standby would take over by itself if the writer fell silent at this time.
pub(super) fn check_automatic(
    state: &State,
    reports: &Reports,
    group: &Group<'_>,
    pair: &Pair,
    time: Timestamp,
) -> Result<(), String> {
    let limit =
        group.policy.takeover.ok_or_else(|| format!("it has no label {STANDBY_TAKEOVER}"))?;
    let round = round_of(reports, pair).ok_or("it has no complete copy")?;
    if !is_leased(reports, pair) && !bugs::active(Bug::TakeOverWithoutLease) {
        return Err("the task has no lease, and may still run".to_owned());
    }
    if round.time.is_far_after(time.after(REBOOT)) {
        return Err("the copy is dated in the future, so its age is unknown".to_owned());
    }
    if time.since(round.time) > limit {
        return Err(format!("the copy is older than {}", span(limit)));
    }
    state.nodes.get(&pair.standby).map_or(Ok(()), |node| group.check_standby(state, node))
}

/// The pair with the service's present labels, and with a takeover if one is due.
fn followed(
    state: &State,
    reports: &Reports,
    group: &Group<'_>,
    mut pair: Pair,
    now: Timestamp,
) -> Pair {
    let is_away = group.writer.is_none_or(|writer| !writer.is_alive());
    // A lease that could not lead to a takeover would only be a risk. The writer's own absence, or its
    // demotion after that, must not end it.
    let has_quorum = is_away && pair.lease.is_some()
        || ![&pair.writer, &pair.standby].iter().any(|node| is_needed_now(state, node));
    pair.service.clone_from(&group.name);
    pair.policy = group.policy;
    pair.lease = (pair.policy.takeover.is_some() && has_quorum).then(|| pair.lease.unwrap_or(now));
    if is_away && check_automatic(state, reports, group, &pair, now).is_ok() {
        pair.takeover = Some(Takeover { began: now, by_hand: false, step: Step::Fencing });
    }
    pair
}

fn has_better_standby(
    state: &State,
    group: &Group<'_>,
    pair: &Pair,
    pairs: &[Pair],
    now: Timestamp,
) -> bool {
    let standby = &state.nodes[&pair.standby];
    let is_unfit = match standby.status.state {
        NodeState::Ready => group.check_standby(state, standby).is_err(),
        _ => standby.down_since.is_some_and(|since| now.since(since) > REBOOT),
    };
    let prevents_lease =
        |node: &Node| pair.policy.takeover.is_some() && is_indispensable(state, &node.id);
    let strands_some = |node: &Node| {
        node.status.state == NodeState::Ready && group.check_all(state, node).is_err()
    };
    // In the order in which `best_standby` ranks them.
    let flaws = |node: &Node| [strands_some(node), prevents_lease(node)];
    (is_unfit || flaws(standby).contains(&true))
        && has_at_hand(state, &pair.writer, &pair.volumes)
        && group
            .best_standby(state, pairs)
            .is_ok_and(|best| is_unfit || flaws(best) < flaws(standby))
}

fn advance(
    state: &State,
    reports: &Reports,
    group: &Group<'_>,
    pair: &Pair,
    takeover: &Takeover,
    now: Timestamp,
) -> Vec<Change> {
    let with = |step: Option<Step>| {
        let takeover = step.map(|step| Takeover { step, ..*takeover });
        put(state, &Pair { takeover, ..pair.clone() })
    };
    let is_back = has_at_hand(state, &pair.writer, &pair.volumes);
    let copy = copy_of(reports, pair).cloned().unwrap_or_default();
    if takeover.step != Step::Fencing {
        let standby = &state.nodes[&pair.standby];
        return match copy.round {
            _ if is_back => remove(state, pair),
            Some(round) if copy.installed && has_at_hand(state, &standby.id, &pair.volumes) => {
                let done = with(Some(Step::Done { at: now, copied: round.time }));
                let passed = pass_to_standby(state, &pair.volumes, group.writer, standby, now);
                passed.map(|passed| [passed, done].concat()).unwrap_or_default()
            }
            _ => Vec::new(),
        };
    }
    let is_needless = group.policy.takeover.is_none() || group.writer.is_some_and(Node::is_alive);
    // One that a clock ahead has begun would wait for that time, so it begins again.
    let is_misdated = takeover.began.is_far_after(now);
    if is_back || (is_needless || is_misdated) && !takeover.by_hand {
        return with(None);
    }
    let is_given_up = |writer: &Node| {
        let is_booting =
            writer.status.message == HOST_SHUT_DOWN || have_all_restarted(state, reports, pair);
        group.labelled().all(|service| has_lost(Some(service), writer))
            && (!is_booting || now.since(takeover.began) > REBOOT)
    };
    let is_wanted = takeover.by_hand
        || group.writer.is_none_or(is_given_up)
            && check_automatic(state, reports, group, pair, takeover.began).is_ok();
    let is_fenced = pair.lease.is_none() || copy.fenced == Some(takeover.began);
    if !is_wanted || !is_fenced || copy.round.is_none() {
        return Vec::new();
    }
    let numbered = |name: &String| (name.clone(), generations::of_arrival(state, name));
    with(Some(Step::Installing(pair.volumes.iter().map(numbered).collect())))
}

/// Whether the standby and all managers have started since the last round, as after a power cut. The
/// writer's host has then probably lost power too, and is only slower to start.
fn have_all_restarted(state: &State, reports: &Reports, pair: &Pair) -> bool {
    let mut reporting = state.managers().filter(|node| report_of(reports, &node.id).is_some());
    has_restarted(reports, pair, &pair.standby)
        && reporting.all(|manager| has_restarted(reports, pair, &manager.id))
}

/// Whether a node's daemon has started since the pair's last round.
pub(super) fn has_restarted(reports: &Reports, pair: &Pair, node: &str) -> bool {
    let started = report_of(reports, node).map(|report| report.started);
    round_of(reports, pair).is_some_and(|round| started > Some(round.time))
}

/// This cannot fail: a pair is small, and none is made in data format 6.
fn put(state: &State, pair: &Pair) -> Vec<Change> {
    PAIRS.put(state, &pair.id.to_string(), pair).unwrap_or_default()
}

fn remove(state: &State, pair: &Pair) -> Vec<Change> {
    PAIRS.remove(state, &pair.id.to_string())
}
