//! What a node has repaired on its host, or cannot repair.
use super::{finding, list};
use shoal_model::{Fault, Finding, NodeHealth, RepairedObject, Severity};

/// With this many repairs of one object, something keeps damaging it.
const REPEATED: u32 = 5;

/// One finding for all repairs, because one cause often damages many objects.
pub(super) fn findings(object: &str, health: &NodeHealth) -> Vec<Finding> {
    let mut found = Vec::from_iter(repaired(object, health));
    for unrepaired in health.unrepaired.iter().take(NodeHealth::MAX_ENTRIES) {
        let what = format!("the node cannot restore {}: {}", unrepaired.object, unrepaired.error);
        let remedy = "fix the cause, and the node restores it automatically; a task without its \
             interface is replaced, and a standalone container needs a restart";
        found.push(finding(Severity::Critical, Fault::DataPlaneFailed, object, what, remedy));
    }
    found
}

fn repaired(object: &str, health: &NodeHealth) -> Option<Finding> {
    let unrepaired = || health.unrepaired.iter().take(NodeHealth::MAX_ENTRIES);
    let has_lasted = |repair: &&RepairedObject| unrepaired().all(|one| one.object != repair.object);
    let mut repairs =
        Vec::from_iter(health.repairs.iter().take(NodeHealth::MAX_ENTRIES).filter(has_lasted));
    repairs.sort_by_key(|repair| (repair.times < REPEATED, !repair.explains_failures));
    let is_repeated = repairs.first()?.times >= REPEATED;
    let described = Vec::from_iter(repairs.iter().map(|repair| match repair.times {
        ..=1 => format!("{} ({})", repair.object, repair.cause),
        times => format!("{} ({}, {times} times)", repair.object, repair.cause),
    }));
    let described = list(&Vec::from_iter(described.iter().map(String::as_str)));
    let what = format!("the node has restored {described}");
    let found = if is_repeated {
        let remedy = "find what keeps causing this, such as a network manager, a firewall script \
             or a cleaner of /run; the daemon's log has the time of each repair";
        finding(Severity::Warning, Fault::NodeRepaired, object, what, remedy)
    } else {
        let remedy = "nothing, unless it repeats; this notice expires five minutes after the last \
             repair";
        finding(Severity::Notice, Fault::NodeRepaired, object, what, remedy)
    };
    Some(Finding { since: repairs.iter().map(|repair| repair.at).min(), ..found })
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_model::{Timestamp, UnrepairedObject};

    #[test]
    fn an_object_that_cannot_be_restored_is_not_called_restored() {
        let repair = |object: &str| RepairedObject {
            object: object.into(),
            cause: "removed".into(),
            times: 1,
            at: Timestamp(5),
            explains_failures: true,
        };
        let health = NodeHealth {
            repairs: vec![repair("shoal net"), repair("a route")],
            unrepaired: vec![UnrepairedObject { object: "shoal net".into(), error: "busy".into() }],
            ..NodeHealth::default()
        };
        let found = findings("node a", &health);
        let [restored, failed] = &found[..] else { panic!("{found:?}") };
        assert_eq!(restored.what, "the node has restored a route (removed)");
        assert_eq!(failed.what, "the node cannot restore shoal net: busy");
    }
}
