//! Clocks are wrong by hours and years, and nobody repairs anything but the clocks.
use shoal_model::{Task, TaskState, docker};
use shoal_simulator::Script;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

fn set_release(spec: &mut docker::ServiceSpec, release: u32) {
    let container = docker::TaskSpecContainerSpec {
        image: Some(format!("web:{release}")),
        ..Default::default()
    };
    spec.task_template.get_or_insert_default().container_spec = Some(container);
}

fn is_rolled_out(script: &Script) -> bool {
    let web = script.service("web");
    let serves = |task: &&Task| {
        task.spec_version == web.spec_version
            && task.is_wanted()
            && task.status.state == TaskState::Running
    };
    script.state().tasks_of_service(&web.id).filter(serves).count() == script.state().nodes.len()
}

#[test]
fn a_cluster_recovers_by_itself_once_its_clocks_are_right() {
    let mode = docker::ServiceSpecMode { global: Some(Default::default()), ..Default::default() };
    let mut spec =
        docker::ServiceSpec { name: Some("web".into()), mode: Some(mode), ..Default::default() };
    set_release(&mut spec, 1);
    for seed in 0..24 {
        let mut script = Script::with_wrong_clocks(seed, if seed % 2 == 0 { 1 } else { 3 });
        script.create(&spec);
        for release in 2..5 {
            for _ in 0..2 {
                script.move_clocks();
                script.run(MINUTE);
            }
            script.correct_clocks();
            assert!(script.run_until(3 * MINUTE, Script::are_all_connected), "seed {seed}");
            script.update("web", |spec| set_release(spec, release));
            assert!(script.run_until(10 * MINUTE, is_rolled_out), "seed {seed}");
        }
    }
}
