//! What is told of services: whether something is wrong, with which object, since when, and the remedy.
use super::*;
use shoal_model::{
    Task,
    docker::{
        ServiceSpecUpdateConfigFailureActionEnum as Action,
        ServiceSpecUpdateConfigOrderEnum as Order, TaskSpecRestartPolicyConditionEnum as Condition,
    },
};

impl Scene {
    /// The only finding.
    #[track_caller]
    pub(super) fn only(&self) -> Finding {
        let mut found = self.findings();
        assert_eq!(found.len(), 1, "{found:?}");
        found.remove(0)
    }

    #[track_caller]
    fn named(&self, fault: Fault) -> Finding {
        let found = self.findings();
        found.iter().find(|f| f.fault == fault).unwrap_or_else(|| panic!("{found:?}")).clone()
    }

    fn explained(&self, service: &str) -> shoal_model::ServiceExplanation {
        let id = format!("svc-{service}");
        explain_service(&self.world.state, &self.health, &id, self.world.now).unwrap()
    }

    /// The newest wanted task of a service.
    fn newest(&self, service: &str) -> Task {
        let wanted = self.world.tasks(service).into_iter().filter(|task| task.is_wanted());
        wanted.max_by_key(|task| &task.id).unwrap().clone()
    }

    fn set_status(&mut self, mut task: Task, state: TaskState, err: &str) {
        (task.status.state, task.status.err) = (state, err.to_owned());
        self.world.put(Object::Task(task.into()));
        self.world.settle();
    }

    /// The newest task of a service fails again and again, each time a second after its start.
    fn crash(&mut self, service: &str, times: usize, err: &str) {
        for _ in 0..times {
            self.world.pass(5_000);
            self.world.run();
            self.world.pass(1_000);
            self.set_status(self.newest(service), TaskState::Failed, err);
        }
    }

    fn age(&self, finding: &Finding) -> u64 {
        self.world.now.since(finding.since.unwrap()).as_secs()
    }
}

fn constrain(spec: &mut docker::ServiceSpec, constraint: &str) {
    template(spec).placement.get_or_insert_default().constraints =
        Some(vec![constraint.to_owned()]);
}

fn never_restart(spec: &mut docker::ServiceSpec) {
    template(spec).restart_policy.get_or_insert_default().condition = Some(Condition::NONE);
}

#[test]
fn a_cluster_is_not_healthy_while_a_task_is_on_its_way() {
    let mut scene = Scene::healthy();
    scene.world.scale("web", 4);
    assert!(scene.only().what.starts_with("3 of 4 tasks run"));
    scene.world.settle_but_schedule();
    assert!(scene.only().what.ends_with("the task is waiting for a node"));
    scene.world.settle();
    for (state, reason) in [
        (TaskState::Preparing, "the node is pulling the image"),
        (TaskState::Starting, "its health check has not succeeded yet"),
    ] {
        scene.set_status(scene.newest("web"), state, "");
        scene.world.pass(30_000);
        let found = scene.only();
        assert_eq!((found.severity, found.fault), (Severity::Warning, Fault::TasksMissing));
        assert!(found.what.ends_with(reason), "{found:?}");
    }
    assert_eq!(scene.age(&scene.only()), 60);
    scene.world.run();
    assert_eq!(scene.findings(), []);
}

#[test]
fn a_new_service_is_critical_only_when_its_first_task_takes_long() {
    let mut scene = Scene::healthy();
    scene.world.global("agent", |_| {});
    scene.world.settle();
    assert_eq!(scene.only().severity, Severity::Warning);
    scene.world.pass(10_000);
    assert_eq!(scene.only().severity, Severity::Critical);
}

#[test]
fn a_task_that_is_not_restarted_is_missing_for_ever_unless_it_has_done_its_work() {
    for global in [false, true] {
        let mut scene = Scene::healthy();
        match global {
            true => scene.world.global("once", never_restart),
            false => scene.world.service("once", 3, &[], never_restart),
        }
        scene.world.run();
        scene.set_status(scene.newest("once"), TaskState::Complete, "");
        assert_eq!(scene.findings(), []);
        scene.crash("once", 1, "task: non-zero exit (3)");
        scene.world.pass(3_600_000);
        let found = scene.only();
        assert!(
            found.what.ends_with("1 task, the last one exited with: task: non-zero exit (3)"),
            "{found:?}"
        );
        assert_eq!((found.severity, scene.age(&found)), (Severity::Warning, 3_600));
    }
}

#[test]
fn a_global_service_misses_no_task_on_a_drained_node() {
    let mut scene = Scene::healthy();
    scene.world.global("agent", |_| {});
    scene.world.run();
    scene.world.set_node("b", |node| node.availability = Availability::Drain);
    scene.world.run();
    assert_eq!(scene.findings(), []);
}

#[test]
fn a_node_that_is_down_is_blamed_for_the_tasks_that_it_still_has() {
    let mut scene = Scene::healthy();
    scene.world.service("db", 1, &[], |spec| constrain(spec, "node.id==b"));
    scene.world.run();
    // Failures that are over do not explain why the task is missing now.
    scene.crash("db", 2, "task: non-zero exit (1)");
    scene.world.pass(5_000);
    scene.world.run();
    scene.world.pass(180_000);
    scene.world.set_node("b", |node| node.status.state = NodeState::Down);
    let found = scene.only();
    assert_eq!((found.severity, found.object.as_str()), (Severity::Critical, "node host-b"));
    let effect =
        "down with the node: web; these services have no running task without the node: db";
    assert!(found.what.ends_with(effect), "{found:?}");
    let web = scene.explained("web");
    assert_eq!((web.running, web.findings[0].object.as_str()), (2, "node host-b"));
}

#[test]
fn a_task_that_is_bound_to_a_node_that_is_away_names_the_node() {
    type Away = (fn(&mut shoal_model::Node), &'static str, &'static str);
    let cases: [Away; 3] = [
        (|n| n.availability = Availability::Drain, "(drained)", "--availability active host-b"),
        (|n| n.availability = Availability::Pause, "(paused)", "--availability active host-b"),
        (|n| n.status.state = NodeState::Down, "(down)", "start host-b"),
    ];
    for (leave, state, remedy) in cases {
        let mut scene = Scene::healthy();
        scene.world.set_node("b", leave);
        scene.unplaced(|spec| constrain(spec, "node.hostname==host-b"));
        let found = scene.explained("bad").findings.remove(0);
        assert!(found.what.ends_with(&format!("host-b {state}")), "{found:?}");
        assert!(found.remedy.contains(remedy) && !found.remedy.contains("label"), "{found:?}");
    }
}

#[test]
fn a_task_whose_node_has_no_room_is_not_told_to_change_its_constraints() {
    let mut scene = Scene::healthy();
    scene.unplaced(|spec| {
        constrain(spec, "node.hostname==host-b");
        let resources = template(spec).resources.get_or_insert_default();
        resources.reservations.get_or_insert_default().nano_cpus = Some(1_500_000_000);
    });
    scene.world.scale("bad", 2);
    scene.world.run();
    assert!(scene.only().remedy.starts_with("reserve less"), "{:?}", scene.only());
}

#[test]
fn a_service_fails_since_its_first_failure_even_if_the_history_has_lost_that() {
    let mut scene = Scene::healthy();
    scene.crash("web", 91, "task: non-zero exit (1)");
    assert_eq!(scene.age(&scene.only()), 9 * 60);
    scene.world.pass(5_000);
    scene.world.run();
    scene.world.pass(3_600_000);
    scene.crash("web", 2, "task: non-zero exit (1)");
    assert_eq!(scene.age(&scene.only()), 6, "it had recovered");
}

#[test]
fn two_failures_are_soon_forgotten_when_the_task_runs_again_but_a_loop_is_not() {
    for (crashes, findings) in [(2, 0), (3, 1)] {
        let mut scene = Scene::healthy();
        scene.crash("web", crashes, "task: non-zero exit (137)");
        scene.world.pass(5_000);
        scene.world.run();
        assert_eq!(scene.findings().len(), 1);
        scene.world.pass(11_000);
        assert_eq!(scene.findings().len(), findings);
    }
}

#[test]
fn a_service_is_not_blamed_for_hosts_that_boot() {
    let mut scene = Scene::healthy();
    scene.crash("web", 3, shoal_model::NODE_RESTARTED);
    scene.world.pass(5_000);
    scene.world.run();
    assert_eq!(scene.findings(), []);
}

#[test]
fn the_remedy_for_a_lack_of_memory_names_the_limit() {
    for (limit, remedy) in [(Some(64 << 20), "limit of 64 MiB"), (None, "no memory limit")] {
        let mut scene = Scene::healthy();
        scene.world.service("big", 1, &[], |spec| {
            let resources = template(spec).resources.get_or_insert_default();
            resources.limits.get_or_insert_default().memory_bytes = limit;
        });
        scene.crash("big", 2, "task: non-zero exit (137): out of memory");
        assert!(scene.only().remedy.contains(remedy), "{:?}", scene.only());
    }
}

/// Updates `web`. Its first new task has just failed, after it ran or before.
fn failed_update(ran: bool, edit: impl FnOnce(&mut docker::ServiceSpecUpdateConfig)) -> Scene {
    let mut scene = Scene::healthy();
    scene.world.set_service("web", |web| edit(web.spec.update_config.get_or_insert_default()));
    scene.world.pass(60_000);
    scene.world.update("web");
    if ran {
        scene.world.run()
    } else {
        scene.world.settle()
    }
    scene.set_status(scene.newest("web"), TaskState::Failed, "task: non-zero exit (3)");
    scene
}

#[test]
fn a_paused_update_is_critical_while_it_leaves_a_slot_failing_and_keeps_its_cause() {
    let mut scene = failed_update(true, |_| {});
    assert_eq!(scene.named(Fault::UpdatePaused).severity, Severity::Critical);
    scene.crash("web", 10, "task: non-zero exit (4)");
    scene.world.pass(5_000);
    scene.world.run();
    let found = scene.named(Fault::UpdatePaused);
    assert_eq!(
        (found.severity, scene.age(&found)),
        (Severity::Critical, 65),
        "between two crashes"
    );
    assert!(found.what.ends_with("exit (3)"), "{found:?}");
    scene.world.pass(180_000);
    assert_eq!(scene.only().severity, Severity::Warning, "all tasks run");

    let scene = failed_update(false, |config| config.order = Some(Order::START_FIRST));
    assert_eq!(scene.only().severity, Severity::Warning, "the old tasks run");
}

#[test]
fn an_automatic_rollback_is_told_until_the_next_update() {
    let mut scene = failed_update(true, |config| config.failure_action = Some(Action::ROLLBACK));
    assert_eq!(scene.named(Fault::UpdateRolledBack).severity, Severity::Warning);
    let finish = |scene: &mut Scene| {
        for _ in 0..4 {
            scene.world.pass(60_000);
            scene.world.run();
        }
    };
    finish(&mut scene);
    let found = scene.only();
    assert_eq!((found.severity, found.fault), (Severity::Notice, Fault::UpdateRolledBack));
    assert!(found.what.ends_with("failed: task: non-zero exit (3)"), "{found:?}");
    assert!(scene.explained("web").update.starts_with("the update was rolled back: task web."));
    scene.world.update("web");
    finish(&mut scene);
    assert_eq!(scene.findings(), []);
    scene.world.roll_back("web");
    finish(&mut scene);
    assert_eq!(scene.findings(), [], "the user has asked for this one");
}

#[test]
fn a_task_is_not_blamed_for_the_path_to_it_or_for_its_node() {
    type Cause = (fn(&mut Scene), Fault);
    let cases: [Cause; 4] = [
        (|s| s.path("c", &["b"], PathFault::Blocked), Fault::PortBlocked),
        (|s| s.path("b", &["c"], PathFault::Loss(30)), Fault::PacketLoss),
        (|s| s.world.set_node("b", |n| n.status.state = NodeState::Down), Fault::NodeDown),
        (|s| s.world.set_node("c", |n| n.status.state = NodeState::Down), Fault::NodeDown),
    ];
    for (inject, fault) in cases {
        let mut scene = Scene::healthy();
        let task = scene.world.state.tasks_of_node("b").next().unwrap().id.clone();
        scene.report("c", |h| h.ejected.push(EjectedTask { task, times: 4, since: Timestamp(5) }));
        assert_eq!(scene.only().fault, Fault::BackendEjected);
        inject(&mut scene);
        assert_eq!(scene.only().fault, fault);
        assert!(scene.explained("web").unused.iter().all(|task| !task.reason.contains("refuses")));
    }
}

#[test]
fn an_update_that_went_on_without_a_good_verdict_is_told() {
    let mut scene = failed_update(true, |config| config.failure_action = Some(Action::ROLLBACK));
    for _ in 0..4 {
        scene.world.pass(60_000);
        scene.world.run();
    }
    for (is_worse, severity) in [(true, Severity::Warning), (false, Severity::Notice)] {
        let figures = "9 of 9 requests failed".to_owned();
        let verification =
            shoal_model::Verification { undecided: 1, is_worse, figures, ..Default::default() };
        let mut status = UpdateStatus::begin(UpdateState::Completed, "", scene.world.now);
        (status.completed, status.verification) = (Some(status.began), Some(verification));
        scene.world.set_service("web", |service| service.update_status = Some(status));
        let found = scene.only();
        assert_eq!((found.severity, found.fault), (severity, Fault::UpdateUnverified));
        assert!(found.what.ends_with(": 9 of 9 requests failed"), "{found:?}");
    }
}

#[test]
fn a_running_task_that_does_not_serve_is_named_with_its_reason() {
    let mut scene = Scene::healthy();
    scene.world.service("deaf", 1, &[], |_| {});
    scene.world.run();
    let mut task = scene.newest("deaf");
    task.status.cause = Some(shoal_model::FailureCause::NotServing);
    scene.set_status(task, TaskState::Running, "nothing listens at port 80");
    let found = scene.only();
    assert!(found.what.ends_with("is running, but nothing listens at port 80"), "{found:?}");
    assert!(found.remedy.contains("0.0.0.0"), "{found:?}");
}

/// The remedy for the crashing service `api`, after this change to its container.
fn remedy_for_crashes(edit: impl FnOnce(&mut docker::TaskSpecContainerSpec)) -> String {
    let mut scene = Scene::healthy();
    scene.world.service("api", 1, &[], |spec| {
        edit(spec.task_template.as_mut().unwrap().container_spec.as_mut().unwrap());
    });
    scene.crash("api", 3, "task: non-zero exit (1)");
    scene.only().remedy
}

#[test]
fn a_crashing_server_that_binds_to_its_services_name_is_told_to_listen_on_all_addresses() {
    const HINT: &str = "cannot bind to api, make it listen on 0.0.0.0";
    for (command, has_hint) in [
        ("serve -b api:80", true),
        ("serve --listen=http://API:80", true),
        ("serve --bind api-2", false),
        ("serve --advertise-addr api", false),
        ("api --host 0.0.0.0", false),
    ] {
        let arguments = command.split(' ').map(str::to_owned).collect();
        let remedy = remedy_for_crashes(|container| container.args = Some(arguments));
        assert_eq!(remedy.contains(HINT), has_hint, "{command}: {remedy}");
    }
    for (variable, has_hint) in [("LISTENERS=tcp://api:9092", true), ("DB_USER=api", false)] {
        let remedy = remedy_for_crashes(|container| container.env = Some(vec![variable.into()]));
        assert_eq!(remedy.contains(HINT), has_hint, "{variable}: {remedy}");
    }
}

#[test]
fn failures_are_not_named_when_a_successor_has_come_further() {
    let mut scene = Scene::healthy();
    scene.failing(false, "No such image: app:1: manifest unknown");
    scene.world.pass(5_000);
    scene.world.run();
    assert_eq!(scene.findings(), [], "the image is there");
    scene.crash("web", 3, "task: non-zero exit (1)");
    scene.world.pass(5_000);
    scene.world.run();
    scene.world.pass(10_000);
    assert_eq!(scene.only().fault, Fault::RestartLoop);
    scene.world.pass(5_000);
    assert_eq!(scene.findings(), []);
}
