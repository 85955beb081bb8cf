//! `compose stop`, `start` and `restart`. They hold the stack's lease, but record no revision.
use super::{Order, PATIENCE, Target, no_such_service, with_dependencies};
use crate::{
    args::ComposeStop,
    client::Client,
    commands::{
        service,
        stack::{ENDED, Lease, POLL_INTERVAL, deployment::Deployment, facts},
        task::{self, Names},
    },
    error::{CliError, CliResult},
    signals::kill_path,
    text::at,
};
use serde_json::Value;
use shoal_model::stacks::Outcome;
use shoal_stack_plan::{LiveService, Plan, Spec as _, stopped};
use std::time::{Duration, Instant};
use tokio::time::sleep;

pub(super) async fn stop(
    target: &Target<'_>,
    named: &[String],
    timeout: Option<u32>,
) -> CliResult<()> {
    let lease = Lease::acquire(target.client, &target.name, &target.output).await?;
    let client = lease.client();
    let halt = async |service: &LiveService| {
        target.output.step(format!("Stopping service {}", service.spec.name()));
        let changed = service::change(client, &service.id, "", (false, false), |spec| {
            *spec = stopped(spec).map_err(|error| error.to_string())?;
            Ok(())
        });
        changed.await.map(drop)
    };
    let result = async {
        let deployed = target.deployed().await?;
        for group in last_first(target.order(named, &deployed)?) {
            let group = group.iter().filter_map(|key| deployed.get(&target.full_name(key)));
            end_tasks(client, &Vec::from_iter(group), timeout, &halt).await?;
        }
        Ok(())
    };
    let result: CliResult<()> = result.await;
    result.and(lease.finish(Outcome::Succeeded).await)
}

pub(super) async fn start(target: &Target<'_>, named: &[String]) -> CliResult<()> {
    bring_up(target, named, false).await
}

pub(super) async fn restart(target: &Target<'_>, args: &ComposeStop) -> CliResult<()> {
    // A rolling update has no time limit of its own.
    if args.timeout.is_some() {
        stop(target, &args.services, args.timeout).await?;
    }
    bring_up(target, &args.services, true).await
}

async fn bring_up(target: &Target<'_>, named: &[String], restarts: bool) -> CliResult<()> {
    let flags = target.rollout();
    let output = target.output.clone();
    let mut deployment = Deployment::open(target.client, &target.name, &flags, output).await?;
    deployment.awaits_start = true;
    let result = async {
        let cluster = facts::objects(&deployment).await?;
        let mut order = target.order(&[], &cluster.services)?;
        let is_missing = |key: &&String| !cluster.services.contains_key(&target.full_name(key));
        if let Some(key) = named.iter().find(is_missing) {
            return Err(if target.project.is_some() {
                not_deployed(key)
            } else {
                no_such_service(key)
            });
        }
        if cluster.services.is_empty() {
            return Err(not_deployed(&target.name));
        }
        if !named.is_empty() {
            let needed = with_dependencies(&order, named);
            order.retain(
                |(key, _)| if restarts { named.contains(key) } else { needed.contains(key) },
            );
        }
        let plan = Plan::starting(&target.name, &order, &cluster, restarts)?;
        deployment.roll_out(plan, cluster).await
    };
    let result = result.await;
    deployment.close(result).await
}

fn not_deployed(name: &str) -> CliError {
    CliError::usage(format!("{name} is not deployed: run `shoal compose up -d`"))
}

/// Groups of services, each of which no later group needs.
pub(super) fn last_first(mut rest: Order) -> Vec<Vec<String>> {
    let mut groups = Vec::new();
    while !rest.is_empty() {
        let needs = rest.iter().flat_map(|(_, needs)| needs);
        let needed = Vec::from_iter(needs.map(|need| need.service.clone()));
        // The stack file's reader has rejected circles, so each round takes at least one.
        let unneeded = rest.extract_if(.., |(key, _)| !needed.contains(key));
        groups.push(unneeded.map(|(key, _)| key).collect());
    }
    groups
}

/// Calls `end` for each service, and waits until their tasks have ended. It kills them after `timeout`.
pub(super) async fn end_tasks(
    client: &Client,
    services: &[&LiveService],
    timeout: Option<u32>,
    end: &impl AsyncFn(&LiveService) -> CliResult<()>,
) -> CliResult<()> {
    let Some(stack) = services.first().and_then(|it| it.spec.label(shoal_stackfile::NAMESPACE))
    else {
        return Ok(());
    };
    for service in services {
        end(service).await?;
    }
    let began = Instant::now();
    let grace = services.iter().filter_map(|it| it.spec.container()?.stop_grace_period).max();
    let limit = PATIENCE + Duration::from_nanos(grace.unwrap_or(0).unsigned_abs());
    let mut kill_after = timeout.map(|seconds| Duration::from_secs(seconds.into()));
    loop {
        let mut tasks = facts::tasks(client, stack).await?;
        tasks.retain(|task| {
            !ENDED.contains(&at(task, "/Status/State"))
                && services.iter().any(|service| service.id == at(task, "/ServiceID"))
        });
        let Some(first) = tasks.first() else { return Ok(()) };
        if began.elapsed() > limit {
            let names = Names::load(client).await?;
            let text =
                format!("task {} on {} has not stopped", at(first, "/ID"), names.node(first));
            return Err(CliError::usage(text));
        }
        sleep(POLL_INTERVAL).await;
        if kill_after.take_if(|after| began.elapsed() >= *after).is_some() {
            for task in &tasks {
                kill(client, task).await;
            }
        }
    }
}

/// A task that cannot be killed still ends after its grace period.
async fn kill(client: &Client, task: &Value) {
    let Ok((client, container)) = task::container(client, task) else { return };
    match client.post_empty(&kill_path(&container, None)).await {
        // It has ended meanwhile.
        Ok(_) | Err(CliError::Daemon { status: 404 | 409, .. }) => {}
        Err(error) => eprintln!("Warning: cannot kill task {}: {error}", at(task, "/ID")),
    }
}
