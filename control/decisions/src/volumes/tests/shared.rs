//! Replicas that share one copy, and changes of their placement.
use super::*;
use crate::protection::{self, Omission};
use shoal_labels::{BACKUP, STANDBY, VOLUME_COPIES};
use shoal_model::{MoveRequest, data::DangerKind, set_replicas};

pub(super) fn label(spec: &mut docker::ServiceSpec, name: &str, value: &str) {
    spec.labels.get_or_insert_default().insert(name.to_owned(), value.to_owned());
}

fn constrain(spec: &mut docker::ServiceSpec, constraint: &str) {
    template(spec).placement.get_or_insert_default().constraints = Some(vec![constraint.into()]);
}

/// `web` has these replicas on the volume `up`.
fn with_web(replicas: i64, edit: impl FnOnce(&mut docker::ServiceSpec)) -> World {
    let mut world = cluster();
    for id in NODES {
        world.set_node(id, |node| {
            let description = node.description.as_mut().unwrap();
            description.volume_marks = Some(Vec::new());
        });
    }
    world.service("web", replicas, &[], |spec| {
        mount(spec, volume("up"));
        edit(spec);
    });
    run(&mut world);
    world
}

fn edited(world: &World, edit: impl FnOnce(&mut docker::ServiceSpec)) -> docker::ServiceSpec {
    let mut spec = world.of("web").spec.clone();
    edit(&mut spec);
    spec
}

/// Updates `web` as a deployment does, and returns the messages.
fn deploy(world: &mut World, edit: impl FnOnce(&mut docker::ServiceSpec)) -> String {
    let mut spec = edited(world, |spec| spec.labels = None);
    edit(&mut spec);
    let present = Some(&world.of("web").spec);
    let messages = protection::carry(&world.state, present, &mut spec, Omission::Keeps).unwrap();
    world.revise("web", Revision::Placement, |stored| *stored = spec);
    run(world);
    messages.join("\n")
}

fn kinds(world: &World, edit: impl FnOnce(&mut docker::ServiceSpec)) -> Vec<DangerKind> {
    let forecast = dangers::forecast(&world.state, &[edited(world, edit)]).unwrap();
    forecast.dangers.into_iter().map(|danger| danger.kind).collect()
}

fn one(spec: &mut docker::ServiceSpec) {
    label(spec, VOLUME_COPIES, "one");
}

fn faults(world: &World) -> Vec<Fault> {
    let status = cluster_status(&world.state, &HealthReports::new(), world.now);
    let of_web = status.findings.into_iter().filter(|finding| finding.object == "service web");
    of_web.map(|finding| finding.fault).collect()
}

#[test]
fn replicas_and_readers_run_beside_the_one_copy_also_after_scaling() {
    let mut world = with_web(2, one);
    world.service("nginx", 2, &[], |spec| {
        mount(spec, read_only("up"));
        one(spec);
    });
    world.scale("web", 4);
    run(&mut world);
    assert_eq!(nodes(&world, "web"), ["n1"; 4]);
    remove(&mut world, "web");
    world.scale("nginx", 3);
    run(&mut world);
    assert_eq!(nodes(&world, "nginx"), ["n1"; 3]);
}

#[test]
fn without_the_label_or_on_a_disposable_volume_each_node_has_its_own_copy() {
    assert_eq!(nodes(&with_web(3, |_| {}), "web"), NODES);
    let mut world = cluster();
    world.service("web", 3, &[], |spec| {
        mount(spec, disposable_volume("cache"));
        one(spec);
    });
    run(&mut world);
    assert_eq!(nodes(&world, "web"), NODES);
}

#[test]
fn a_shared_volume_can_have_backups_and_a_standby() {
    let world = with_web(3, one);
    for name in [BACKUP, STANDBY] {
        let check = |spec| protection::check_service(&spec, name);
        check(edited(&world, |_| {})).unwrap();
        let per_node = edited(&world, |spec| spec.labels = None);
        assert!(check(per_node.clone()).unwrap_err().contains(VOLUME_COPIES));
        let mut pinned = per_node;
        pin(&mut pinned, "n1");
        check(pinned).unwrap();
    }
}

#[test]
fn pinned_replicas_keep_running_until_their_volume_has_followed_the_constraint() {
    let mut world = with_web(3, |spec| pin(spec, "n1"));
    assert_eq!(kinds(&world, |spec| pin(spec, "n2")), [DangerKind::Waits]);
    deploy(&mut world, |spec| pin(spec, "n2"));
    assert_eq!(nodes(&world, "web"), ["n1"; 3]);
    let waiting = world.tasks("web").into_iter().find(|task| task.awaits_scheduling()).unwrap();
    assert!(waiting.status.err.contains("`shoal volume move up NODE`"), "{}", waiting.status.err);

    let request = MoveRequest { volume: "up".into(), ..MoveRequest::default() };
    world.apply(moves::begin(&world.state, &request, world.now).unwrap());
    let current = |world: &World| world.state.nodes["n1"].volume_moves[0].clone();
    let source = &world.state.nodes["n1"];
    world.apply(moves::switch(&world.state, source, &current(&world), world.now).unwrap());
    run(&mut world);
    set_volume(&mut world, "n2", "up", true);
    let source = &world.state.nodes["n1"];
    world.apply(moves::complete(&world.state, source, &current(&world)).unwrap());
    for _ in 0..4 {
        world.pass(10_000);
        run(&mut world);
    }
    assert_eq!(nodes(&world, "web"), ["n2"; 3]);
}

#[test]
fn a_change_is_rejected_only_if_it_leaves_every_copy_behind() {
    let world = with_web(2, |_| {});
    assert_eq!(nodes(&world, "web"), ["n1", "n2"]);
    let check = |edit: &dyn Fn(&mut docker::ServiceSpec)| {
        dangers::check(&world.state, &edited(&world, edit))
    };
    let refusal = check(&|spec| pin(spec, "n3")).unwrap_err().to_string();
    assert!(refusal.starts_with("web would start without the volume up"), "{refusal}");
    check(&|spec| pin(spec, "n2")).unwrap();
    check(&|spec| constrain(spec, "node.id != n1")).unwrap();
    check(&|spec| constrain(spec, "node.labels.later == true")).unwrap();
    check(&|spec| {
        pin(spec, "n3");
        label(spec, VOLUME_COPIES, "per-node");
    })
    .unwrap();
    check(&|spec| {
        pin(spec, "n3");
        spec.name = Some("other".into());
    })
    .unwrap();
}

#[test]
fn tasks_wait_if_only_a_node_without_the_data_comes_to_meet_their_constraint() {
    let mut world = with_web(2, |_| {});
    deploy(&mut world, |spec| constrain(spec, "node.labels.db == yes"));
    let mark = |world: &mut World, id| {
        world.set_node(id, |node| drop(node.labels.insert("db".into(), "yes".into())));
        for _ in 0..4 {
            world.pass(10_000);
            run(world);
        }
    };
    mark(&mut world, "n3");
    assert!(!nodes(&world, "web").contains(&"n3".to_owned()));
    assert_eq!(faults(&world), [Fault::VolumeUnavailable]);
    mark(&mut world, "n1");
    assert!(nodes(&world, "web").contains(&"n1".to_owned()));
}

#[test]
fn an_empty_label_counts_as_none_and_a_wrong_one_is_rejected() {
    let mut world = with_web(3, one);
    deploy(&mut world, |spec| label(spec, VOLUME_COPIES, ""));
    assert_eq!(world.of("web").spec.labels.as_ref().unwrap()[VOLUME_COPIES], "one");
    let wrong = edited(&world, |spec| label(spec, VOLUME_COPIES, "single"));
    assert_eq!(dangers::check(&world.state, &wrong), Err(dangers::Rejection::InvalidLabel));
}

#[test]
fn a_global_service_does_not_leave_its_only_copy_either() {
    let mut world = cluster();
    world.global("web", |spec| {
        mount(spec, volume("up"));
        pin(spec, "n1");
    });
    run(&mut world);
    assert_eq!(kinds(&world, |spec| pin(spec, "n2")), [DangerKind::LeftBehind]);
    assert_eq!(kinds(&world, |spec| template(spec).placement = None), []);
}

#[test]
fn replicas_that_would_get_empty_copies_are_named() {
    let world = with_web(1, |_| {});
    assert_eq!(kinds(&world, |spec| set_replicas(spec, 3)), [DangerKind::Split]);
    let shared = |spec: &mut docker::ServiceSpec| {
        set_replicas(spec, 3);
        one(spec);
    };
    assert_eq!(kinds(&world, shared), []);
    let limited = |spec: &mut docker::ServiceSpec| {
        shared(spec);
        template(spec).placement.get_or_insert_default().max_replicas = Some(1);
    };
    assert_eq!(kinds(&world, limited), [DangerKind::Waits]);
    let world = with_web(2, |_| {});
    assert_eq!(kinds(&world, |spec| set_replicas(spec, 3)), [DangerKind::Growth]);
    assert_eq!(kinds(&world, |_| {}), []);
}

#[test]
fn neither_a_file_without_the_label_nor_a_rollback_scatters_the_replicas() {
    let mut world = with_web(1, |_| {});
    deploy(&mut world, one);
    world.roll_back("web");
    let said = deploy(&mut world, |spec| set_replicas(spec, 3));
    assert!(said.contains("stay with the one copy of volume up"), "{said}");
    assert_eq!(nodes(&world, "web"), ["n1"; 3]);
}

#[test]
fn separate_copies_stay_in_use_until_an_operator_chooses_one() {
    let mut world = with_web(3, |_| {});
    let said = deploy(&mut world, one);
    assert!(said.contains("already have separate copies"), "{said}");
    world.update("web");
    for _ in 0..4 {
        world.pass(10_000);
        run(&mut world);
    }
    assert_eq!(nodes(&world, "web"), NODES);
    assert_eq!(faults(&world), [Fault::VolumeSplit]);

    choose(&mut world, "up", Some("n2")).unwrap();
    world.pass(10_000);
    run(&mut world);
    assert_eq!(nodes(&world, "web"), ["n2"; 3]);
    assert_eq!(deploy(&mut world, one), "");
    assert_eq!(faults(&world), []);
}
