//! A service's plans in words, as the leader sees them.
use super::{Access, Backend, FrontendKind, Plan, Resolver, TaskStates, Viewpoint, WhenEmpty};
use crate::{assignment::services, frontends::frontend_kinds, serving::Serving};
use shoal_labels::{AFFINITY, Effect, TRAFFIC_LABELS, WAIT};
use shoal_model::{NodeTable, Service, State, TableService, checks::Admission};
use std::collections::BTreeSet;

/// The leader is near to no task, and believes the statuses.
#[derive(Default)]
struct Leader(TaskStates<'static>);

impl Viewpoint for Leader {
    fn states(&self) -> &TaskStates<'_> {
        &self.0
    }

    fn preferred(&self, _: &TableService, _: FrontendKind, _: &[Backend<'_>]) -> BTreeSet<String> {
        BTreeSet::new()
    }
}

/// A line for each kind of frontend that the service has.
pub(crate) fn summary(state: &State, service: &Service) -> Vec<String> {
    let table = table(state, service);
    let Some(row) = table.services.get(&service.id) else { return Vec::new() };
    let resolver = Resolver::new(&table);
    let kinds = frontend_kinds(&service.spec).into_iter();
    kinds.map(|kind| describe(kind, resolver.resolve(row, kind, &Leader::default()))).collect()
}

/// The services on this one's networks, with the readiness that their tasks have reported.
fn table(state: &State, service: &Service) -> NodeTable {
    let of_tasks = state.tasks_of_service(&service.id).flat_map(|task| &task.networks);
    let vips = service.endpoint.iter().flat_map(|endpoint| &endpoint.vips);
    let networks = of_tasks.chain(vips).map(|at| at.network_id.as_str()).collect();
    let mut rows = services(state, &networks);
    for row in rows.iter_mut().filter(|row| row.options.is_checked) {
        for task in &mut row.tasks {
            let serving = state.tasks.get(&task.id).map(|task| Serving::of(state, task));
            task.admission = Admission {
                is_withdrawn: serving != Some(Serving::Ready),
                serves_second_name: serving == Some(Serving::SecondName),
                ..Admission::default()
            };
        }
    }
    NodeTable { services: rows.into(), ..NodeTable::default() }
}

/// One plan as a line of text.
pub fn describe(kind: FrontendKind, plan: Plan<'_>) -> String {
    let Plan {
        access,
        backends,
        starting,
        silent: _,
        preferred: _,
        canaries,
        affinity,
        when_empty,
    } = plan;
    let WhenEmpty { missing: _, wakes, wait_seconds } = when_empty;
    let applies = |name: &str| {
        TRAFFIC_LABELS
            .iter()
            .any(|label| label.name == name && label.effect(kind) == Effect::Applies)
    };
    let is_for_outside =
        matches!(kind, FrontendKind::PublishedPort | FrontendKind::HostPort | FrontendKind::Route);
    if is_for_outside && !access.admits_outside() {
        return format!("{}: closed, because the policy does not list outside", kind.noun());
    }
    let mut parts = vec![match (backends.len(), starting.backends.len()) {
        (0, 1) => "1 starting task, for its stack's networks".to_owned(),
        (0, count @ 2..) => format!("{count} starting tasks, for its stack's networks"),
        (1, _) => "1 task".to_owned(),
        (count, _) => format!("{count} tasks"),
    }];
    if let Access::Listed { callers, .. } = &access
        && !is_for_outside
    {
        let names = BTreeSet::from_iter(callers.iter().map(|permit| permit.caller.name.as_str()));
        let names = Vec::from_iter(names).join(", ");
        parts.push(if names.is_empty() {
            "no callers".to_owned()
        } else {
            format!("only for {names}")
        });
    }
    for share in canaries {
        parts.push(format!("{} % to {}", share.canary.weight, share.service.name));
    }
    if affinity.is_some() && applies(AFFINITY) {
        parts.push("a client keeps its task".to_owned());
    }
    let wait_seconds = wait_seconds.filter(|_| applies(WAIT));
    if let Some(seconds) = wait_seconds {
        parts.push(format!("clients wait up to {seconds} s for a task"));
    }
    let is_proxied = matches!(kind, FrontendKind::MeshPort | FrontendKind::Route);
    if wakes && (is_proxied || wait_seconds.is_some()) {
        parts.push("traffic wakes the service".to_owned());
    }
    format!("{}: {}", kind.noun(), parts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use shoal_model::checks::Readiness;

    #[test]
    fn each_frontend_shows_its_own_tasks_callers_and_shares() {
        let mut world = World::new();
        world.node("n1");
        world.network("app", "10.0.1.0/24");
        let mut add = |name, replicas, labels: &[(&str, &str)]| {
            let labels = labels.iter().map(|(name, value)| (name.to_string(), value.to_string()));
            world.service(name, replicas, &["app"], |spec| spec.labels = Some(labels.collect()));
        };
        let policy = ("shoal.policy.allow-from", "next");
        add("web", 2, &[("shoal.lb.check", "tcp:1"), ("shoal.http.host", "a"), policy]);
        add("next", 1, &[("shoal.lb.canary-of", "web"), ("shoal.lb.canary-weight", "5")]);
        world.run();
        let withdrawn = world.running("web")[0].id.clone();
        world.set_readiness(&withdrawn, Readiness::Withdrawn);
        let expected = [
            "VIP: 1 task; only for next; 5 % to next",
            "task address: 2 tasks; only for next",
            "route: closed, because the policy does not list outside",
        ];
        assert_eq!(summary(&world.state, world.of("web")), expected);
    }
}
