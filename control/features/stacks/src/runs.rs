//! Decides when a job of `compose run` is removed without its client. Renewals are not stored: as
//! with leases, each leader counts from when it first sees a job.
use shoal_model::{
    Service, State, stack_in,
    stacks::{RUN_TIME, StackCall},
};
use std::{collections::BTreeMap, time::Duration};

/// The runs during one term. Times count from the term's start.
#[derive(Default)]
pub(crate) struct Runs {
    /// When each was last needed, by its service's id. Only existing services have an entry.
    needed: BTreeMap<String, Duration>,
}

impl Runs {
    /// A job that does not exist is no error, since its client may still be building its image.
    pub(crate) fn handle_renewal(&mut self, state: &State, call: &StackCall, now: Duration) {
        let is_run_of_stack = |job: &&Service| {
            job.run_of().is_some() && stack_in(job.spec.labels.as_ref()) == Some(&call.stack)
        };
        if let Some(job) = state.service_named(&call.lease.0).filter(is_run_of_stack) {
            self.needed.insert(job.id.clone(), now);
        }
    }

    /// The ids of the services to remove.
    pub(crate) fn handle_timeout(&mut self, state: &State, now: Duration) -> Vec<String> {
        self.needed.retain(|id, _| state.services.contains_key(id));
        let mut abandoned = Vec::new();
        for job in state.services.values().filter(|service| service.run_of().is_some()) {
            let needed = self.needed.entry(job.id.clone()).or_insert(now);
            if works_alone(state, job) {
                *needed = now;
            } else if now.saturating_sub(*needed) >= RUN_TIME {
                tracing::debug!(service = job.name(), "removing a run that has no client");
                abandoned.push(job.id.clone());
            }
        }
        abandoned
    }

    /// Whether [`Runs::handle_timeout`] has nothing to do until the next call.
    pub(crate) fn is_idle(&self) -> bool {
        self.needed.is_empty()
    }
}

/// Whether it was started with `--detach`, and has not ended.
fn works_alone(state: &State, job: &Service) -> bool {
    let container = job.spec.task_template.as_ref().and_then(|task| task.container_spec.as_ref());
    let mut tasks = state.tasks_of_service(&job.id);
    container.is_none_or(|container| container.open_stdin != Some(true))
        && tasks.any(|task| task.is_wanted() && !task.status.state.is_terminal())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use shoal_model::{
        Change, Object, Timestamp,
        stacks::{LeaseAction, LeaseId},
    };
    use std::sync::Arc;

    fn state() -> State {
        let mut state = State::default();
        for (name, label) in [("shop_app", "other"), ("shop_app-run-1", "shoal.run.of")] {
            let spec = json!({
                "Name": name,
                "Labels": { "com.docker.stack.namespace": "shop", label: "shop_app" },
                "TaskTemplate": { "ContainerSpec": { "OpenStdin": true } },
            });
            let spec = serde_json::from_value(spec).unwrap();
            let service = Arc::new(Service::new(name.to_owned(), spec, Timestamp(1)));
            let changes = vec![Change::Put(Object::Service(service))];
            state.apply(state.version + 1, Timestamp(1), changes).unwrap();
        }
        state
    }

    fn renewal(stack: &str, job: &str) -> StackCall {
        StackCall { stack: stack.into(), lease: LeaseId(job.into()), action: LeaseAction::RenewRun }
    }

    #[test]
    fn a_run_stays_only_while_a_client_of_its_stack_renews_it() {
        let state = state();
        let mut runs = Runs::default();
        assert!(runs.handle_timeout(&state, RUN_TIME * 5).is_empty(), "a new leader counts anew");
        runs.handle_renewal(&state, &renewal("shop", "shop_app-run-1"), RUN_TIME * 6);
        assert!(runs.handle_timeout(&state, RUN_TIME * 6).is_empty());
        runs.handle_renewal(&state, &renewal("blog", "shop_app-run-1"), RUN_TIME * 7);
        assert_eq!(runs.handle_timeout(&state, RUN_TIME * 7), ["shop_app-run-1"]);
    }

    #[test]
    fn renewals_of_other_names_are_not_kept() {
        let mut runs = Runs::default();
        for job in ["shop_app", "shop_missing"] {
            runs.handle_renewal(&state(), &renewal("shop", job), Duration::ZERO);
        }
        assert!(runs.is_idle());
    }
}
