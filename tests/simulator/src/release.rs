//! A script for verified updates: a service under load gets another image.
use crate::{Answers, Script};
use shoal_model::{Mode, TaskState, UpdateStatus, VERIFY_LABEL, docker};
use std::time::Duration;

/// The service's name.
pub const WEB: &str = "web";
/// Its image before the update.
pub const OLD: &str = "stable:1";
/// Its image after the update.
pub const NEW: &str = "stable:2";
/// No update of these scripts takes longer.
const LONGEST: Duration = Duration::from_secs(900);

impl Script {
    /// A service whose updates are verified and rolled back, after it has had `rate` requests a second for a while.
    pub fn serving(
        seed: u64,
        (replicas, rate): (i64, u64),
        [old, new]: [Answers; 2],
        edit: impl FnOnce(&mut docker::ServiceSpec),
    ) -> Script {
        let labels = [(VERIFY_LABEL, "true"), ("shoal.http.ports", "80")];
        let mut spec = docker::ServiceSpec {
            name: Some(WEB.to_owned()),
            labels: Some(labels.map(|(label, value)| (label.to_owned(), value.to_owned())).into()),
            ..Default::default()
        };
        set_image(&mut spec, OLD);
        spec.mode.get_or_insert_default().replicated.get_or_insert_default().replicas =
            Some(replicas);
        spec.update_config.get_or_insert_default().failure_action =
            Some(docker::ServiceSpecUpdateConfigFailureActionEnum::ROLLBACK);
        edit(&mut spec);
        let mut script = Script::new(seed);
        script.create(&spec);
        let all = if Mode::of(&spec).is_global() { 4 } else { replicas as usize };
        assert!(script.run_until(LONGEST, |script| script.running(OLD) == all));
        let load = script.load(WEB);
        (load.rate, load.images) = (rate, [(OLD.to_owned(), old), (NEW.to_owned(), new)].into());
        script.run(Duration::from_secs(20));
        script
    }

    /// Begins the update.
    pub fn release(&mut self) {
        self.update(WEB, |spec| set_image(spec, NEW));
    }

    /// Waits for the end of the update, and of its rollback.
    pub fn outcome(&mut self) -> UpdateStatus {
        let status = |script: &Script| script.service(WEB).update_status.clone();
        let has_ended =
            self.run_until(LONGEST, |script| status(script).is_some_and(|s| !s.in_progress()));
        assert!(has_ended, "the update does not end: {:?}", status(self));
        status(self).expect("it has ended")
    }

    /// Number of the tasks with this image that run and are to run.
    pub fn running(&self, image: &str) -> usize {
        let tasks = self.state().tasks.values().filter(|task| crate::traffic::image(task) == image);
        tasks.filter(|t| [t.desired, t.status.state] == [TaskState::Running; 2]).count()
    }
}

fn set_image(spec: &mut docker::ServiceSpec, image: &str) {
    let container =
        spec.task_template.get_or_insert_default().container_spec.get_or_insert_default();
    container.image = Some(image.to_owned());
}

/// Updates a service of which one request in a hundred fails at random, in both versions. The seed decides its size,
/// its load, the order, whether new tasks are cold, and whether the leader dies.
pub fn good_release(seed: u64) -> UpdateStatus {
    let pick = |count: u64, divisor: u64| (seed / divisor % count) as usize;
    let size = ([1, 2, 3, 5, 10][pick(5, 1)], [20, 100, 300, 1_000][pick(4, 5)]);
    let old = Answers { errors: 10, ..Answers::default() };
    let new = Answers { cold: Duration::from_secs([0, 0, 4][pick(3, 1)]), ..old };
    let mut script = Script::serving(seed, size, [old, new], |spec| {
        use docker::ServiceSpecUpdateConfigOrderEnum as Order;
        let order = [Order::STOP_FIRST, Order::START_FIRST][pick(2, 20)];
        spec.update_config.get_or_insert_default().order = Some(order);
    });
    script.release();
    if pick(7, 1) < 2 {
        script.run(Duration::from_secs(4));
        script.kill_leader(Duration::from_secs(10));
    }
    script.outcome()
}

/// Updates a worker without HTTP. One connection in a hundred fails at random in the old version, and
/// `new_errors` in a thousand in the new one. The seed decides its size and its connection rate.
pub fn worker_release(seed: u64, new_errors: u64) -> UpdateStatus {
    let replicas = [2, 3, 5, 10, 1][(seed % 5) as usize];
    let answers = [10, new_errors].map(|errors| Answers { errors, ..Answers::default() });
    let mut script = Script::serving(seed, (replicas, 0), answers, |spec| {
        spec.labels.get_or_insert_default().retain(|label, _| label == VERIFY_LABEL);
    });
    script.load(WEB).calls = [1, 3, 20, 300][(seed / 5 % 4) as usize];
    script.run(Duration::from_secs(20));
    script.release();
    script.outcome()
}
