//! Access rules that do not protect all of their service's tasks.
use super::finding;
use crate::policy_gaps::{PolicyGap, access_labels, gaps};
use shoal_model::{Fault, Finding, Service, Severity, State, Task, TaskState, attachments};
use std::collections::BTreeSet;

/// A label that is not enforced everywhere.
pub(super) struct Unenforced {
    pub(super) label: &'static str,
    pub(super) finding: Finding,
}

pub(super) fn findings(state: &State) -> impl Iterator<Item = Finding> {
    let worst = state.services.values().filter_map(|service| unenforced(state, service).pop());
    worst.map(|unenforced| unenforced.finding)
}

pub(super) fn unenforced(state: &State, service: &Service) -> Vec<Unenforced> {
    if access_labels(&service.spec).next().is_none() {
        return Vec::new();
    }
    let object = format!("service {}", service.name());
    let report = |label, what: String, remedy: &str| Unenforced {
        label,
        finding: finding(Severity::Warning, Fault::GuardIgnored, &object, what, remedy),
    };
    let mut all = Vec::new();
    // Until an update is complete, tasks are still on their former networks.
    let networks = running(state, service).filter_map(|task| task.spec.networks.as_deref());
    let networks = networks.chain([attachments(&service.spec)]);
    for gap in BTreeSet::from_iter(networks.flat_map(|list| gaps(state, &service.spec, list))) {
        all.push(report(gap.label, gap.to_string(), PolicyGap::REMEDY));
    }
    all
}

fn running<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = &'a Task> {
    state.tasks_of_service(&service.id).filter(|task| task.status.state == TaskState::Running)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{check_policy_gaps, explain_service, testing::World};
    use shoal_labels::{ALLOW_CLIENTS, ALLOW_FROM};

    fn world(label: &str, networks: &[&str]) -> World {
        let mut world = World::new();
        world.node("n1");
        world.network("app", "10.0.1.0/24");
        for (number, driver) in (1..).zip(["macvlan", "ipvlan", "weave"]) {
            let subnet = format!("0.0.0.{number}/32");
            world
                .network_with(driver, &subnet, |network| network.spec.driver = Some(driver.into()));
        }
        world.service("db", 1, networks, |spec| {
            spec.labels = Some([(label.into(), String::new())].into());
            if networks == ["host"] {
                spec.task_template.as_mut().unwrap().networks.as_mut().unwrap()[0].target =
                    Some("host".into());
            }
        });
        world
    }

    fn explained(world: &World) -> String {
        let id = &world.of("db").id;
        explain_service(&world.state, &Default::default(), id, world.now).unwrap().access.concat()
    }

    #[test]
    fn a_label_that_cannot_apply_is_rejected_if_new_and_reported_if_stored() {
        for label in [ALLOW_FROM, ALLOW_CLIENTS] {
            for network in ["app", "host", "macvlan", "ipvlan", "weave"] {
                let world = world(label, &[network]);
                let service = world.of("db");
                let has_gap = network != "app";
                assert_eq!(check_policy_gaps(&world.state, None, &service.spec).is_err(), has_gap);
                assert_eq!(
                    check_policy_gaps(&world.state, Some(&service.id), &service.spec),
                    Ok(())
                );
                assert_eq!(findings(&world.state).count(), usize::from(has_gap));
                assert_eq!(explained(&world).contains("not enforced"), has_gap);
                assert!(!has_gap || !explained(&world).contains("only these"));
            }
        }
    }
}
