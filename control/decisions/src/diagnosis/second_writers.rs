//! Orphaned services and standalone containers that write the same data as a task.
use super::finding;
use crate::volumes::templates;
use shoal_model::{
    Fault, Finding, Service, Severity, State, Task, TaskState,
    binds::is_system_path,
    data::DataId,
    docker::TaskSpecContainerSpec,
    engines::{Engine, SecondWriter},
    stack_in,
    stacks::{self, Outcome},
};
use std::{collections::BTreeMap, time::Duration};

/// Docker's client writes every service of its file, changed or not, within this time.
const DEPLOYMENT_TIME: Duration = Duration::from_secs(60);

/// What a service and its renamed successor have in common. Services that share data on purpose
/// usually run different programs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Likeness<'a> {
    stack: &'a str,
    node: &'a str,
    data: DataId,
    target: Option<&'a str>,
    repository: &'a str,
    command: Vec<&'a String>,
}

struct Writer<'a> {
    service: &'a Service,
    container: &'a TaskSpecContainerSpec,
    task: &'a Task,
}

/// A container that a node has found beside one of its tasks.
pub(super) fn container(state: &State, host: &str, writer: &SecondWriter) -> Option<Finding> {
    let SecondWriter { engine, container, data, .. } = writer;
    let service = state.services.get(&state.tasks.get(&writer.task)?.service_id)?;
    let what = format!(
        "the standalone container {container}, which {engine} runs on {host}, also writes the \
         service's data in {data}"
    );
    let how = match engine {
        Engine::Shoal => format!(": `shoal rm -f {container}`"),
        Engine::Docker => " with Docker's client".to_owned(),
    };
    let remedy = format!("unless both can share the data, remove the container on {host}{how}");
    let object = format!("service {}", service.name());
    let found = finding(Severity::Warning, Fault::SecondWriter, &object, what, remedy);
    Some(Finding { since: Some(writer.since), ..found })
}

/// Services that `docker stack deploy` has left beside their successors.
pub(super) fn orphans(state: &State) -> impl Iterator<Item = Finding> {
    let mut found = BTreeMap::new();
    for (likeness, writers) in alike_writers(state) {
        let newest = writers.iter().max_by_key(|writer| writer.service.meta.created);
        let Some(newest) = newest else { continue };
        let left = Vec::from_iter(writers.iter().filter(|writer| writer.was_left_out_by(newest)));
        if left.is_empty() || was_checked(state, likeness.stack, newest.service) {
            continue;
        }
        for name in left.iter().map(|writer| writer.service.name()) {
            found.entry(name).or_insert_with(|| orphan(name, newest.service, &likeness.data));
        }
    }
    found.into_values()
}

fn orphan(name: &str, successor: &Service, data: &DataId) -> Finding {
    let what = format!(
        "the deployment that created {} did not include this service, and both write {data}",
        successor.name()
    );
    let remedy = format!(
        "if the service was renamed, remove it: `shoal service rm {name}`; if both share the data \
         on purpose, deploy them together"
    );
    let object = format!("service {name}");
    let found = finding(Severity::Warning, Fault::SecondWriter, &object, what, remedy);
    Finding { since: Some(successor.meta.created), ..found }
}

fn alike_writers(state: &State) -> BTreeMap<Likeness<'_>, Vec<Writer<'_>>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for service in state.services.values() {
        let Some(stack) = stack_in(service.spec.labels.as_ref()) else { continue };
        let Some(template) = &service.spec.task_template else { continue };
        let Some(container) = &template.container_spec else { continue };
        let mounts = container.mounts.iter().flatten();
        for mount in mounts.filter(|mount| mount.read_only != Some(true)) {
            let Some(written) = DataId::of_mount(mount) else { continue };
            if written.host_path().is_some_and(is_system_path) {
                continue;
            }
            let tasks = state.tasks_of_service(&service.id);
            for task in tasks.filter(|task| task.status.state == TaskState::Running) {
                let Some(node) = task.node_id.as_deref() else { continue };
                let data = templates::of_task(service, &written, task.slot, state.nodes.get(node));
                let Some(data) = data else { continue };
                let likeness = Likeness {
                    stack,
                    node,
                    data,
                    target: mount.target.as_deref(),
                    repository: repository(container.image.as_deref().unwrap_or_default()),
                    command: container.command.iter().chain(&container.args).flatten().collect(),
                };
                groups.entry(likeness).or_default().push(Writer { service, container, task });
            }
        }
    }
    groups
}

/// `postgres` for `example.org:5000/postgres:15`.
fn repository(image: &str) -> &str {
    let last = image.rsplit('/').next().unwrap_or(image);
    last.split([':', '@']).next().unwrap_or(last)
}

impl Writer<'_> {
    /// Whether the deployment that created the other service did not write this one.
    fn was_left_out_by(&self, other: &Writer<'_>) -> bool {
        let written = self.service.meta.updated;
        let deployed = other.service.meta.created;
        let started = self.task.status.since;
        // One slow deployment has this order too, but rarely with two equal services.
        let is_quick_rename =
            written <= started && started < deployed && self.container.env == other.container.env;
        written.after(DEPLOYMENT_TIME) < deployed || is_quick_rename
    }
}

/// `shoal stack deploy` skips unchanged services, and adds a writer only if the user wants it.
fn was_checked(state: &State, stack: &str, service: &Service) -> bool {
    // Without a readable history, the finding stays.
    stacks::history(state, stack).is_ok_and(|revisions| {
        revisions.last().is_some_and(|last| {
            last.outcome != Outcome::Adopted
                && last.content.mounts.iter().any(|mount| mount.service == service.name())
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{World, volume};

    fn add(world: &mut World, name: &str, argument: &str) {
        world.service(name, 1, &[], |spec| {
            spec.labels = Some([("com.docker.stack.namespace".into(), "shop".into())].into());
            let container = spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap();
            container.mounts = Some(vec![volume("rows")]);
            container.args = Some(vec![argument.to_owned()]);
        });
        world.run();
        // The first task with a volume waits for the rest of its stack.
        world.pass(10_000);
        world.run();
        assert_eq!(world.running(name).len(), 1);
    }

    fn with_database(age_ms: i64) -> World {
        let mut world = World::new();
        world.node("n1");
        world.give_volume("n1");
        add(&mut world, "db", "serve");
        world.pass(age_ms);
        world
    }

    fn reported(world: &World) -> Vec<String> {
        orphans(&world.state).map(|finding| finding.object).collect()
    }

    #[test]
    fn a_renamed_service_that_still_writes_is_reported() {
        for age_ms in [500, 3_600_000] {
            let mut world = with_database(age_ms);
            add(&mut world, "postgres", "serve");
            assert_eq!(reported(&world), ["service db"]);
        }
    }

    #[test]
    fn services_of_one_deployment_or_with_other_programs_share_on_purpose() {
        let mut world = with_database(3_600_000);
        add(&mut world, "vacuum", "clean");
        assert!(reported(&world).is_empty());
        world.set_service("db", |_| {});
        world.pass(5_000);
        add(&mut world, "twin", "serve");
        assert!(reported(&world).is_empty());
    }
}
