//! What operators see of standby copies.
use super::{
    Reports, copy_of,
    groups::{Group, groups, is_indispensable},
    has_at_hand, hostname, is_done, is_leased,
    pairs::check_automatic,
    policy::contradiction,
    round_of, step_of,
};
use crate::{
    diagnosis::finding,
    protection::{span, utc},
};
use shoal_labels::{STANDBY, STANDBY_TAKEOVER};
use shoal_model::{
    Fault, Finding, Node, NodeState, Severity, State, Timestamp,
    standby::{PAIRS, Pair, StandbyStatus, Step},
};
use std::time::Duration;

/// A copy is stale when it is this much older than two intervals.
const SLACK: Duration = Duration::from_secs(30);
/// A first round that takes longer is a warning.
const FIRST_ROUND: Duration = Duration::from_secs(3_600);
/// A takeover is a warning at least for this time, so that it becomes an alert.
const WARNED: Duration = Duration::from_secs(30);
/// How the errors of a pair's writer begin. Its standby passes them on as text.
const OF_THE_WRITER: [&str; 3] = ["the writer cannot", "cannot read", "a round would freeze"];

/// All pairs, the oldest first.
pub fn statuses(state: &State, reports: &Reports, now: Timestamp) -> Vec<StandbyStatus> {
    let status = |pair: Pair| {
        let (round, writer) = (round_of(reports, &pair), state.nodes.get(&pair.writer));
        let time = round.map(|round| round.time);
        let (step, copied) = match step_of(&pair) {
            None if has_at_hand(state, &pair.writer, &pair.volumes) => ("copying", time),
            None => ("writer-away", time),
            Some(Step::Fencing) => ("fencing", time),
            Some(Step::Installing(_)) => ("installing", time),
            Some(Step::Done { copied, .. }) => ("taken-over", Some(*copied)),
        };
        StandbyStatus {
            id: pair.id.to_string(),
            node: writer.map(Node::hostname).unwrap_or_default().to_owned(),
            standby: hostname(state, &pair.standby).to_owned(),
            state: step.to_owned(),
            copied,
            age: copied.map(|time| now.since(time).as_secs()),
            down_since: writer.and_then(|node| node.down_since),
            leased: is_leased(reports, &pair),
            pause: round.map_or(0.0, |round| round.pause.as_secs_f64()),
            bytes: round.map_or(0, |round| round.bytes),
            transfer: super::report_of(reports, &pair.writer)
                .and_then(|report| report.sending.get(&pair.id).copied()),
            error: error_of(reports, &pair).unwrap_or_default().to_owned(),
            volumes: pair.volumes,
        }
    };
    PAIRS.values(state).into_iter().map(status).collect()
}

/// What is wrong with standby copies, and the recent takeovers.
pub fn findings(state: &State, reports: &Reports, now: Timestamp) -> Vec<Finding> {
    let pairs = PAIRS.values(state);
    let in_use = groups(state).into_iter().filter(|group| !group.services.is_empty());
    let of_groups = in_use.filter_map(|group| {
        let Some(pair) = pairs.iter().find(|p| !is_done(p) && group.is_of(state, p)) else {
            let what =
                format!("the volume has no standby: {}", group.best_standby(state, &pairs).err()?);
            let remedy =
                "add a node that can run the volume's service, or loosen the service's constraints";
            return Some(warning(Fault::StandbyMissing, &group.volumes, what, remedy));
        };
        match has_at_hand(state, &pair.writer, &pair.volumes) {
            true => stale(state, reports, pair, now)
                .or_else(|| unable(state, reports, &group, pair))
                .or_else(|| incomplete(state, &group, pair)),
            false => takeover_due(state, reports, &group, pair, now),
        }
    });
    let is_last = |pair: &&Pair| {
        !pairs.iter().any(|next| is_done(next) && next.id > pair.id && next.volumes == pair.volumes)
    };
    let taken = pairs.iter().filter(is_last).filter_map(|pair| taken_over(state, pair, now));
    of_groups.chain(taken).collect()
}

fn warning(fault: Fault, volumes: &[String], what: String, remedy: &str) -> Finding {
    finding(Severity::Warning, fault, &format!("volume {}", volumes.join(", ")), what, remedy)
}

fn error_of<'a>(reports: &'a Reports, pair: &Pair) -> Option<&'a str> {
    let of_node = reports.get(&pair.standby)?.as_ref().map_or_else(|why| why, |it| &it.error);
    let all = [Some(of_node), copy_of(reports, pair).map(|copy| &copy.error)];
    all.into_iter().flatten().find(|error| !error.is_empty()).map(String::as_str)
}

fn stale(state: &State, reports: &Reports, pair: &Pair, now: Timestamp) -> Option<Finding> {
    // A new leader has not asked yet.
    let has_answered = reports.get(&pair.standby)?.is_ok();
    let (standby, error) = (hostname(state, &pair.standby), error_of(reports, pair));
    let (round, begun) = (round_of(reports, pair), Timestamp(pair.id));
    let age = now.since(round.map_or(begun, |round| round.time));
    let (what, limit) = match round {
        Some(_) => (
            format!("the volume's copy on {standby} is {} old", span(age)),
            pair.policy.interval * 2 + SLACK,
        ),
        None if has_answered => {
            (format!("the volume's first copy on {standby} is not complete"), FIRST_ROUND)
        }
        None => (format!("the volume's standby {standby} is not reporting"), Duration::ZERO),
    };
    let (severity, why, remedy) = match error {
        Some(error) if OF_THE_WRITER.iter().any(|start| error.starts_with(start)) => {
            let writer = hostname(state, &pair.writer);
            let remedy = format!(
                "fix that on {writer}, which has the volume and needs free space for the changes \
                 of one sync; another standby would not help"
            );
            (Severity::Warning, error, remedy)
        }
        Some(error) => {
            let other = format!("`shoal node update --availability pause {standby}`");
            let remedy = format!("fix the cause, or let another node be the standby: {other}");
            (Severity::Warning, error, remedy)
        }
        None if age > limit => {
            let remedy = format!("give the nodes a faster link, or raise the label {STANDBY}");
            (Severity::Warning, "the link or a disk is slower than the writes", remedy)
        }
        None if round.is_none() => {
            (Severity::Notice, "it is being sent", "wait; `shoal volume where` shows it".to_owned())
        }
        None => return None,
    };
    let found = warning(Fault::StandbyStale, &pair.volumes, format!("{what}: {why}"), &remedy);
    Some(Finding { severity, since: round.map(|round| round.time), ..found })
}

/// The copy is good, but would not help as the labels promise.
fn unable(state: &State, reports: &Reports, group: &Group<'_>, pair: &Pair) -> Option<Finding> {
    let (standby, round) = (state.nodes.get(&pair.standby)?, round_of(reports, pair)?);
    // A manager that is down has its own finding.
    let lacks_managers = [&pair.writer, &pair.standby].iter().any(|id| is_indispensable(state, id));
    let (why, remedy) = match (group.check_standby(state, standby), pair.lease) {
        (Err(why), _) => {
            (why, "make that node able to run the task, or add another one".to_owned())
        }
        (Ok(()), None) if pair.policy.takeover.is_some() && lacks_managers => (
            "the managers have no quorum without one of the two nodes".to_owned(),
            format!(
                "run three managers, or remove the label {STANDBY_TAKEOVER} and take over manually"
            ),
        ),
        (Ok(()), Some(since)) if round.lease != pair.lease && round.time > since.after(SLACK) => (
            "a container with the volume was started by an earlier version, and has no lease"
                .to_owned(),
            format!("restart its task: `shoal service update --force {}`", pair.service),
        ),
        _ => return None,
    };
    let what = format!("the volume's standby {} would not take over: {why}", standby.hostname());
    Some(warning(Fault::StandbyMissing, &pair.volumes, what, &remedy))
}

/// The standby works, but not for all services that share its volumes.
fn incomplete(state: &State, group: &Group<'_>, pair: &Pair) -> Option<Finding> {
    if let Some(what) = contradiction(&group.services) {
        let remedy = "keep the labels on one service; until then a takeover is automatic only if all allow it";
        return Some(warning(Fault::StandbyMissing, &pair.volumes, what, remedy));
    }
    let standby =
        state.nodes.get(&pair.standby).filter(|it| it.status.state == NodeState::Ready)?;
    let why = group.tied_to_host().or_else(|| group.check_all(state, standby).err())?;
    let what = format!("a takeover by {} would leave a service behind: {why}", standby.hostname());
    let remedy = if group.tied_to_host().is_some() {
        "make that path a volume with shoal volume convert, or stop sharing the volume with that service"
    } else {
        "change that service so that it can run there, or stop sharing the volume with it"
    };
    Some(warning(Fault::StandbyMissing, &pair.volumes, what, remedy))
}

fn takeover_due(
    state: &State,
    reports: &Reports,
    group: &Group<'_>,
    pair: &Pair,
    now: Timestamp,
) -> Option<Finding> {
    if group.writer.is_some_and(|node| node.is_alive() && node.status.state != NodeState::Ready) {
        return None;
    }
    let [writer, standby] = [&pair.writer, &pair.standby].map(|node| hostname(state, node));
    let began = pair.takeover.as_ref().map_or(now, |takeover| takeover.began);
    let by_hand = pair.takeover.as_ref().is_some_and(|takeover| takeover.by_hand);
    let automatic = check_automatic(state, reports, group, pair, began);
    let (severity, next) = match (step_of(pair), automatic, error_of(reports, pair)) {
        (Some(Step::Installing(_)), _, Some(why)) => {
            (Severity::Warning, format!("cannot take over: {why}"))
        }
        (_, Err(why), _) if !by_hand => {
            (Severity::Warning, format!("does not take over automatically: {why}"))
        }
        (Some(_), ..) => (Severity::Notice, "takes over unless that node returns".to_owned()),
        (None, ..) => (Severity::Warning, "can take over".to_owned()),
    };
    let time = utc(round_of(reports, pair)?.time);
    let what = format!(
        "the volume is unreachable on {writer}; {standby} has a copy of {time}, and {next}"
    );
    let volume = pair.volumes.first()?;
    let first = if severity == Severity::Notice { "wait for the takeover, or " } else { "" };
    let remedy = format!(
        "{first}list its copies and recover from the newest: `shoal volume recover {volume}`, or use \
         this one: `shoal volume takeover {volume}`; only bringing {writer} back saves the later writes"
    );
    Some(Finding { severity, ..warning(Fault::TakeoverDue, &pair.volumes, what, &remedy) })
}

fn taken_over(state: &State, pair: &Pair, now: Timestamp) -> Option<Finding> {
    let Some(&Step::Done { at, copied }) = step_of(pair) else { return None };
    let [writer, standby] = [&pair.writer, &pair.standby].map(|node| hostname(state, node));
    let what = format!(
        "{standby} has taken over the volume from {writer}, without the writes after {}",
        utc(copied)
    );
    let remedy = match crate::copies::left_behind(state, pair.volumes.first()?, &pair.writer, at) {
        Some(copy) => format!("if those writes matter, get them from {copy}, which is kept"),
        None => {
            format!(
                "those writes are not in the cluster; only the former disk of {writer} may have them"
            )
        }
    };
    let down_since = state.nodes.get(&pair.writer).and_then(|node| node.down_since);
    let is_news = !pair.takeover.as_ref()?.by_hand
        && (now.since(at) < WARNED || down_since.is_some_and(|since| since <= at));
    let severity = if is_news { Severity::Warning } else { Severity::Notice };
    Some(Finding {
        severity,
        since: Some(at),
        ..warning(Fault::VolumeTakenOver, &pair.volumes, what, &remedy)
    })
}
