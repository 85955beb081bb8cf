//! Volumes that several stacks use. `shoal-stack-plan` tests whole sequences of commands.
use super::{shared::label, *};
use crate::{calls, protection};
use shoal_labels::BACKUP;
use shoal_model::{
    DataFormat,
    data::{DangerKind, DeletionRequest, Kept},
    stacks::{HISTORIES, History, MountRecord, Revision, RevisionNumber, USES, Uses},
};

const STACK: &str = "com.docker.stack.namespace";

fn with_records() -> World {
    let mut world = cluster();
    world.apply(vec![world.state.migration(DataFormat::V7)]);
    world
}

/// Makes a service one of this stack, with the stack's own volume `rows`.
fn join(spec: &mut docker::ServiceSpec, stack: &str) {
    label(spec, STACK, stack);
    let labels = Some([(STACK.to_owned(), stack.to_owned())].into());
    let volume_options = Some(docker::MountVolumeOptions { labels, ..Default::default() });
    mount(spec, docker::Mount { volume_options, target: Some("/data".into()), ..volume("rows") });
}

fn up(world: &mut World, stack: &str) {
    world.service(&format!("{stack}_db"), 1, &[], |spec| join(spec, stack));
    run(world);
    world.pass(10_000);
    run(world);
}

fn down(world: &mut World, service: &str) {
    world.apply(calls::remove_service(&world.state, &format!("svc-{service}")).unwrap());
    run(world);
    world.apply(protection::plan(&world.state, &Default::default()));
}

fn delete(world: &mut World, stack: &str) -> Option<Kept> {
    let volumes = Some(["rows".to_owned()].into());
    let request = DeletionRequest { stack: stack.into(), volumes, ..DeletionRequest::default() };
    let mut verdict = deletion::decide(&world.state, &request).unwrap();
    world.apply(verdict.changes);
    verdict.deletions.pop().unwrap().kept
}

/// The dangers of `staging_db`, which is like `blog_db` apart from the edit.
fn of_staging(world: &World, edit: impl FnOnce(&mut docker::ServiceSpec)) -> Vec<DangerKind> {
    let mut other = World::new();
    other.service("staging_db", 1, &[], |spec| {
        join(spec, "staging");
        edit(spec);
    });
    let forecast = dangers::forecast(&world.state, &[other.of("staging_db").spec.clone()]);
    forecast.unwrap().dangers.into_iter().map(|danger| danger.kind).collect()
}

fn container(spec: &mut docker::ServiceSpec) -> &mut docker::TaskSpecContainerSpec {
    template(spec).container_spec.as_mut().unwrap()
}

fn first_mount(spec: &mut docker::ServiceSpec) -> &mut docker::Mount {
    &mut container(spec).mounts.as_mut().unwrap()[0]
}

fn as_external(spec: &mut docker::ServiceSpec) {
    first_mount(spec).volume_options = None;
}

#[test]
fn an_external_volume_keeps_its_stack_s_data_after_down_with_volumes() {
    let mut world = with_records();
    world.service("blog_db", 1, &[], |spec| {
        join(spec, "blog");
        as_external(spec);
    });
    run(&mut world);
    world.pass(10_000);
    run(&mut world);
    let twin = |is_removed| [DangerKind::SameProgram { stack: "blog".into(), is_removed }];
    assert_eq!(of_staging(&world, as_external), twin(false));
    down(&mut world, "blog_db");
    assert_eq!(delete(&mut world, "blog"), Some(Kept::Foreign));
    assert_eq!(of_staging(&world, as_external), twin(true));
}

#[test]
fn only_the_same_program_that_writes_a_volume_is_a_danger() {
    let mut world = with_records();
    up(&mut world, "blog");
    let twin = |is_removed| [DangerKind::SameProgram { stack: "blog".into(), is_removed }];
    assert_eq!(of_staging(&world, |_| {}), twin(false));
    assert_eq!(of_staging(&world, |spec| shoal_model::set_replicas(spec, 0)), twin(false));
    assert_eq!(of_staging(&world, as_external), twin(false));
    assert_eq!(of_staging(&world, |spec| container(spec).image = Some("tool".into())), []);
    assert_eq!(of_staging(&world, |spec| first_mount(spec).read_only = Some(true)), []);
    let migration =
        |spec: &mut docker::ServiceSpec| container(spec).args = Some(vec!["migrate".into()]);
    assert_eq!(of_staging(&world, migration), []);
    let run_once = |spec: &mut docker::ServiceSpec| {
        migration(spec);
        label(spec, shoal_labels::RUN_OF, "staging_db");
    };
    assert_eq!(of_staging(&world, run_once), twin(false));
    world.revise("blog_db", crate::Revision::None, |spec| pin(spec, "n1"));
    assert_eq!(of_staging(&world, |spec| pin(spec, "n2")), []);
    down(&mut world, "blog_db");
    assert_eq!(of_staging(&world, |_| {}), twin(true));
}

#[test]
fn a_stack_whose_name_begins_its_image_s_name_has_the_same_program_as_its_copy() {
    let gitlab = |spec: &mut docker::ServiceSpec| {
        container(spec).image = Some("gitlab/gitlab-ce:18".into());
    };
    let mut world = with_records();
    up(&mut world, "gitlab");
    world.revise("gitlab_db", crate::Revision::None, gitlab);
    let twin = |is_removed| [DangerKind::SameProgram { stack: "gitlab".into(), is_removed }];
    assert_eq!(of_staging(&world, gitlab), twin(false));
    down(&mut world, "gitlab_db");
    assert_eq!(of_staging(&world, gitlab), twin(true));
}

/// Gives the service two replicas, and its volume this name.
fn with_name(spec: &mut docker::ServiceSpec, name: &str) {
    shoal_model::set_replicas(spec, 2);
    first_mount(spec).source = Some(name.to_owned());
}

fn up_with_name(world: &mut World, stack: &str, name: &str) {
    world.service(&format!("{stack}_db"), 2, &[], |spec| {
        join(spec, stack);
        with_name(spec, name);
    });
    run(world);
    world.pass(10_000);
    run(world);
}

#[test]
fn a_template_is_a_danger_only_if_both_stacks_get_one_name() {
    for (production, staging, is_same) in [
        ("rows-{{.Task.Slot}}", "rows-{{.Task.Slot}}", true),
        ("rows-{{.Task.Slot}}", "rows-{{ .Task.Slot | printf \"%s\" }}", true),
        ("rows-{{.Task.Slot}}", "rows-2", true),
        ("rows-2", "rows-{{.Task.Slot}}", true),
        ("rows-{{.Node.Hostname}}", "rows-{{.Node.Hostname}}", true),
        ("rows-{{.Task.Slot}}", "rows-3", false),
        ("rows-{{.Task.Slot}}", "test-{{.Task.Slot}}", false),
        ("{{.Service.Name}}-{{.Task.Slot}}", "{{.Service.Name}}-{{.Task.Slot}}", false),
        ("rows-{{.Service.ID}}", "rows-{{.Service.ID}}", false),
        ("rows-{{.Task.ID}}", "rows-{{.Task.ID}}", false),
    ] {
        let mut world = with_records();
        up_with_name(&mut world, "blog", production);
        let mut dangers = of_staging(&world, |spec| with_name(spec, staging));
        dangers.retain(|kind| matches!(kind, DangerKind::SameProgram { .. }));
        assert_eq!(dangers.len(), usize::from(is_same), "{production} and {staging}");
    }
}

#[test]
fn the_volumes_of_all_slots_are_reported_remembered_and_deleted() {
    const NAME: &str = "rows-{{.Task.Slot}}";
    let delete = |world: &mut World, stack: &str| {
        let volumes = Some([NAME.to_owned()].into());
        let request = DeletionRequest { stack: stack.into(), volumes, ..Default::default() };
        let verdict = deletion::decide(&world.state, &request).unwrap();
        world.apply(verdict.changes);
        Vec::from_iter(verdict.deletions.into_iter().map(|deletion| deletion.kept))
    };
    let mut world = with_records();
    up_with_name(&mut world, "blog", NAME);
    up_with_name(&mut world, "staging", NAME);
    assert_eq!(other_stacks::findings(&world.state).len(), 1);
    let first = ["rows-1".to_owned().into()].into();
    world.apply(usage::allow_sharing(&world.state, "staging", &first).unwrap());
    assert_eq!(other_stacks::findings(&world.state), []);

    down(&mut world, "staging_db");
    assert_eq!(delete(&mut world, "staging"), vec![Some(Kept::LeftTo("blog".into())); 2]);
    down(&mut world, "blog_db");
    assert_eq!(
        of_staging(&world, |spec| with_name(spec, NAME)),
        [DangerKind::SameProgram { stack: "blog".into(), is_removed: true }]
    );
    assert_eq!(delete(&mut world, "blog"), [None, None]);
}

#[test]
fn sharing_that_exists_continues_and_is_reported_until_it_is_allowed() {
    let mut world = with_records();
    up(&mut world, "blog");
    up(&mut world, "staging");
    assert_eq!(of_staging(&world, |_| {}), []);
    let reported = other_stacks::findings(&world.state);
    assert_eq!(
        Vec::from_iter(reported.iter().map(|finding| &finding.object)),
        ["service staging_db"]
    );
    world.apply(
        usage::allow_sharing(&world.state, "staging", &["rows".to_owned().into()].into()).unwrap(),
    );
    assert_eq!(other_stacks::findings(&world.state), []);

    let mut world = with_records();
    up(&mut world, "blog");
    up(&mut world, "staging");
    down(&mut world, "staging_db");
    assert_eq!(of_staging(&world, |_| {}), []);
}

#[test]
fn consent_to_a_volume_that_no_node_reports_lasts_while_a_service_mounts_it() {
    let mut world = with_records();
    world.service("blog_db", 0, &[], |spec| {
        join(spec, "blog");
        as_external(spec);
    });
    let volumes = ["rows", "other"].map(|name| name.to_owned().into()).into();
    world.apply(usage::allow_sharing(&world.state, "staging", &volumes).unwrap());
    world.apply(protection::plan(&world.state, &Default::default()));
    assert!(usage::of_stack(&world.state, "rows", "staging").unwrap().has_consent);
    assert!(usage::of_stack(&world.state, "other", "staging").is_none());
    down(&mut world, "blog_db");
    assert!(usage::of_stack(&world.state, "rows", "staging").is_none());
}

#[test]
fn a_volume_is_mounted_on_its_node_until_its_service_is_removed_and_elsewhere_for_others() {
    use shoal_model::VolumeStanding::{Elsewhere, Free, Mounted};
    let standings = |world: &World, volume: &str| {
        ["n1", "n2"].map(|node| volume_standing(&world.state, node, volume))
    };
    let mut world = with_records();
    up(&mut world, "blog");
    world.revise("blog_db", crate::Revision::None, |spec| shoal_model::set_replicas(spec, 0));
    run(&mut world);
    let elsewhere = Elsewhere("host-n1".into());
    assert_eq!(standings(&world, "rows"), [Mounted("blog_db".into()), elsewhere.clone()]);
    assert_eq!(standings(&world, "rows2"), [Free, Free]);
    down(&mut world, "blog_db");
    assert_eq!(standings(&world, "rows"), [Free, elsewhere]);
}

#[test]
fn a_stopped_service_mounts_the_volumes_of_all_slots_and_a_smaller_one_does_not() {
    let mut world = with_records();
    up_with_name(&mut world, "blog", "rows-{{.Task.Slot}}");
    let is_mounted = |world: &World| {
        let standings = NODES.map(|node| volume_standing(&world.state, node, "rows-2"));
        standings.contains(&shoal_model::VolumeStanding::Mounted("blog_db".into()))
    };
    for (replicas, expected) in [(2, true), (0, true), (1, false)] {
        world.scale("blog_db", replicas);
        run(&mut world);
        assert_eq!(is_mounted(&world), expected, "{replicas} replicas");
    }
}

#[test]
fn a_drained_node_s_own_copy_is_free_while_the_service_has_another() {
    let mut world = with_records();
    world.global("agent", |spec| mount(spec, volume("rows")));
    run(&mut world);
    let drain = |world: &mut World, node: &str| {
        world.set_node(node, |node| node.availability = Availability::Drain);
        run(world);
    };
    let is_free = |world: &World, node: &str| {
        volume_standing(&world.state, node, "rows") == shoal_model::VolumeStanding::Free
    };
    drain(&mut world, "n1");
    assert_eq!(NODES.map(|node| is_free(&world, node)), [true, false, false]);
    drain(&mut world, "n2");
    drain(&mut world, "n3");
    assert_eq!(NODES.map(|node| is_free(&world, node)), [false; 3]);
}

#[test]
fn the_last_stack_that_has_used_a_volume_deletes_it() {
    let mut world = with_records();
    up(&mut world, "blog");
    up(&mut world, "staging");
    assert_eq!(delete(&mut world, "blog"), Some(Kept::StaysMounted("blog_db".into())));
    down(&mut world, "blog_db");
    down(&mut world, "staging_db");
    assert_eq!(delete(&mut world, "test"), Some(Kept::Foreign));
    assert_eq!(delete(&mut world, "staging"), Some(Kept::LeftTo("blog".into())));
    world.lose("n1");
    assert_eq!(delete(&mut world, "blog"), Some(Kept::NodeDown("host-n1".into())));
    set_state(&mut world, "n1", NodeState::Ready);
    assert_eq!(delete(&mut world, "staging"), Some(Kept::Foreign));
    assert_eq!(delete(&mut world, "blog"), None);
}

#[test]
fn a_stack_that_an_earlier_version_has_removed_keeps_its_volume() {
    let mut world = with_records();
    set_volume(&mut world, "n1", "rows", true);
    let record = MountRecord {
        service: "blog_db".into(),
        target: "/data".into(),
        source: "rows".into(),
        data: DataId::parse("rows"),
        nodes: Default::default(),
        is_writable: true,
    };
    let programs = [("blog_db".to_owned(), "image".to_owned())].into();
    let uses = serde_json::to_vec(&Uses { mounts: vec![record], programs, ..Uses::default() });
    let revisions = vec![Revision { number: RevisionNumber(1), ..Revision::default() }];
    world.apply(USES.put(&world.state, "blog", RevisionNumber(1), &uses.unwrap()).unwrap());
    world.apply(
        HISTORIES.put(&world.state, "blog", &History { revisions, ..History::default() }).unwrap(),
    );
    assert_eq!(of_staging(&world, |_| {}).len(), 1);
    up(&mut world, "test");
    down(&mut world, "test_db");
    assert_eq!(delete(&mut world, "test"), Some(Kept::LeftTo("blog".into())));
    assert_eq!(delete(&mut world, "blog"), None);
}

#[test]
fn a_sharer_that_declines_backups_does_not_end_them_in_any_order_of_removal() {
    for order in [["saver", "web"], ["web", "saver"]] {
        let mut world = with_records();
        for (name, schedule) in [("saver", "@daily"), ("web", "none")] {
            world.service(name, 1, &[], |spec| {
                join(spec, "blog");
                label(spec, BACKUP, schedule);
            });
        }
        world.pass(10_000);
        run(&mut world);
        order.iter().for_each(|service| down(&mut world, service));
        assert_eq!(delete(&mut world, "blog"), Some(Kept::Protected), "{order:?}");
    }
}
