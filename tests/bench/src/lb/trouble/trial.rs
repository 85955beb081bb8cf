//! One scenario on all of its frontends at the same time.

use super::{
    client::{Load, Protocol, Sample},
    ground::{Ground, NODES, REPLICAS, Service, host},
    in_parallel,
    replica::{self, MEAN_WORK, WORKERS},
    scenario::{Frontend, Scenario},
};
use anyhow::{Context as _, ensure};
use serde_json::Value;
use shoal_tests::{patiently, wait_for};
use std::{collections::BTreeSet, thread, time::Duration};

/// Requests a second that a healthy service can answer.
pub(super) const CAPACITY: f64 = (REPLICAS * WORKERS) as f64 / MEAN_WORK.as_secs_f64();
/// Trouble meets a service that is in use: each node has sent each task about ten requests.
const WARM_UP_LOAD: f64 = 0.5;
const WARM_UP_LENGTH: Duration = Duration::from_secs(3);
/// Time between two runs of `shoal status`. Each run takes CPU time from the measurement.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);
pub(super) const OVERLOAD_FAULT: &str = "service-overloaded";

/// What happened to one service.
pub(super) struct Trial {
    pub(super) scenario: Scenario,
    pub(super) frontend: Frontend,
    pub(super) samples: Vec<Sample>,
    /// Whether `shoal status` called the service overloaded. Only the overload looks for that.
    pub(super) has_finding: bool,
}

pub(super) fn run(
    ground: &Ground<'_>,
    scenario: Scenario,
    services: &[&Service],
    length: Duration,
) -> anyhow::Result<Vec<Trial>> {
    in_parallel(services, |service| warm_up(ground, service))?;
    for service in services {
        replica::set_state(&service.tasks[0], scenario.trouble())?;
    }
    thread::scope(|scope| {
        let clients = scope.spawn(|| {
            in_parallel(services, |service| send(ground, service, scenario.loads(), length))
        });
        let mut overloaded = BTreeSet::new();
        while scenario == Scenario::Overload && !clients.is_finished() {
            overloaded.extend(overloaded_objects(ground)?);
            thread::sleep(STATUS_INTERVAL);
        }
        let samples = clients.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        let trials = services.iter().zip(samples).map(|(service, samples)| Trial {
            scenario,
            frontend: service.frontend,
            samples,
            has_finding: overloaded.contains(&format!("service {}", service.name)),
        });
        Ok(trials.collect())
    })
}

/// Repeats until no request fails, because a node may not know a new route or port yet.
fn warm_up(ground: &Ground<'_>, service: &Service) -> anyhow::Result<()> {
    wait_for(&format!("a warm-up of {} without failures", service.name), patiently(), || {
        let samples = send(ground, service, &[WARM_UP_LOAD], WARM_UP_LENGTH)?;
        let failed = samples.iter().filter(|sample| sample.latency.is_none()).count();
        ensure!(failed == 0, "{failed} of {} requests failed", samples.len());
        Ok(())
    })
}

fn send(
    ground: &Ground<'_>,
    service: &Service,
    loads: &[f64],
    phase_length: Duration,
) -> anyhow::Result<Vec<Sample>> {
    let protocol = match service.scenario {
        Scenario::Udp => Protocol::Udp,
        _ => Protocol::Http { host: host(&service.name) },
    };
    let rates: Vec<_> = loads.iter().map(|load| load * CAPACITY / NODES as f64).collect();
    let load = |&to| Load { to, protocol: protocol.clone(), rates: rates.clone(), phase_length };
    ground.send(service.frontend, &service.addresses.iter().map(load).collect::<Vec<_>>())
}

fn overloaded_objects(ground: &Ground<'_>) -> anyhow::Result<Vec<String>> {
    // The exit status is not checked, because findings change it.
    let outcome = ground.cluster.node(0).shoal(&["status", "--json"])?;
    let status: Value =
        serde_json::from_str(&outcome.stdout).with_context(|| format!("no status: {outcome:?}"))?;
    let findings = status["Findings"].as_array().context("the status has no list of findings")?;
    let overloads = findings.iter().filter(|finding| finding["Fault"] == OVERLOAD_FAULT);
    Ok(overloads.filter_map(|finding| finding["Object"].as_str()).map(str::to_owned).collect())
}

/// Returns the trials of all runs, in their order.
pub(super) fn select(trials: &[Trial], scenario: Scenario, frontend: Frontend) -> Vec<&Trial> {
    trials.iter().filter(|trial| trial.scenario == scenario && trial.frontend == frontend).collect()
}
