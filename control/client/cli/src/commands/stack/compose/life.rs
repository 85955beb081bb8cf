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

/// A node counts a timeout from the stop signal, which follows the task's drain. This client kills the
/// task only this much later, for a drain that waits for requests.
const KILL_DELAY: Duration = Duration::from_secs(5);
/// Docker's `stop_grace_period`.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

pub(super) async fn stop(
    target: &Target<'_>,
    named: &[String],
    timeout: Option<u32>,
) -> CliResult<()> {
    let lease = Lease::acquire(target.client, &target.name, &target.output).await?;
    let client = lease.client();
    let halt = async |service: &LiveService| {
        target.output.step(format!("Stopping service {}", service.spec.name()));
        order_stop(client, service, timeout).await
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

async fn order_stop(client: &Client, service: &LiveService, timeout: Option<u32>) -> CliResult<()> {
    let changed = service::change(client, &service.id, "", (false, false), |spec| {
        *spec = stopped(spec, timeout).map_err(|error| error.to_string())?;
        Ok(())
    });
    changed.await.map(drop)
}

/// Stops services that are about to be removed. Their nodes read `timeout` from a label, which a
/// removed service no longer has.
pub(super) async fn stop_before_removal(
    client: &Client,
    services: &[&LiveService],
    timeout: Option<u32>,
) -> CliResult<()> {
    if timeout.is_none() {
        return Ok(());
    }
    let halt = async |service: &LiveService| match order_stop(client, service, timeout).await {
        // A run has ended meanwhile.
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    };
    end_tasks(client, services, timeout, &halt).await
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
    deployment.lists_unchanged = false;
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

/// Calls `end` for each service, and waits until their tasks have ended. `timeout` is what `end` tells the nodes.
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
    let grace = Duration::from_nanos(grace.unwrap_or(0).unsigned_abs());
    let timeout = timeout.map(|seconds| Duration::from_secs(seconds.into()));
    let limit = PATIENCE + timeout.unwrap_or(grace);
    let shortened = timeout.filter(|timeout| *timeout < grace.max(DEFAULT_GRACE));
    let mut kill_after = shortened.map(|timeout| timeout + KILL_DELAY);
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
