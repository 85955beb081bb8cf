//! `compose logs`.
use super::{Target, is_run};
use crate::{
    args::{ComposeLogs, LogLines, LogStyle},
    commands::{ended_logs, service_logs::LineFormat, stack},
    error::CliResult,
    text::at,
};
use shoal_labels::STOPPED;
use shoal_stack_plan::Spec as _;

pub(super) async fn run(target: &Target<'_>, args: ComposeLogs) -> CliResult<()> {
    let ComposeLogs { services, follow, since, until, tail, timestamps, style } = args;
    let lines = LogLines { details: false, follow, since, tail, timestamps };
    let deployed = target.deployed().await?;
    let tasks = stack::facts::tasks(target.client, &target.name).await?;
    let mut shown = Vec::new();
    for (name, service) in deployed.iter().filter(|(_, service)| !is_run(service)) {
        if !services.is_empty() && !services.iter().any(|key| key == target.key_of(service)) {
            continue;
        }
        // A stop removes a replicated service's tasks, but their nodes keep the end of each log.
        let has_tasks = tasks.iter().any(|task| at(task, "/ServiceID") == service.id);
        if service.spec.label(STOPPED).is_some() && !has_tasks && until.is_none() {
            let past = LogLines { follow: false, ..lines.clone() };
            ended_logs::run(target.client, name, &past, format(style)).await?;
        }
        shown.push(name.clone());
    }
    if shown.is_empty() {
        return Ok(());
    }
    stack::logs::run(target.client, &target.name, &shown, lines, until.as_deref(), format(style))
        .await
}

pub(super) fn format(style: LogStyle) -> LineFormat {
    let raw = style.no_log_prefix;
    LineFormat { raw, no_task_ids: true, merges_streams: true, ..LineFormat::default() }
}
