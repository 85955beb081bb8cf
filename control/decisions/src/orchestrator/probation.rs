//! What the updater and a new specification do with an update that is verified. The judge is [`crate::Judge`].
use shoal_model::{
    MadeBy, Service, Task, Timestamp, UpdateState, UpdateStatus, Verification,
    docker::ServiceSpecUpdateConfigFailureActionEnum as Action,
};

/// Whether a task of an update has yet to pass, or has failed and the update does not go on.
pub(super) fn is_unproven(service: &Service, task: &Task) -> bool {
    if !service.verifies() || task.made_by != MadeBy::Update {
        return false;
    }
    let config = service.spec.update_config.as_ref();
    let continues = config.and_then(|config| config.failure_action) == Some(Action::CONTINUE);
    match &service.update_status {
        Some(status) if !status.is_rollback() => {
            let through = status.verification.as_ref().map(|verification| verification.through);
            status.completed.is_none() && through.is_none_or(|through| task.meta.created > through)
                || !continues && service.verdict_against(task).is_some()
        }
        _ => false,
    }
}

/// What the message of a completed update says about its verification.
pub(super) fn conclusion(verification: &Verification) -> String {
    let Verification { passed, undecided, figures, is_worse, .. } = verification;
    match (*passed, *undecided) {
        _ if *is_worse => format!(", although the new tasks were worse: {figures}"),
        (0, 0) => String::new(),
        (_, 0) => format!(" and verified: {figures}"),
        (0, _) => format!(", but not verified: {figures}"),
        _ => format!(", but {undecided} of {} steps not verified: {figures}", passed + undecided),
    }
}

/// Lets a verified update outlast a specification that replaces no task, with its verdicts and with what it would
/// return to. Otherwise scaling would make the new version its own predecessor, and resume a paused update.
pub(super) fn carry_over(present: &Service, revised: &mut Service, now: Timestamp) {
    let status = present.update_status.as_ref();
    let is_open = match status {
        Some(status) => status.in_progress() || status.state == UpdateState::Paused,
        // The orchestrator has not seen the update yet.
        None => ![0, present.spec_version].contains(&present.previous_spec_version),
    };
    if !is_open || !present.verifies() && present.verification().is_none() {
        return;
    }
    // Without the label, or with the same labels and replicas once more, the user resumes a paused update.
    let is_scaled = revised.mode() != present.mode();
    let resumes = !revised.verifies() || !is_scaled && revised.spec.labels == present.spec.labels;
    revised.update_status = match status {
        Some(status) if status.is_paused() && resumes => Some(resumed(status, now)),
        status => status.cloned(),
    };
    revised.previous_spec = present.previous_spec.clone();
    revised.previous_spec_version = present.previous_spec_version;
    revised.previous_registry_auth = present.previous_registry_auth.clone();
    revised.previous_image_id = present.previous_image_id.clone();
    if let Some(previous) = &mut revised.previous_spec
        && is_scaled
    {
        previous.mode = revised.spec.mode.clone();
    }
}

/// All new tasks are judged again, against the same past.
fn resumed(paused: &UpdateStatus, now: Timestamp) -> UpdateStatus {
    let verification = paused.verification.as_ref().map(|earlier| Verification {
        version: earlier.version,
        old_count: earlier.old_count,
        old_errors: earlier.old_errors,
        old_rejected: earlier.old_rejected,
        old_classes: earlier.old_classes.clone(),
        ..Verification::default()
    });
    let status = UpdateStatus::begin(UpdateState::Updating, "update in progress", now);
    UpdateStatus { verification, ..status }
}
