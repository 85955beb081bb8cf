//! Jobs on a schedule. Each run is an iteration, and the tasks of earlier runs stay as history.
use super::{jobs, plan::Plan, reaper, slots};
use crate::schedules::schedule_of;
use shoal_labels::Overlap;
use shoal_model::{JobStatus, Mode, Service, TaskState, Timestamp};
use std::{collections::BTreeSet, time::Duration};

/// How often it is checked whether swarm-cronjob has come or gone.
const CRONJOB_CHECK: Duration = Duration::from_secs(5);
/// A run that lies this far ahead was begun by a wrong clock, whose next time must not be waited for.
const WRONG_CLOCK: Duration = Duration::from_secs(300);
/// Most runs at a time, where they may overlap. Further ones are left out.
const MAX_OVERLAPPING: usize = 10;

/// Returns whether the service is dealt with.
pub(super) fn reconcile<'a>(plan: &mut Plan<'a>, service: &'a Service) -> bool {
    let request = &plan.state.service_config(&service.id).schedule;
    if request.as_ref().is_some_and(|request| request.is_foreign) {
        plan.is_due(plan.now.after(CRONJOB_CHECK));
    }
    let Some(Ok(schedule)) = schedule_of(plan.state, service) else {
        return service.schedule().inspect(|_| end_schedule(plan, service)).is_some();
    };
    let (mut job, now) = (service.job_status.unwrap_or_default(), plan.wall);
    let mut status = job.schedule.unwrap_or_default();
    let next = || schedule.times.after(now).unwrap_or(Timestamp(i64::MAX));
    if job.schedule.is_none()
        || (status.digest, status.replicas) != (schedule.digest, schedule.replicas)
    {
        (status.digest, status.replicas, status.next) =
            (schedule.digest, schedule.replicas, next());
    } else if job.last_execution > now.after(WRONG_CLOCK) {
        (job.last_execution, status.next) = (now, next());
    } else if schedule
        .times
        .after(now.after(WRONG_CLOCK))
        .is_some_and(|latest| status.next > latest)
    {
        tracing::debug!(
            service = service.name(),
            "a clock that was ahead has planned the next run"
        );
        status.next = next();
    } else {
        let earlier = earlier_runs(plan, service, schedule.overlap);
        if status.is_running && (earlier == 0 || schedule.overlap == Overlap::Allow) {
            let run = match service.mode() {
                Mode::ReplicatedJob { concurrent, total } => {
                    jobs::replicated(plan, service, concurrent, total)
                }
                _ => jobs::global(plan, service),
            };
            if !run.goes_on {
                (status.is_running, status.skipped) = (false, 0);
                status.failed = run.has_failed.then_some(job.iteration);
            }
        } else {
            let slots = slots::of(plan, service);
            reaper::reap(plan, service, &slots);
        }
        // Times that have passed without a leader give one run together.
        if has_come(plan, status.next) {
            status.next = next();
            let running = earlier + usize::from(status.is_running);
            match (schedule.overlap, running) {
                (Overlap::Skip, 1..) | (Overlap::Allow, MAX_OVERLAPPING..) => {
                    status.skipped = status.skipped.saturating_add(1)
                }
                _ => {
                    (job.iteration, job.last_execution) = (job.iteration + 1, now);
                    (status.is_running, status.skipped) = (true, 0);
                }
            }
        }
    }
    let job_status = Some(JobStatus { schedule: Some(status), ..job });
    if job_status != service.job_status {
        plan.put_service(Service { job_status, update_status: None, ..service.clone() });
    }
    true
}

/// [`Plan::is_due`] for a time of day.
fn has_come(plan: &mut Plan<'_>, at: Timestamp) -> bool {
    // While the state's time is ahead it runs slower, so a long wait by it would end too late.
    let is_ahead = plan.now > plan.wall;
    plan.is_due(if is_ahead { plan.now.after(at.since(plan.wall).min(CRONJOB_CHECK)) } else { at })
}

/// Stops what may not go on of earlier runs. Returns how many of them have not ended.
fn earlier_runs(plan: &mut Plan<'_>, service: &Service, overlap: Overlap) -> usize {
    let is_replaced =
        overlap == Overlap::Replace && service.schedule().is_some_and(|s| s.is_running);
    let (state, mut running) = (plan.state, BTreeSet::new());
    for task in
        state.tasks_of_service(&service.id).filter(|t| t.job_iteration != service.iteration())
    {
        let goes_on = !task.status.state.is_terminal() && !plan.is_lost(task);
        if jobs::may_still_run(task)
            && (is_replaced || !goes_on || task.desired == TaskState::Ready)
        {
            plan.retire(task, "it belongs to an earlier scheduled run");
        }
        running.extend(goes_on.then_some(task.job_iteration));
    }
    running.len()
}

/// A job runs once more, as after any update. Another service loses the tasks of its runs first.
fn end_schedule(plan: &mut Plan<'_>, service: &Service) {
    let (state, last_execution) = (plan.state, plan.wall);
    let job = service.job_status.filter(|_| Mode::of(&service.spec).is_job());
    if job.is_none() {
        state
            .tasks_of_service(&service.id)
            .for_each(|task| plan.remove(task, "its service's schedule was removed"));
    }
    let job_status =
        job.map(|job| JobStatus { iteration: job.iteration + 1, last_execution, schedule: None });
    plan.put_service(Service { job_status, ..service.clone() });
}

#[cfg(test)]
mod tests;
