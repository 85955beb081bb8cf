//! Holds back the first tasks with volumes until their stack is complete. Clients create a stack's
//! services one by one, and a new volume should be made where all that share it can run.
//! The same holds for the node of a placement group, and for the site of a cache whose callers
//! also use a database.
use super::plan::Plan;
use crate::{sites::has_only_callers, volumes::mounts_volumes};
use shoal_model::{PlacementGroup, Service};
use std::time::Duration;

/// Label that clients give to the services of a stack.
const STACK: &str = "com.docker.stack.namespace";

/// A stack is complete if no service was added for this time. A client asks a registry in between.
const QUIET: Duration = Duration::from_secs(2);

/// A service does not wait longer, whatever is added.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// Whether the service is to get no tasks yet.
pub(super) fn is_arriving(plan: &mut Plan<'_>, service: &Service) -> bool {
    let state = plan.state;
    let waits = plan.now.since(service.meta.created) < MAX_WAIT
        && stack(service).is_some()
        && service.run_of().is_none()
        // With this label, the client has already chosen a node that suits the whole stack.
        && crate::schedules::label(&service.spec, shoal_labels::FIRST_NODE).is_none()
        && !service.mode().is_global()
        && (service.spec.task_template.as_ref().is_some_and(mounts_volumes)
            || PlacementGroup::of(&service.spec).is_some()
            || has_only_callers(state, service))
        && state.tasks_of_service(&service.id).next().is_none();
    if !waits {
        return false;
    }
    let siblings = state.services.values().filter(|other| stack(other) == stack(service));
    let newest = siblings.map(|other| other.meta.created).max().unwrap_or_default();
    // A time far in the future is that of a clock that was wrong.
    newest.since(plan.now) < QUIET && !plan.is_due(newest.after(QUIET))
}

fn stack(service: &Service) -> Option<&String> {
    service.spec.labels.as_ref()?.get(STACK)
}
