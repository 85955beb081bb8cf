//! Where the jobs stand in their schedules. Not part of Docker's API.
use super::{methods::get, ok};
use crate::{context::ApiContext, error::Answer};
use axum::{Router, extract::State};
use serde_json::{Value, json};

pub(super) fn routes() -> Router<ApiContext> {
    Router::new().route("/shoal/schedules", get(list))
}

async fn list(State(ctx): State<ApiContext>) -> Answer {
    ctx.swarm.catch_up().await?;
    Ok(ok(ctx.read(|state| {
        Value::from_iter(state.services.values().filter_map(|service| {
            let schedule = service.schedule()?;
            // A job's time of execution begins as that of its creation, when it does not run.
            let has_run = state.tasks_of_service(&service.id).next().is_some();
            let last = service.job_status.filter(|_| has_run).map(|job| job.last_execution);
            Some(json!({
                "Service": service.name(),
                "NextRunNano": schedule.next,
                "LastRunNano": last,
                "Running": schedule.is_running,
                "Failed": schedule.failed.is_some(),
                "Skipped": schedule.skipped,
            }))
        }))
    })?))
}
