//! Jobs of `compose run` use their service's data.
use super::*;
use crate::volumes::claims;

fn start_run(world: &mut World, origin: &str) {
    world.service("run", 0, &[], |spec| {
        spec.labels = Some([(shoal_labels::RUN_OF.to_owned(), origin.to_owned())].into());
        let replicated_job = Some(docker::ServiceSpecModeReplicatedJob {
            max_concurrent: Some(1),
            total_completions: Some(1),
        });
        spec.mode = Some(docker::ServiceSpecMode { replicated_job, ..Default::default() });
        mount(spec, volume("data"));
    });
    run(world);
}

fn claimants(world: &World) -> Vec<&str> {
    claims::current(&world.state, "data").iter().map(|(claim, _)| &*claim.service).collect()
}

#[test]
fn a_run_follows_the_claim_of_its_own_service_and_leaves_none() {
    let mut world = cluster();
    for (name, node) in [("db", "n2"), ("other", "n3")] {
        world.service(name, 1, &[], |spec| {
            mount(spec, volume("data"));
            pin(spec, node);
        });
        run(&mut world);
    }
    world.scale("db", 0);
    start_run(&mut world, "db");
    assert_eq!(nodes(&world, "run"), ["n2"]);
    assert_eq!(claimants(&world), ["other", "db"]);
}

#[test]
fn a_volume_that_a_run_has_made_belongs_to_its_service() {
    let mut world = cluster();
    start_run(&mut world, "db");
    let first = nodes(&world, "run");
    remove(&mut world, "run");
    assert_eq!(claimants(&world), ["db"]);
    world.service("db", 1, &[], |spec| mount(spec, volume("data")));
    run(&mut world);
    assert_eq!(nodes(&world, "db"), first);
}

#[test]
fn a_failed_run_is_not_repeated_whatever_its_restart_policy() {
    let mut world = cluster();
    start_run(&mut world, "db");
    let task = world.running("run")[0].id.clone();
    world.end(&task, TaskState::Failed);
    world.pass(60_000);
    run(&mut world);
    assert_eq!(world.tasks("run").len(), 1);
}
